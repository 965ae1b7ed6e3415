"""Reads sockets, and finds the processes that hold them.

Linux is asked over netlink, as ``ss`` does it; see sock_diag(7). A sandbox without netlink has the same tables in
``/proc/net``. The portable way asks psutil about each process, so it misses those of other users.
"""

from __future__ import annotations

import socket
import struct
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress
from enum import Enum, IntEnum
from ipaddress import ip_address
from pathlib import Path
from typing import NamedTuple

from sidecar.base.system.processes import Process, ProcessError, descriptors
from sidecar.base.util import host

# From linux/netlink.h, sock_diag.h, inet_diag.h, unix_diag.h and tcp.h.
_AF_NETLINK, _SOCK_DIAG, _BY_FAMILY, _REQUEST, _DUMP = 16, 4, 20, 1, 0x301
_HEADER = struct.Struct("=IHH8x")  # size, kind, flags
_INET_REQUEST = struct.Struct("=BBBxI2s46x")  # family, protocol, wanted attributes, states, local port
_INET_ENDS = struct.Struct("!xB2xHH16s16s")  # state, the two ports, the two hosts
_INET_OWNER = struct.Struct("=64xII")  # user, inode
_TCP_INFO, _DATA_SEGMENTS = 2, slice(156, 160)
_UNIX_REQUEST = struct.Struct("=B3xiIIq")  # family, states, inode, wanted attributes, cookie
_UNIX_ATTRIBUTES_AT, _SHOW_NAME_AND_PEER, _NAME, _PEER = 16, 5, 0, 2

_ANY, _LOCALHOST = ("0.0.0.0", "::"), ("127.0.0.1", "::1", "::ffff:127.0.0.1")  # noqa: S104


class TcpState(IntEnum):
    """Linux's numbers for the states of a socket. A UDP socket with a peer is ``ESTABLISHED``."""

    ESTABLISHED, SYN_SENT, SYN_RECV, FIN_WAIT1, FIN_WAIT2, TIME_WAIT = 1, 2, 3, 4, 5, 6
    CLOSE, CLOSE_WAIT, LAST_ACK, LISTEN, CLOSING = 7, 8, 9, 10, 11


HELD_STATES = frozenset(TcpState) - {TcpState.TIME_WAIT}
"""The states in which a process may hold a socket."""


class Table(Enum):
    """One of the kernel's tables of sockets, named as in ``/proc/net``."""

    TCP = socket.AF_INET, socket.IPPROTO_TCP
    TCP6 = socket.AF_INET6, socket.IPPROTO_TCP
    UDP = socket.AF_INET, socket.IPPROTO_UDP
    UDP6 = socket.AF_INET6, socket.IPPROTO_UDP


TCP_TABLES = (Table.TCP, Table.TCP6)

Ends = tuple[tuple[str, int], tuple[str, int]]
"""A connection's local and remote address. It takes both: connections to two servers may share a local port."""
NO_ENDS: Ends = (("", 0), ("", 0))


class Address(NamedTuple):
    """One end of a socket. A socket without a peer has the remote port 0."""

    host: str = ""
    port: int = 0

    def plain(self) -> Address:
        """Returns the address without an IPv6 zone, and in IPv4's form if it is an IPv4 address."""
        name = self.host.partition("%")[0]
        return Address(name.removeprefix("::ffff:") if "." in name else name, self.port)

    def __str__(self) -> str:
        """Returns ``HOST:PORT``."""
        name = self.plain().host
        return f"[{name}]:{self.port}" if ":" in name else f"{name}:{self.port}"


class Socket(NamedTuple):
    """A TCP or UDP socket. The portable way gives only its state and its ends.

    Attributes:
        uid: the user that has opened it.
        inode: its id in ``Descriptor.socket_inode``; 0 if no process holds it.
        segments: changes whenever it sends data over TCP. Only netlink shows that.
    """

    state: int
    local: Address
    remote: Address
    uid: int = 0
    inode: int = 0
    segments: int = 0

    @property
    def ends(self) -> tuple[Address, Address]:
        """The local and the remote address, in their plain form."""
        return self.local.plain(), self.remote.plain()

    @property
    def has_local_peer(self) -> bool:
        """Whether the remote end is on this host."""
        return self.local.host == self.remote.host or ip_address(self.remote.plain().host).is_loopback


