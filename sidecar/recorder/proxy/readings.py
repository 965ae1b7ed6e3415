"""The channel on which hooks send clock readings without waiting for an answer.

A hook writes a line of JSON, ``{token, process, clocks}``, before the output that may show those readings. The
channel is a Unix socket, so the line can be read before that output can. The sidecar reads only then, and journals
the readings first. A hook that finds the channel full or closed reports to ``/.dhp/values`` and waits.
"""

from __future__ import annotations

import selectors
import socket
from collections.abc import Iterator
from contextlib import suppress

from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, parse

SOCKET = "dhp-readings.sock"
_READ_BYTES = 1 << 16
_READS_MAX = 256
"""More than a socket's buffer needs. A writer that never pauses must not keep the sidecar from its other work."""


class ReadingChannel:
    """The sidecar's end, for all of the agent's processes."""

    def __init__(self, listener: socket.socket) -> None:
        self._listener, self._selector = listener, selectors.DefaultSelector()
        self._unfinished: dict[socket.socket, bytes] = {}
        listener.setblocking(False)
        self._selector.register(listener, selectors.EVENT_READ, listener)

    def take(self) -> dict[tuple[str, str], Json]:
        """Returns all readings that have been written since the last call, by token and process."""
        readings: dict[tuple[str, str], Json] = {}
        for line in self._lines():
            with suppress(MalformedJson):  # its hook could write only a part, and has reported it again
                report = object_at(parse(line))
                sender = str(report.get("token")), str(report.get("process"))
                readings.setdefault(sender, {}).update(object_at(report, "clocks"))
        return readings

    def close(self) -> None:
        """Closes all connections."""
        for connection in (self._listener, *self._unfinished):
            connection.close()
        self._selector.close()

    def _lines(self) -> Iterator[bytes]:
        ready = {key.data for key, _ in self._selector.select(0)}
        with suppress(OSError):  # no other connection waits
            while self._listener in ready:
                connection, _ = self._listener.accept()
                connection.setblocking(False)
                self._selector.register(connection, selectors.EVENT_READ, connection)
                self._unfinished[connection] = b""
                ready.add(connection)
        for connection in ready - {self._listener}:
            yield from filter(None, self._read(connection))

    def _read(self, connection: socket.socket) -> list[bytes]:
        parts = [self._unfinished[connection][:_READ_BYTES]]
        with suppress(OSError):  # it is empty
            while len(parts) <= _READS_MAX:
                parts.append(connection.recv(_READ_BYTES))
                if not parts[-1]:
                    break
        *lines, self._unfinished[connection] = b"".join(parts).split(b"\n")
        if parts[1:] and not parts[-1]:
            self._selector.unregister(connection)
            del self._unfinished[connection]
            connection.close()
        return lines
