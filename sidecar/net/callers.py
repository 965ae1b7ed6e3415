"""Finds the user and the process at the other end of a TCP connection from this host.

Linux names a socket's user even if its process is in another container. Elsewhere, only the sockets of processes
that this user may inspect are found.
"""

from __future__ import annotations

import asyncio
import os
import socket
import struct
import sys
from collections.abc import Sequence
from contextlib import suppress
from ipaddress import IPv4Address, IPv6Address, ip_address
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from sidecar.net.bodies import Scope
from sidecar.util import host
from sidecar.util.files import opened
from sidecar.util.lineage import agent_user

SCOPE_KEY = "dhp.connection"

# See sock_diag(7).
_AF_NETLINK, _NETLINK_SOCK_DIAG, _SOCK_DIAG_BY_FAMILY, _REQUEST, _ALL = 16, 4, 20, 1, 0xFFFF_FFFF
_QUERY = struct.Struct("=IHHII BBxxI 4s16s16sIII")
_REPLY = struct.Struct("=4xH10x 4x 4s44x 12xII")

_Address = tuple[IPv4Address | IPv6Address, int]


class Caller(NamedTuple):
    """The other end of a connection. Its users are None if it is on another host, or cannot be found.

    Attributes:
        uid: the user that it works for. For a sidecar's proxy, that is the agent's.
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
    ends = _address(client), _address(server)
    if not (ends[0][0].is_loopback or ends[0][0] == ends[1][0]):
        return Caller()
    try:
        uid, pid = _by_processes(*ends) if host.PORTABLE else _by_kernel(*ends)
        agent = agent_user(pid) if pid else None
    except (ConnectionAbortedError, psutil.Error):
        return Caller(is_agent=True)
    is_hidden = pid in (0, os.getpid())
    # A process can change its mark, so the mark only ever takes rights away.
    return Caller(agent if agent is not None and can_read_store(uid) else uid, uid, agent is not None, is_hidden)


def _address(address: Sequence[Any]) -> _Address:
    found = ip_address(address[0].partition("%")[0])
    return getattr(found, "ipv4_mapped", None) or found, address[1]


def _by_processes(client: _Address, server: _Address) -> tuple[int | None, int]:
    for pid in reversed(psutil.pids()):
        with suppress(psutil.Error, OSError):
            for each in (process := psutil.Process(pid)).net_connections("tcp"):
                if [*map(_address, filter(None, (each.laddr, each.raddr)))] == [client, server]:
                    return process.uids().effective, pid
    return None, 0


def _by_kernel(client: _Address, server: _Address) -> tuple[int | None, int]:
    """Returns the user of the client's socket, and its process or 0.

    Raises:
        ConnectionAbortedError: the socket is closed. The kernel then names root as its user.
    """
    if (found := _socket(client, server)) is None:
        return None, 0
    uid, inode = found
    pid = _holder(inode) if inode else 0
    if not (pid or (inode and _socket(client, server) == found)):
        raise ConnectionAbortedError
    return uid, pid


def _socket(client: _Address, server: _Address) -> tuple[int, int] | None:
    """Returns the user and the inode of the client's socket."""
    ports = struct.pack("!HH", client[1], server[1])
    family = socket.AF_INET if client[0].version == 4 else socket.AF_INET6
    query = _QUERY.pack(
        _QUERY.size, _SOCK_DIAG_BY_FAMILY, _REQUEST, 0, 0, family, socket.IPPROTO_TCP, _ALL, ports,
        client[0].packed, server[0].packed, 0, _ALL, _ALL,
    )  # fmt: skip
    with suppress(OSError, struct.error), socket.socket(_AF_NETLINK, socket.SOCK_RAW, _NETLINK_SOCK_DIAG) as link:
        link.send(query)
        kind, found_ports, uid, inode = _REPLY.unpack_from(link.recv(4096, socket.MSG_DONTWAIT))
        if (kind, found_ports) == (_SOCK_DIAG_BY_FAMILY, ports):  # otherwise it has found a listener
            return uid, inode
    return _socket_in_tables(client, server)


def _socket_in_tables(client: _Address, server: _Address) -> tuple[int, int] | None:
    """Like ``_socket``, for a sandbox without netlink. It reads the list of all sockets."""

    def parsed(text: str) -> _Address:
        digits, _, port = text.partition(":")
        words = (int(digits[at : at + 8], 16).to_bytes(4, sys.byteorder) for at in range(0, len(digits), 8))
        return _address((str(ip_address(b"".join(words))), int(port, 16)))

    for table in ("tcp", "tcp6"):
        with suppress(OSError), Path("/proc/net", table).open(encoding="ascii") as lines:
            for fields in (each.split() for each in lines if f":{client[1]:04X} " in each):
                if (parsed(fields[1]), parsed(fields[2])) == (client, server):
                    return int(fields[7]), int(fields[9])
    return None


def _holder(inode: int) -> int:
    """Returns a process that has a socket, or 0 if none of those that this one may inspect has it."""
    link = f"socket:[{inode}]"
    for pid in reversed(psutil.pids()):  # a caller is usually among the newest
        with suppress(OSError), opened(f"/proc/{pid}/fd", os.O_RDONLY | os.O_DIRECTORY) as table:
            for each in os.listdir(table):  # noqa: PTH208 - by descriptor
                with suppress(FileNotFoundError):
                    if os.readlink(each, dir_fd=table) == link:
                        return pid
    return 0
