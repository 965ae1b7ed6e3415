"""Finds the user and the process at the other end of a TCP connection from this host.

Linux names a socket's user even if its process is in another container. Elsewhere, only the sockets of processes
that this user may inspect are found.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Sequence
from ipaddress import ip_address
from typing import Any, NamedTuple

from sidecar.base.net.bodies import Scope
from sidecar.base.system.lineage import agent_user
from sidecar.base.system.processes import ProcessError, all_processes, descriptors, process_ids
from sidecar.base.system.sockets import TCP_TABLES, Address, Socket, TcpState, read_tables, tcp_sockets
from sidecar.base.util import host

SCOPE_KEY = "dhp.connection"


class Caller(NamedTuple):
    """The other end of a connection. Its users are None if it is on another host, or cannot be found.

    Attributes:
        uid: the user that it works for. For a sidecar's proxy, that is the agent's user.
        socket_uid: the user that has opened the connection.
        is_agent: it is one of an agent's processes, or has hung up before that could be ruled out.
        is_hidden: its process cannot be seen, as in another container or behind this sidecar's proxy.
    """

    uid: int | None = None
    socket_uid: int | None = None
    is_agent: bool = False
    is_hidden: bool = False


class Connection:
    """One connection to a server. Its caller is looked up at most once."""

    __slots__ = ("caller",)

    def __init__(self) -> None:
        self.caller: Caller | None = None


def can_read_store(uid: int | None) -> bool:
    """Returns whether a user is this process's own, or root."""
    return uid in (0, os.geteuid())


async def identify(scope: Scope) -> None:
    """Looks up a request's caller for ``caller_of``."""
    if (connection := scope.get(SCOPE_KEY)) is not None and connection.caller is None:
        connection.caller = await asyncio.to_thread(find_caller, scope.get("client"), scope.get("server"))


def caller_of(scope: Scope) -> Caller:
    """Returns a request's caller. A request that no server has received comes from this process."""
    if (connection := scope.get(SCOPE_KEY)) is None:
        return Caller(os.geteuid(), os.geteuid())
    return connection.caller or Caller()


def find_caller(client: Sequence[Any] | None, server: Sequence[Any] | None) -> Caller:
    """Returns the caller of the connection between two socket addresses. It blocks."""
    if not (client and server):
        return Caller()
    source, target = Address(*client[:2]).plain(), Address(*server[:2]).plain()
    if not (ip_address(source.host).is_loopback or source.host == target.host):
        return Caller()
    try:
        uid, pid = _by_processes(source, target) if host.PORTABLE else _by_kernel(source, target)
        agent = agent_user(pid) if pid else None
    except (ConnectionAbortedError, ProcessError):
        return Caller(is_agent=True)
    is_hidden = pid in (0, os.getpid())
    # A process can change its mark, so the mark only ever takes rights away.
    return Caller(agent if agent is not None and can_read_store(uid) else uid, uid, agent is not None, is_hidden)


def _by_processes(client: Address, server: Address) -> tuple[int | None, int]:
    for process, each in tcp_sockets(all_processes(), port=client.port):
        if each.ends == (client, server):
            return process.uids().effective, process.pid
    return None, 0


def _by_kernel(client: Address, server: Address) -> tuple[int | None, int]:
    """Returns the user of the client's socket, and its process or 0.

    Raises:
        ConnectionAbortedError: the socket is closed. The kernel then names root as its user.
    """
    if (found := _socket(client, server)) is None:
        return None, 0
    held = (each for pid in reversed(process_ids()) for each in descriptors(pid))  # a caller is usually new
    if found.inode and (pid := next((each.pid for each in held if each.socket_inode == found.inode), 0)):
        return found.uid, pid
    if found.inode and (again := _socket(client, server)) and again.inode == found.inode:
        return found.uid, 0  # its process is hidden
    raise ConnectionAbortedError


def _socket(client: Address, server: Address) -> Socket | None:
    found = read_tables(TCP_TABLES, [*TcpState], client.port)
    return next((each for each in found if each.ends == (client, server)), None)