def tcp_sockets(
    processes: Iterable[Process], states: Collection[TcpState] = HELD_STATES, port: int = 0
) -> Iterator[tuple[Process, Socket]]:
    """Yields the TCP sockets of some processes, in the order of those. A ``port`` selects the local port."""
    table: dict[int, Socket] | None = None
    for process in processes:
        if host.PORTABLE:
            found = _by_psutil(process)
            yield from ((process, each) for each in found if each.state in states and port in (0, each.local.port))
        elif inodes := {each.socket_inode for each in descriptors(process.pid)} - {0}:
            if not (table := table or {each.inode: each for each in read_tables(TCP_TABLES, states, port)}):
                return
            yield from ((process, table[inode]) for inode in inodes & table.keys())


def listening_ports(*processes: Process) -> frozenset[int]:
    """Returns the TCP ports at which some processes listen."""
    return frozenset(each.local.port for _, each in tcp_sockets(processes, [TcpState.LISTEN]))


def listening_at(processes: Iterable[Process], port: int | None) -> Iterator[Process]:
    """Yields those of some processes that listen at a port, once for each such socket."""
    return (process for process, _ in tcp_sockets(processes if port else (), [TcpState.LISTEN], port or 0))


def with_listener(processes: Iterable[Process], port: int, at: str = "localhost") -> Process | None:
    """Returns the newest of some processes that listens at this port and host."""
    hosts = (at, *_ANY, *(_LOCALHOST if at.endswith("localhost") else ()))
    found = _newest_first(processes, TcpState.LISTEN, port)
    return next((process for process, each in found if each.local.host in hosts), None)


def with_connection(processes: Iterable[Process], ends: Ends) -> Process | None:
    """Returns the newest of some processes that holds the local end of a TCP connection."""
    local, remote = (Address(*each).plain() for each in ends)
    found = _newest_first(processes, TcpState.ESTABLISHED, local.port)
    return next((process for process, each in found if each.ends == (local, remote)), None)


def _newest_first(processes: Iterable[Process], state: TcpState, port: int) -> Iterator[tuple[Process, Socket]]:
    return tcp_sockets(sorted(processes if port else (), key=lambda each: each.pid, reverse=True), [state], port)


def has_unix_socket(process: Process, path: str) -> bool:
    """Returns whether a process has a socket that is bound to a path."""
    with suppress(ProcessError):
        return any(str(each.laddr) == path for each in process.net_connections("unix"))
    return False


def read_tables(
    tables: Iterable[Table], states: Collection[TcpState], port: int = 0, inodes: Collection[int] | None = None
) -> Iterator[Socket]:
    """Yields this network's sockets in some states, also those of other users and containers. It needs Linux.

    Args:
        tables: the tables to read. Each takes about a millisecond, unless only listeners are wanted.
        states: the wanted states.
        port: the wanted local port, or 0 for any.
        inodes: the wanted sockets, apart from listeners. Others may be skipped, which saves time.
    """
    for table in tables:
        try:
            found = [*_by_netlink(table, states, port, inodes)]
        except OSError:
            found = [each for each in _by_proc(table) if each.state in states and port in (0, each.local.port)]
        yield from found


def unix_peers(inodes: Iterable[int]) -> Iterator[tuple[int, str]]:
    """Yields the inode and the path of the server of each Unix client among some sockets. It needs netlink."""
    with suppress(OSError), _netlink() as kernel:
        for inode in inodes:
            own = _unix_attributes(kernel, inode)
            peer = struct.unpack("=I", own[_PEER])[0] if _PEER in own and _NAME not in own else 0
            if peer and (name := _unix_attributes(kernel, peer).get(_NAME)):
                yield peer, name.rstrip(b"\0").replace(b"\0", b"@").decode(errors="replace")


