"""Finds the connections on which an agent has sent data since the last look. It asks the kernel like ``ss``."""

from __future__ import annotations

import os
import socket
import struct
from collections.abc import Collection, Iterator, Mapping
from contextlib import suppress
from ipaddress import ip_address
from typing import NamedTuple

from sidecar.agent_side.sockets import BY_FAMILY, DNS_PORT, SOCK_DIAG, attributes_in, unix_servers

# linux/netlink.h, inet_diag.h and tcp.h
_DUMP, _INFO, _ESTABLISHED, _CLOSE_WAIT, _LISTEN = 0x301, 2, 1, 8, 10
_STATES = 1 << _ESTABLISHED | 1 << _CLOSE_WAIT | 1 << _LISTEN
_ROW = struct.Struct("!17xB2xHH16s16s")
_INODE_AT, _ATTRIBUTES_AT, _DATA_SEGMENTS_AT = 84, 88, 156
_FAMILIES = {b"TCP\0": socket.AF_INET, b"TCPv6\0": socket.AF_INET6}


class _Connection(NamedTuple):
    port: int
    peer: str
    peer_port: int
    is_local: bool
    segments: int


class Traffic:
    """An agent's outgoing connections, apart from those to its sidecar, to its own processes and for DNS.

    Args:
        ports: the sidecar's.
    """

    def __init__(self, ports: Collection[int]) -> None:
        self._ports = ports
        self._ignored: set[int] = set()
        self._sent: dict[int, int] = {}  # by inode, the number of segments with data
        self._listeners: dict[int, int] = {}  # by port, the inode

    def used(self, sockets: Mapping[int, str]) -> set[tuple[str, int]]:
        """Returns each address that was sent data, with the sender's id. A Unix socket counts while it is open.

        Args:
            sockets: the link in ``/proc`` of each of the agent's sockets, by inode.
        """
        self._ignored &= sockets.keys()
        families, found = set[int](), dict[int, str]()
        for inode in sockets.keys() - self._ignored:
            with suppress(OSError):
                if (protocol := os.getxattr(sockets[inode], "system.sockprotoname")) in _FAMILIES:
                    families.add(_FAMILIES[protocol])
                elif path := next(unix_servers([inode], sockets), ""):
                    found[inode] = path
                else:
                    self._ignored.add(inode)
        before, self._sent = self._sent, {}
        self._listeners = {port: inode for port, inode in self._listeners.items() if inode in sockets}
        for inode, each in [row for family in families for row in self._connections(family, sockets)]:
            is_own = each.peer_port in self._ports or self._listeners.get(each.peer_port) in sockets
            if each.port in self._listeners or each.peer_port == DNS_PORT or (each.is_local and is_own):
                self._ignored.add(inode)
                continue
            self._sent[inode] = each.segments
            if each.segments != before.get(inode, 0):
                found[inode] = (
                    f"[{each.peer}]:{each.peer_port}" if ":" in each.peer else f"{each.peer}:{each.peer_port}"
                )
        return {(address, int(sockets[inode].split("/")[2])) for inode, address in found.items()}

    def _connections(self, family: int, inodes: Collection[int]) -> Iterator[tuple[int, _Connection]]:
        size = 4 if family == socket.AF_INET else 16
        for row in _dump(family):
            state, port, peer_port, host, peer = _ROW.unpack_from(row)
            [inode] = struct.unpack_from("=I", row, _INODE_AT)
            if state == _LISTEN:
                self._listeners[port] = inode
            if inode in inodes and inode not in self._ignored:
                address = ip_address(peer[:size])
                address = getattr(address, "ipv4_mapped", None) or address
                info = attributes_in(row[_ATTRIBUTES_AT:]).get(_INFO, b"")
                segments = int.from_bytes(info[_DATA_SEGMENTS_AT : _DATA_SEGMENTS_AT + 4])
                yield (
                    inode,
                    _Connection(port, str(address), peer_port, address.is_loopback or host == peer, segments),
                )


def listening_at(port: int | None) -> set[int]:
    """Returns the inodes of the TCP sockets that listen at a port; none if the kernel cannot be asked."""
    families = _FAMILIES.values() if hasattr(socket, "AF_NETLINK") else ()
    rows = (row for family in families for row in _dump(family, 1 << _LISTEN))
    return {struct.unpack_from("=I", row, _INODE_AT)[0] for row in rows if _ROW.unpack_from(row)[1] == port}


def _dump(family: int, states: int = _STATES) -> Iterator[bytes]:
    """Yields the kernel's message about each TCP socket in some states."""
    request = struct.pack("=BBBxI48x", family, socket.IPPROTO_TCP, 1 << _INFO - 1, states)
    with suppress(OSError), socket.socket(socket.AF_NETLINK, socket.SOCK_RAW, SOCK_DIAG) as kernel:
        kernel.settimeout(1)
        kernel.send(struct.pack("=IHHII", 16 + len(request), BY_FAMILY, _DUMP, 0, 0) + request)
        while data := kernel.recv(1 << 16):
            at = 0
            while at < len(data):
                size, kind = struct.unpack_from("=IH", data, at)
                if kind != BY_FAMILY:
                    return
                yield data[at : at + size]
                at += size
