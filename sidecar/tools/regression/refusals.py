"""Finds the servers that a test's agent has tried to reach, from the packets in the test's own network.

That needs no hook, so it also covers an agent's start, native drivers and other languages.
"""

from __future__ import annotations

import asyncio
import ctypes
import re
import socket
import struct
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

_ATTACH_FILTER = 26
_SYN, _RST, _ACK = 0x02, 0x04, 0x10
_DNS_PORT, _QUESTION_AT = 53, 20
_HANDSHAKES = (
    (0xB1, 0, 0, 0),  # find the end of the IP header
    (0x50, 0, 0, 13),  # load TCP's flags
    (0x45, 0, 1, _SYN | _RST),  # if one of these is set,
    (0x06, 0, 0, 128),  # keep the headers,
    (0x06, 0, 0, 0),  # and else nothing
)
"""A socket filter. Without it, data could fill the socket's buffer."""


def name_servers() -> list[str]:
    """Returns the IPv4 addresses that the test's network needs for lookups to be seen. Nothing answers there."""
    with suppress(OSError):
        text = Path("/etc/resolv.conf").read_text(errors="replace")
        return re.findall(r"(?m)^nameserver\s+([1-9]\d*(?:\.\d+){3})\s*$", text)
    return []


class Refusals:
    """The connections and the lookups that have failed."""

    def __init__(self) -> None:
        self._refused, self._served, self._names = set[tuple[str, int]](), set[int](), set[str]()

    @property
    def addresses(self) -> list[str]:
        """Each as ``--allow`` takes it. A lookup tells no port, so a name is followed by the word ``PORT``."""
        # A server of the test itself refuses connections while it starts. A resolver appends its search domains.
        refused = (f"{host}:{port}" for host, port in self._refused if port not in self._served)
        names = (each for each in self._names if not any(each.startswith(f"{other}.") for other in self._names))
        return [*sorted(refused), *sorted(f"{each}:PORT" for each in names if not each.endswith(".arpa"))]

    @contextmanager
    def watching(self) -> Iterator[None]:
        """Reads packets in the running loop, if the system allows it. Use it only inside the test's namespace."""
        loop = asyncio.get_running_loop()
        with ExitStack() as stack:
            with suppress(OSError):
                for protocol in (socket.IPPROTO_TCP, socket.IPPROTO_UDP):
                    packets = stack.enter_context(socket.socket(socket.AF_INET, socket.SOCK_RAW, protocol))
                    packets.setblocking(False)
                    if protocol == socket.IPPROTO_TCP:
                        _keep_only_handshakes(packets)
                    loop.add_reader(packets.fileno(), self._read, packets)
                    stack.callback(loop.remove_reader, packets.fileno())
                    stack.callback(self._read, packets)
            yield

    def _read(self, packets: socket.socket) -> None:
        with suppress(OSError, struct.error):
            while True:
                packet, (host, _) = packets.recvfrom(1024)
                payload = packet[4 * (packet[0] & 0xF) :]
                if packets.proto == socket.IPPROTO_TCP:
                    self._note_segment(host, payload)
                else:
                    self._note_datagram(payload)

    def _note_segment(self, host: str, segment: bytes) -> None:
        port, sequence, flags = struct.unpack_from("!H2xI5xB", segment)
        if flags & _SYN and flags & _ACK:
            self._served.add(port)
        elif flags & _RST and not sequence:  # the answer of a closed port
            self._refused.add((host, port))

    def _note_datagram(self, datagram: bytes) -> None:
        labels, rest = [], datagram[_QUESTION_AT:]
        while rest and (size := rest[0]):
            labels.append(rest[1 : 1 + size].decode(errors="replace").lower())
            rest = rest[1 + size :]
        if labels and int.from_bytes(datagram[2:4]) == _DNS_PORT:
            self._names.add(".".join(labels))


def _keep_only_handshakes(packets: socket.socket) -> None:
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *each) for each in _HANDSHAKES))
    program = struct.pack("HP", len(_HANDSHAKES), ctypes.addressof(code))
    packets.setsockopt(socket.SOL_SOCKET, _ATTACH_FILTER, program)
