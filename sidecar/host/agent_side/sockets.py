"""Finds the outgoing connections of a local agent, apart from those to its sidecar, to itself and for DNS.

The system check asks which connections have sent data (``Traffic``). For an agent without the hook, the sidecar
also asks which are open (``sample``).
"""

from __future__ import annotations

import errno
import os
import re
import socket
import time
from collections.abc import Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from functools import lru_cache
from ipaddress import ip_address
from pathlib import Path

from bridge.admission import DEVICES
from sidecar.base.system.processes import (
    Descriptor,
    Process,
    ProcessError,
    all_processes,
    descriptors,
    is_hidden,
    with_descendants,
)
from sidecar.base.system.sockets import (
    HELD_STATES,
    TCP_TABLES,
    Address,
    Socket,
    Table,
    TcpState,
    listening_ports,
    read_tables,
    tcp_sockets,
    unix_peers,
)
from sidecar.base.util.host import PORTABLE, SOCKET_PREFIX
from sidecar.host.agent_side.listeners import listening_processes
from sidecar.host.agent_side.tree import ProcessTree

DNS_PORT = 53
_LIST_EVERY_S = 2.0
"""How long the list of processes, and what was read of their sockets, is used."""
_HOOKED = re.compile(r"python|pypy|node")
_SIDECAR_SOCKET = re.compile(rf"/proc/self/fd/\d+/{SOCKET_PREFIX}[0-9a-f]+")
_TABLES = {b"TCP\0": Table.TCP, b"TCPv6\0": Table.TCP6}
"""By the name of a socket's protocol."""


class Traffic:
    """An agent's outgoing connections, as they were at the last look.

    Args:
        ports: the ports on which the sidecar listens.

    Attributes:
        servers: the addresses of those over TCP.
    """

    def __init__(self, ports: frozenset[int]) -> None:
        self._ports = ports
        self.servers: tuple[str, ...] = ()
        self._ignored: set[int] = set()  # the inodes of the sockets that lead to no other server
        self._sent: dict[int, int] = {}  # by inode, the number of segments with data
        self._listeners: dict[int, int] = {}  # by port, the inode

    def used(self, sockets: Mapping[int, Descriptor]) -> set[tuple[str, int]]:
        """Returns each address that was sent data, with the sender's id. A Unix socket counts while it is open.

        Args:
            sockets: the agent's sockets, by inode.
        """
        tables, found = set[Table](), dict[int, str]()
        for inode in sockets.keys() - self._ignored:
            with suppress(OSError):
                if (protocol := os.getxattr(sockets[inode].link, "system.sockprotoname")) in _TABLES:
                    tables.add(_TABLES[protocol])
                elif path := next(unix_servers([inode], sockets), ""):
                    found[inode] = path
                else:
                    self._ignored.add(inode)
        before, self._sent = self._sent, {}
        connections = self.outgoing(tables, (TcpState.ESTABLISHED, TcpState.CLOSE_WAIT), sockets)
        self.servers = tuple({str(row.remote) for row in connections if row.state == TcpState.ESTABLISHED})
        for each in connections:
            self._sent[each.inode] = each.segments
            if each.segments != before.get(each.inode, 0):
                found[each.inode] = str(each.remote)
        return {(address, sockets[inode].pid) for inode, address in found.items()}

    def outgoing(
        self, tables: Iterable[Table], states: Iterable[TcpState], inodes: Collection[int]
    ) -> list[Socket]:
        """Returns those of the agent's sockets that lead to another server, and ignores the rest from now on."""
        self._ignored.intersection_update(inodes)
        wanted = {*inodes} - self._ignored
        rows = [*read_tables(tables, {*states, TcpState.LISTEN}, inodes=wanted)]
        self._listeners = {port: inode for port, inode in self._listeners.items() if inode in inodes}
        self._listeners |= {each.local.port: each.inode for each in rows if each.state == TcpState.LISTEN}
        own = [each for each in rows if each.inode in wanted]
        for each in own:
            port = each.remote.port
            is_internal = (port in self._ports or self._listeners.get(port) in inodes) and each.has_local_peer
            if each.local.port in self._listeners or port == DNS_PORT or is_internal:
                self._ignored.add(each.inode)
        return [each for each in own if each.inode not in self._ignored]


def sample(
    tree: ProcessTree, port: int | None, life: int, sidecar: frozenset[int]
) -> tuple[set[str], bool, float]:
    """Returns the agent's servers, whether a process that listens could have the hook, and this call's CPU time.

    Args:
        tree: the processes of an agent with a keeper. Any other is found by its port.
        port: the agent's port, if it is on this host.
        life: changes when the agent is restarted.
        sidecar: the ports on which the sidecar listens.
    """
    began = time.thread_time()
    return *_sampler(tree, port, life, sidecar).sample(), time.thread_time() - began


@lru_cache(1)
def _sampler(tree: ProcessTree, port: int | None, _life: int, sidecar: frozenset[int]) -> AgentSockets:
    return AgentSockets(tree, port, sidecar)


