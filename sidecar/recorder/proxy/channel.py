"""The channel on which hooks send lines of JSON without waiting for an answer.

A hook writes a line before the output, the request or the write that depends on it. The channel is a Unix socket,
so the line can be read before any of those can, also after the hook's death. The sidecar drains it first, and so
journals everything in the agent's order. A hook that finds the channel full or closed asks, and waits.

A line has clock readings, as ``{token, process, clocks}``, or belongs to a burst; see ``bursts``.
"""

from __future__ import annotations

import asyncio
import selectors
import socket
from collections.abc import Callable
from contextlib import suppress

from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, parse

SOCKET = "dhp-readings.sock"
_READ_BYTES = 1 << 16
_READS_MAX = 256
"""More than a socket's buffer needs. A writer that never pauses must not keep the sidecar from its other work."""


class Sender:
    """The connection of one hook.

    Attributes:
        on_end: called once, after its last line.
    """

    def __init__(self, connection: socket.socket, selector: selectors.BaseSelector, on_lines: OnLines) -> None:
        self._connection, self._selector, self._on_lines = connection, selector, on_lines
        self._loop, self._unfinished = asyncio.get_running_loop(), b""
        self.on_end: Callable[[], None] = lambda: None
        connection.setblocking(False)
        selector.register(connection, selectors.EVENT_READ, self)

    def follow(self) -> None:
        """Reads its lines as they come, and not only when the channel is drained."""
        self._loop.add_reader(self._connection, self.read)

    def shut(self) -> None:
        """Makes the hook's further writes fail, and reads all that have succeeded."""
        with suppress(OSError):  # it has ended
            self._connection.shutdown(socket.SHUT_RD)
        self.read()

    def read(self) -> None:
        """Passes on the lines that have arrived."""
        parts = [self._unfinished[:_READ_BYTES]]
        with suppress(OSError):  # it is empty
            while len(parts) <= _READS_MAX:
                parts.append(self._connection.recv(_READ_BYTES))
                if not parts[-1]:
                    break
        *lines, self._unfinished = b"".join(parts).split(b"\n")
        if lines := [*filter(None, lines)]:
            self._on_lines(self, lines)
        if parts[1:] and not parts[-1]:
            self.close()
            self.on_end()

    def close(self) -> None:
        """Closes the connection."""
        self._loop.remove_reader(self._connection)
        self._selector.unregister(self._connection)
        self._connection.close()


OnLines = Callable[[Sender, list[bytes]], None]


class Channel:
    """The sidecar's end, for all of the agent's processes.

    Args:
        on_readings: takes a token, a process's name and its readings.
        on_burst: takes the lines of a connection that is a burst's.
    """

    def __init__(
        self, listener: socket.socket, on_readings: Callable[[str, str, Json], None], on_burst: OnLines
    ) -> None:
        self._listener, self._selector = listener, selectors.DefaultSelector()
        self._on_readings, self._on_burst = on_readings, on_burst
        self._readings: dict[tuple[str, str], Json] = {}
        listener.setblocking(False)
        self._selector.register(listener, selectors.EVENT_READ)

    def drain(self) -> None:
        """Passes on all that has been written."""
        ready = {key.data for key, _ in self._selector.select(0)}
        with suppress(OSError):  # no other connection waits
            while None in ready:
                ready.add(Sender(self._listener.accept()[0], self._selector, self._take))
        for sender in filter(None, ready):
            sender.read()
        readings, self._readings = self._readings, {}
        for (token, process), clocks in readings.items():
            self._on_readings(token, process, clocks)

    def close(self) -> None:
        """Closes all connections."""
        for key in [*self._selector.get_map().values()]:
            (key.data or self._listener).close()
        self._selector.close()

    def _take(self, sender: Sender, lines: list[bytes]) -> None:
        if lines[0].startswith(b'{"burst"'):
            self._on_burst(sender, lines)
            return
        for line in lines:
            with suppress(MalformedJson):  # its hook could write only a part, and has reported it again
                report = object_at(parse(line))
                source = str(report.get("token")), str(report.get("process"))
                self._readings.setdefault(source, {}).update(object_at(report, "clocks"))
