"""Reads the outgoing connections of a local agent from the system. Everything here blocks."""

from __future__ import annotations

import os
import re
import socket
import struct
from collections.abc import Callable, Collection, Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from bridge.calls.coding_agents import UNNOTICED
from sidecar.agent.listeners import listening_processes
from sidecar.config.options import authority, is_loopback

_DNS_PORT = 53
_HOOKED = re.compile(r"python|pypy|node")
# linux/netlink.h, sock_diag.h and unix_diag.h
_SOCK_DIAG, _BY_FAMILY, _REQUEST, _SHOW_NAME_AND_PEER, _NAME, _PEER = 4, 20, 1, 5, 0, 2
_HEADERS_BYTES = 32


class AgentSockets:
    """Finds the servers that an agent is connected to, apart from its sidecar and its own processes.

    Attributes:
        members: returns the processes of an agent that the sidecar has started. Any other is found by its port.
    """

    def __init__(self) -> None:
        self.members: Callable[[], Collection[psutil.Process]] | None = None
        self._life: tuple[str, int] | None = None
        self._listeners: Collection[psutil.Process] | None = None
        self._served: set[int] = set()  # an accepted connection may outlast its listener
        self._sidecar: set[int] = set()

    def sample(self, url: str, life: int) -> tuple[set[str], bool]:
        """Returns the addresses, and whether a process that listens could have the hook.

        Args:
            url: the agent's.
            life: changes when the agent is restarted.
        """
        if (url, life) != self._life:
            self._life, self._listeners, self._served = (url, life), None, set()
        connections, may_be_hooked, inodes = list[Any](), False, set[int]()
        for process in self.members() if self.members else self._by_port(url):
            with suppress(psutil.Error, OSError):
                if not (own := {*_socket_inodes(process.pid)}):
                    continue
                inodes |= own
                connections += (found := process.net_connections("inet"))
                if ports := {each.laddr.port for each in found if each.status == psutil.CONN_LISTEN}:
                    self._served |= ports
                    may_be_hooked |= _may_be_hooked(process)
        paths = {each for each in _unix_servers(inodes) if not re.fullmatch(UNNOTICED, each)}
        return paths | {*self._servers(connections)}, may_be_hooked

    def _by_port(self, url: str) -> set[psutil.Process]:
        """A process that has started this sidecar has other connections than an agent's, so it is left out."""
        if self._listeners is None or not all(each.is_running() for each in self._listeners):
            self._listeners = listening_processes(url) - {psutil.Process(), *psutil.Process().parents()}
        found = {*self._listeners}
        for each in self._listeners:
            with suppress(psutil.Error):
                found.update(each.children(recursive=True))
        return found

    def _servers(self, connections: Collection[Any]) -> Iterator[str]:
        if connections and not self._sidecar:
            own = psutil.Process().net_connections("tcp")
            self._sidecar = {each.laddr.port for each in own if each.status == psutil.CONN_LISTEN}
        for each in connections:
            is_inbound = each.type == socket.SOCK_STREAM and each.laddr and each.laddr.port in self._served
            if not each.raddr or is_inbound or each.raddr.port in (0, _DNS_PORT):
                continue
            host = each.raddr.ip.removeprefix("::ffff:")
            is_local = is_loopback(host) or each.raddr.ip == each.laddr.ip
            if not (is_local and each.raddr.port in self._served | self._sidecar):
                yield authority(host, each.raddr.port)


def _may_be_hooked(process: psutil.Process) -> bool:
    """A process that changes its title overwrites the variables that it was started with, even ``PATH``."""
    env = process.environ()
    has_variables = "PATH" not in env or any(each in env for each in ("DHP_PROXY", "DHP_HOOK_VARIABLES"))
    return has_variables and bool(_HOOKED.match(Path(process.exe()).name))


def _socket_inodes(pid: int) -> Iterator[int]:
    for each in Path(f"/proc/{pid}/fd").iterdir():
        with suppress(OSError):
            # The standard streams may be sockets to a service manager's log.
            if int(each.name) > 2 and (target := str(each.readlink())).startswith("socket:["):
                yield int(target[8:-1])


def _unix_servers(inodes: Collection[int]) -> Iterator[str]:
    """Yields the names of the other processes' Unix sockets that some sockets are connected to.

    ``/proc`` does not show a Unix socket's peer, so this asks the kernel as ``ss`` does.
    """
    with (
        suppress(OSError, AttributeError),
        socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG) as kernel,
    ):
        kernel.settimeout(1)
        for inode in inodes:
            own = _unix_facts(kernel, inode)
            peer = struct.unpack("=I", own[_PEER])[0] if _PEER in own and _NAME not in own else 0
            if peer and peer not in inodes and (name := _unix_facts(kernel, peer).get(_NAME)):
                yield os.fsdecode(name.rstrip(b"\0").replace(b"\0", b"@")).encode(errors="replace").decode()


def _unix_facts(kernel: socket.socket, inode: int) -> dict[int, bytes]:
    """Returns the attributes of a Unix socket; none for any other socket."""
    request = struct.pack("=BBHIIIii", socket.AF_UNIX, 0, 0, 0xFFFFFFFF, inode, _SHOW_NAME_AND_PEER, -1, -1)
    kernel.send(struct.pack("=IHHII", 16 + len(request), _BY_FAMILY, _REQUEST, 0, 0) + request)
    answer, found = kernel.recv(4096), dict[int, bytes]()
    rest = answer[_HEADERS_BYTES:] if struct.unpack_from("=H", answer, 4)[0] == _BY_FAMILY else b""
    while rest:
        size, kind = struct.unpack_from("=HH", rest)
        found[kind], rest = rest[4:size], rest[max(4, (size + 3) & ~3) :]
    return found