def own_ports() -> frozenset[int]:
    """Returns the TCP ports on which this process listens."""
    return listening_ports(Process())


def is_outsider(tree: ProcessTree, peer: tuple[str, int], front_port: int, dialed: frozenset[int]) -> bool:
    """Returns whether a client of the agent's server is certain to be none of the agent's own processes.

    A local client must still be connected. A connection to another server may have its address too.

    Args:
        tree: the agent's processes.
        peer: the client's address.
        front_port: the sidecar's. While the agent is connected to it, any client may be passing its request on.
        dialed: the ports to which the proxy is connected for the agent, from the client's address.
    """
    (address, port), client = peer, Address(*peer).plain()
    try:
        with socket.socket(socket.AF_INET6 if ip_address(address).version == 6 else socket.AF_INET) as probe:
            probe.bind((address, 0))
    except (OSError, ValueError) as error:
        return not dialed and getattr(error, "errno", 0) == errno.EADDRNOTAVAIL  # it is on another host
    members = tree.members(relays=True)
    if PORTABLE:
        own = [each for _, each in tcp_sockets(members)]
        others = [each for _, each in tcp_sockets(all_processes(), [TcpState.ESTABLISHED], port)]
    else:
        inodes = {each.socket_inode for process in members for each in descriptors(process.pid)} - {0}
        others = [each for each in read_tables(TCP_TABLES, HELD_STATES) if each.inode]
        own = [each for each in others if each.inode in inodes]
    served = {each.local.port for each in own if each.state == TcpState.LISTEN}

    def is_client(each: Socket) -> bool:
        return each.remote.port in served and each.local.plain() == client

    if dialed & served or any(is_client(each) or each.remote.port == front_port for each in own):
        return False
    return not any(map(is_hidden, members)) and any(map(is_client, others))


class AgentSockets:
    """Finds the servers that an agent without the hook is connected to.

    The system's tables take milliseconds to read, so they are read when the agent's sockets change.
    """

    def __init__(self, tree: ProcessTree, port: int | None, sidecar: frozenset[int]) -> None:
        self._tree, self._port, self._traffic = tree, port, Traffic(sidecar)
        self._servers: Collection[Process] | None = None
        self._processes: Collection[Process] = ()
        self._listed_at = 0.0
        self._inodes: set[int] | None = None  # the sockets at the last reading of the tables
        self._connections: list[Socket] = []
        self._served: set[int] = set()  # the agent's ports; an accepted connection may outlast its listener
        self._may_be_hooked = False

    def sample(self) -> tuple[set[str], bool]:
        """Returns the addresses, and whether a process that listens could have the hook."""
        if time.monotonic() > self._listed_at + _LIST_EVERY_S:
            self._processes = self._tree.members() if self._tree.keeper else self._by_port()
            self._listed_at, self._inodes = time.monotonic(), None
        held = (each for process in self._processes for each in descriptors(process.pid) if not each.is_standard)
        inodes = {each.socket_inode for each in held} - {0}
        if inodes != self._inodes or any(each.state == TcpState.SYN_SENT for each in self._connections):
            self._inodes = inodes
            self._connections = self._traffic.outgoing(Table if inodes else (), HELD_STATES, inodes)
            listeners = [*tcp_sockets(self._processes, [TcpState.LISTEN])]
            self._served.update(each.local.port for _, each in listeners)
            self._may_be_hooked = any(may_be_hooked(process) for process, _ in listeners)
        addresses = {str(each.remote) for each in self._connections if self._has_server(each)}
        return addresses.union(unix_servers(inodes, inodes)), self._may_be_hooked

    def _has_server(self, connection: Socket) -> bool:
        is_open = connection.remote.port != 0 and connection.state != TcpState.SYN_SENT
        is_internal = connection.remote.port in self._served and connection.has_local_peer
        return is_open and not is_internal and connection.local.port not in self._served

    def _by_port(self) -> set[Process]:
        """Returns the processes that listen at the agent's port, with their descendants.

        One that has started this sidecar has other connections than an agent's, so it is left out.
        """
        if self._servers is None or not all(each.is_running() for each in self._servers):
            found = listening_processes(None if PORTABLE else self._port)  # descriptors need /proc
            self._servers = found - {Process(), *Process().parents()}
        return with_descendants(self._servers)


def may_be_hooked(process: Process) -> bool:
    """Returns whether a process could load the hook. One that changes its title overwrites even ``PATH``."""
    with suppress(ProcessError, OSError):
        env = process.environ()
        has_variables = "PATH" not in env or "DHP_PROXY" in env
        return has_variables and bool(_HOOKED.match(Path(process.exe()).name))
    return False


def unix_servers(inodes: Collection[int], agents: Collection[int]) -> Iterator[str]:
    """Yields the paths of some sockets' Unix servers, except the sidecar's and those with ``agents`` as inodes."""
    for peer, path in unix_peers(inodes):
        if not (peer in agents or re.fullmatch(DEVICES, path) or _SIDECAR_SOCKET.fullmatch(path)):
            yield path