def _by_psutil(process: Process) -> Iterator[Socket]:
    with suppress(ProcessError, OSError):
        for each in process.net_connections("tcp"):
            state = TcpState.__members__.get(each.status, TcpState.CLOSE)
            yield Socket(state, Address(*each.laddr), Address(*each.raddr))


def _by_proc(table: Table) -> Iterator[Socket]:
    def address(text: str) -> Address:
        digits, _, port = text.partition(":")
        words = [int(digits[at : at + 8], 16) for at in range(0, len(digits), 8)]
        return _address(table, struct.pack(f"={len(words)}I", *words), int(port, 16))

    with suppress(OSError):
        for line in Path("/proc/net", table.name.lower()).read_text(encoding="ascii").splitlines()[1:]:
            _, local, remote, state, _, _, _, uid, _, inode, *_ = line.split()
            yield Socket(int(state, 16), address(local), address(remote), int(uid), int(inode))


def _by_netlink(
    table: Table, states: Collection[TcpState], port: int, inodes: Collection[int] | None
) -> Iterator[Socket]:
    mask = sum(1 << each for each in states)
    request = _INET_REQUEST.pack(*table.value, 1 << _TCP_INFO - 1, mask, port.to_bytes(2))
    with _netlink() as kernel:
        for row in _ask(kernel, request, _DUMP):
            state, local_port, remote_port, local, remote = _INET_ENDS.unpack_from(row)
            uid, inode = _INET_OWNER.unpack_from(row)
            if inodes is None or inode in inodes or state == TcpState.LISTEN:
                segments = _attributes(row[_INET_OWNER.size :]).get(_TCP_INFO, b"")[_DATA_SEGMENTS]
                ends = _address(table, local, local_port), _address(table, remote, remote_port)
                yield Socket(state, *ends, uid, inode, int.from_bytes(segments))


def _address(table: Table, packed: bytes, port: int) -> Address:
    family, _ = table.value
    return Address(socket.inet_ntop(family, packed[:4] if family == socket.AF_INET else packed), port)


def _unix_attributes(kernel: socket.socket, inode: int) -> dict[int, bytes]:
    """Returns the attributes of a Unix socket; none for any other socket."""
    request = _UNIX_REQUEST.pack(socket.AF_UNIX, -1, inode, _SHOW_NAME_AND_PEER, -1)
    with suppress(FileNotFoundError):
        return _attributes(next(_ask(kernel, request, _REQUEST), b"")[_UNIX_ATTRIBUTES_AT:])
    return {}


def _netlink() -> socket.socket:
    kernel = socket.socket(_AF_NETLINK, socket.SOCK_RAW, _SOCK_DIAG)
    kernel.settimeout(1)
    return kernel


def _ask(kernel: socket.socket, request: bytes, flags: int) -> Iterator[bytes]:
    """Yields the kernel's message about each socket that a request selects, or raises the kernel's error."""
    kernel.send(_HEADER.pack(_HEADER.size + len(request), _BY_FAMILY, flags) + request)
    while data := kernel.recv(1 << 16):
        at = 0
        while at < len(data):
            size, kind, _ = _HEADER.unpack_from(data, at)
            body, at = data[at + _HEADER.size : at + size], at + size
            if kind == _BY_FAMILY:
                yield body
            elif any(body[:4]):  # the last message has a negated error number, or 0
                raise OSError(-struct.unpack_from("=i", body)[0], "the kernel does not list these sockets")
            else:
                return


def _attributes(rest: bytes) -> dict[int, bytes]:
    """Returns the attributes at the end of a netlink message, by type."""
    found = {}
    while rest:
        size, kind = struct.unpack_from("=HH", rest)
        found[kind], rest = rest[4:size], rest[max(4, (size + 3) & ~3) :]
    return found


def host_to_call(listening_at: str) -> str:
    """Returns the address at which this host reaches a listener.

    Node listens at ``::`` by default, also in a container that has no IPv6 address. That socket takes IPv4 too.
    """
    if listening_at == "::":
        with suppress(OSError), socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as probe:
            probe.bind(("::1", 0))
            return "::1"
    return "127.0.0.1" if listening_at in _ANY else listening_at.removeprefix("::ffff:")
