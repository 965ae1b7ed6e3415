"""Incremental parsing of server-sent events, in linear time and bounded memory.

It follows the WHATWG rules (LF, CR and CRLF, comments, a byte order mark, multi-line data) for chunks that may end
anywhere, even inside a CRLF. The data is not interpreted. An unfinished line is not searched again with each
chunk, and at most one unfinished event, below the size limit, is buffered.
"""

from __future__ import annotations

from itertools import chain

from sidecar.resources.limits import SizeLimits

RECORD_SEPARATOR = b"\x1e"
"""Begins each text of a JSON sequence (RFC 7464). VoltAgent also writes it into server-sent events."""
_BLANK = b" \t\r\n" + RECORD_SEPARATOR
_BOM = b"\xef\xbb\xbf"
_CR = 13
_LF = 10


class SseParser:
    """Turns chunks of an event stream into the data of its events.

    Args:
        event_bytes_max: limit of one event's lines. Above it ``excess`` is set and the stream cannot go on.
        task_bytes_max: the limit instead, if the event is a whole Task; by default the same.

    Attributes:
        excess: describes the limit that was passed, or is "". Events before that were still returned.
    """

    __slots__ = ("_at_start", "_data", "_data_bytes", "_limit", "_pending", "_sizes", "_skip_lf", "excess")

    def __init__(self, event_bytes_max: int, task_bytes_max: int = 0) -> None:
        self.excess = ""
        self._sizes = SizeLimits(event_bytes_max, task_bytes_max or event_bytes_max)
        self._limit = self._sizes.least
        self._pending = bytearray()  # a line without its end
        self._data: list[bytes] = []  # data lines of the event that is being read
        self._data_bytes = 0
        self._skip_lf = False  # the last chunk ended in CR: an LF that follows belongs to it
        self._at_start = True

    @property
    def buffered(self) -> int:
        """The bytes of the unfinished event."""
        return len(self._pending) + self._data_bytes

    def feed(self, chunk: bytes) -> list[bytes]:
        """Takes the next chunk of the stream.

        Returns:
            The data of each event that became complete, its lines joined by LF; never empty or blank data.
        """
        if self._skip_lf and chunk:
            self._skip_lf = False
            if chunk[0] == _LF:
                chunk = chunk[1:]
        cut = max(chunk.rfind(b"\n"), chunk.rfind(b"\r")) + 1
        if not cut:
            self._keep(chunk)
            return []
        self._skip_lf = chunk[-1] == _CR
        self._pending += chunk[:cut]
        events, rest = self._lines(self._take_lines()), chunk[cut:]
        self._keep(rest)
        return events

    def finish(self) -> bytes:
        """Returns the data of a last event that lacks its closing blank line, or b"" if there is none.

        The standard says to drop it, but some agents omit the last blank line, so the caller may try it.
        """
        self._pending += b"\n\n"
        events = self._lines(self._take_lines())
        return events[0] if events else b""

    def _take_lines(self) -> list[bytes]:
        """Empties the buffer, before its lines are copied again: one of them may be very long."""
        block, self._pending = bytes(self._pending), bytearray()
        if self._at_start:
            self._at_start = False
            block = block.removeprefix(_BOM)
        return block.splitlines()  # for bytes, only LF, CR and CRLF, as the standard requires

    def _keep(self, piece: bytes) -> None:
        if piece:
            self._pending += piece
            if self.buffered > self._limit:
                self._overflows()

    def _overflows(self) -> bool:
        """Returns whether the current event exceeds its size limit, and drops it if so."""
        excess = self._sizes.excess(self.buffered, chain(self._data, [self._pending]))
        if not excess:
            return False
        self.excess = excess
        self._pending.clear()
        self._data.clear()
        self._data_bytes = 0
        return True

    def _lines(self, lines: list[bytes]) -> list[bytes]:
        """Parses complete lines: collects data fields, ends an event at each blank line, ignores the rest."""
        events: list[bytes] = []
        data = self._data
        for line in lines:
            if line.startswith(b"data:"):
                data.append(line[6:] if line[5:6] == b" " else line[5:])
                self._data_bytes += len(line)
                if self._data_bytes > self._limit and self._overflows():
                    break
            elif not line:
                if data:
                    payload = data[0] if len(data) == 1 else b"\n".join(data)
                    data.clear()
                    self._data_bytes = 0
                    if payload and not payload.isspace():
                        events.append(payload)
            elif line == b"data":
                data.append(b"")
                self._data_bytes += 1
        return events


class BodyParser:
    """Splits the answer to a streaming request into frames: server-sent events, lines of JSON, or one document.

    Attributes:
        is_sse: the body begins as an event stream does; None until enough of it has arrived.
    """

    def __init__(self, sizes: SizeLimits) -> None:
        self.is_sse: bool | None = None
        self._sizes = sizes
        self._sse = SseParser(sizes.event, sizes.task)
        self._buffer = bytearray()
        self._is_lines: bool | None = None

    @property
    def excess(self) -> str:
        """Describes the limit that a frame has passed; "" if none has."""
        return self._sse.excess if self.is_sse else self._sizes.excess(len(self._buffer), (self._buffer,))

    @property
    def buffered(self) -> int:
        """The bytes of the unfinished frame."""
        return self._sse.buffered + len(self._buffer)

    def feed(self, chunk: bytes) -> list[bytes]:
        """Takes the next bytes and returns the frames that they complete."""
        if self.is_sse:
            return self._sse.feed(chunk)
        self._buffer += chunk
        if self.is_sse is None:
            start = chunk.lstrip(_BOM + _BLANK)[:1]
            if not start:
                return []
            self.is_sse = start not in b"{[<"
            if self.is_sse:
                chunk, self._buffer = bytes(self._buffer), bytearray()
                return self._sse.feed(chunk)
        return self._lines() if self._is_lines is not False and b"\n" in chunk else []

    def finish(self) -> bytes:
        """Returns the frame that the end of the body completes, or b""."""
        return self._sse.finish() if self.is_sse else bytes(self._buffer.strip())

    def _lines(self) -> list[bytes]:
        whole, _, rest = bytes(self._buffer).rpartition(b"\n")
        lines = [stripped for line in whole.split(b"\n") if (stripped := line.strip(_BLANK))]
        if self._is_lines is None and lines:
            self._is_lines = lines[0].startswith(b"{") and lines[0].endswith(b"}")
        if not self._is_lines:
            return []
        self._buffer = bytearray(rest)
        return lines
