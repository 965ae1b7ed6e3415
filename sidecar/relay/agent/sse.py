"""Splits the answer to a streaming request into JSON texts, in linear time and bounded memory."""

from __future__ import annotations

from collections.abc import Iterable

from bridge.sse import BOM, Frame, Splitter
from sidecar.base.resources.limits import SizeLimits

RECORD_SEPARATOR = b"\x1e"
"""Begins each text of a JSON sequence (RFC 7464). VoltAgent also writes it into server-sent events."""
_BLANK = b" \t\r\n" + RECORD_SEPARATOR


Piece = tuple[bytes, Frame]
"""A frame's JSON text, which may be empty, and its bytes."""


class BodyParser:
    """Splits the answer to a streaming request into frames: server-sent events, lines of JSON, or one document.

    Attributes:
        is_sse: the body begins as an event stream does; None until enough of it has arrived.
    """

    def __init__(self, sizes: SizeLimits) -> None:
        self.is_sse: bool | None = None
        self._sizes = sizes
        self._sse, self._sse_excess = Splitter(), ""
        self._buffer = bytearray()
        self._is_lines: bool | None = None

    @property
    def excess(self) -> str:
        """Describes the limit that a frame has exceeded; "" if none has. The stream cannot go on after that."""
        return self._sse_excess if self.is_sse else self._sizes.excess(len(self._buffer), (self._buffer,))

    @property
    def buffered(self) -> int:
        """The bytes of the unfinished frame."""
        return self._sse.buffered + len(self._buffer)

    def feed(self, chunk: bytes) -> list[Piece]:
        """Takes the next bytes and returns the frames that they complete."""
        if self.is_sse:
            return self._events(chunk)
        self._buffer += chunk
        if self.is_sse is None:
            start = chunk.lstrip(BOM + _BLANK)[:1]
            if not start:
                return []
            self.is_sse = start not in b"{[<"
            if self.is_sse:
                chunk, self._buffer = bytes(self._buffer), bytearray()
                return self._events(chunk)
        return self._lines() if self._is_lines is not False and b"\n" in chunk else []

    def finish(self) -> list[Piece]:
        """Returns the frames that the end of the body completes."""
        if self.is_sse:
            return _data(self._sse.finish())
        rest = bytes(self._buffer)
        return [(rest.strip(), Frame([rest]))] if rest else []

    def _events(self, chunk: bytes) -> list[Piece]:
        """Returns the events that a chunk completes, up to the first that is too large."""
        may_exceed = self._sse.buffered + len(chunk) > self._sizes.least
        frames = self._sse.feed(chunk)
        if may_exceed:
            # A closing blank line does not count, so that the result is the same wherever a chunk ends.
            for number, frame in enumerate(frames):
                if self._exceeds(sum(map(len, frame.lines[:-1])), frame.lines):
                    return _data(frames[:number])
            self._exceeds(self._sse.buffered, self._sse.unfinished())
        return _data(frames)

    def _exceeds(self, size: int, lines: Iterable[bytes | bytearray]) -> bool:
        if excess := self._sizes.excess(size, lines):
            self._sse, self._sse_excess = Splitter(), excess
        return bool(excess)

    def _lines(self) -> list[Piece]:
        *lines, rest = bytes(self._buffer).split(b"\n")
        pieces = [(line.strip(_BLANK), Frame([line + b"\n"])) for line in lines]
        if self._is_lines is None and (first := next((text for text, _ in pieces if text), b"")):
            self._is_lines = first.startswith(b"{") and first.endswith(b"}")
        if not self._is_lines:
            return []
        self._buffer = bytearray(rest)
        return pieces


def _data(frames: list[Frame]) -> list[Piece]:
    return [(b"" if (data := frame.data).isspace() else data, frame) for frame in frames]
