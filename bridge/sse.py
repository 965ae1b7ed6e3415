"""Splits server-sent events into frames. It takes linear time, and a chunk may end anywhere, even in a CRLF.

It follows the WHATWG rules: LF, CR and CRLF, comments, a byte order mark, and data on several lines. Every byte of
a stream is in exactly one frame, so a relay that sends each frame's ``raw`` changes nothing.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

BOM: Final = b"\xef\xbb\xbf"
_LF, _CR = b"\n\r"
_BLANK_LINES: Final = (b"\n", b"\r\n", b"\r")


def field(line: bytes) -> tuple[bytes, bytes]:
    """Returns the name and the value of a line. The name of a comment is empty."""
    name, _, value = line.rstrip(b"\r\n").partition(b":")
    return name, value.removeprefix(b" ")


class Frame:
    """An event with its closing blank line, or bytes between events, such as a comment.

    Attributes:
        lines: its lines with their ends.
    """

    __slots__ = ("lines",)

    def __init__(self, lines: list[bytes]) -> None:
        self.lines = lines

    @property
    def raw(self) -> bytes:
        """The frame as it was sent."""
        return b"".join(self.lines)

    @property
    def data(self) -> bytes:
        """The event's data, with its lines joined by LF. It is empty if the frame has none."""
        lines = self.lines
        if len(lines) == 2 and lines[1] in _BLANK_LINES and lines[0][:6] == b"data: ":  # the usual event
            return lines[0][6 : -2 if lines[0].endswith(b"\r\n") else -1]
        return b"\n".join(value for name, value in map(field, lines) if name == b"data")

    @property
    def id(self) -> bytes:
        """The event's id, or b""."""
        return dict(field(line) for line in self.lines if line.startswith(b"id")).get(b"id", b"")

    def with_data(self, data: bytes) -> Frame:
        """Returns the same event with other data, which must be one line."""
        places = [at for at, line in enumerate(self.lines) if field(line)[0] == b"data"]
        lines, last = [*self.lines], self.lines[places[-1]]
        lines[places[-1]] = b"data: " + data + last[len(last.rstrip(b"\r\n")) :]
        dropped = set(places[:-1])
        return Frame([line for at, line in enumerate(lines) if at not in dropped])


class LineSplitter:
    """Splits chunks into lines. A line that ends in CR is returned at once, because an LF might never follow.

    Attributes:
        unfinished: the start of a line whose end has not arrived.
        after_cr: the last line has ended in CR. An LF that follows belongs to it, and is skipped.
    """

    def __init__(self) -> None:
        self.unfinished = bytearray()
        self.after_cr = False

    def feed(self, chunk: bytes) -> list[bytes]:
        """Returns the lines that a chunk completes, with their ends."""
        if self.after_cr and chunk:
            chunk, self.after_cr = chunk.removeprefix(b"\n"), False
        if _LF not in chunk and _CR not in chunk:
            self.unfinished += chunk
            return []
        self.after_cr = chunk[-1] == _CR
        lines = chunk.splitlines(True)  # for bytes, only LF, CR and CRLF, as the standard requires
        if self.unfinished:
            lines[0], self.unfinished = b"".join((self.unfinished, lines[0])), bytearray()
        if chunk[-1] not in (_LF, _CR):
            self.unfinished += lines.pop()
        return lines


class Splitter:
    """Splits the chunks of one stream into frames. It holds only the unfinished event."""

    def __init__(self) -> None:
        self._splitter = LineSplitter()
        self._lines: list[bytes] = []
        self._lines_bytes = 0
        self._at_start = True

    @property
    def buffered(self) -> int:
        """The size of the unfinished event."""
        return self._lines_bytes + len(self._splitter.unfinished)

    def unfinished(self) -> Iterator[bytes | bytearray]:
        """Yields the lines of the unfinished event."""
        yield from self._lines
        yield self._splitter.unfinished

    def feed(self, chunk: bytes) -> list[Frame]:
        """Returns the frames that a chunk completes."""
        frames, lines = [], self._lines
        if self._splitter.after_cr and chunk.startswith(b"\n"):
            if lines:
                lines[-1] += b"\n"
                self._lines_bytes += 1
            else:  # a client may wait for this byte before it dispatches the event
                frames.append(Frame([b"\n"]))
        new = self._splitter.feed(chunk)
        if self._at_start and new:
            self._at_start = False
            if new[0].startswith(BOM):
                frames.append(Frame([BOM]))
                new[0] = new[0].removeprefix(BOM)
        for line in new:
            lines.append(line)
            if line in _BLANK_LINES or (line[:1] == b":" and len(lines) == 1):
                frames.append(Frame(lines))
                lines, self._lines_bytes = [], 0
            else:
                self._lines_bytes += len(line)
        self._lines = lines
        return frames

    def finish(self) -> list[Frame]:
        """Returns the rest of a stream that has ended, such as an event without its closing blank line.

        The standard says to drop that event, but some servers omit the last blank line.
        """
        last, frames = bytes(self._splitter.unfinished), []
        if self._at_start and last.startswith(BOM):
            last, frames = last.removeprefix(BOM), [Frame([BOM])]
        if lines := [*self._lines, last] if last else self._lines:
            frames.append(Frame(lines))
        return frames


def split(stream: bytes) -> list[Frame]:
    """Returns the frames of a whole stream."""
    splitter = Splitter()
    return splitter.feed(stream) + splitter.finish()
