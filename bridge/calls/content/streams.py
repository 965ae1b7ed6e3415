"""Splits a streamed answer into its JSON events. Chunks may end anywhere, and the time taken is linear."""

from __future__ import annotations

import json
import re
import struct
from base64 import b64decode
from collections.abc import Iterator
from typing import Final
from zlib import crc32

from bridge.errors import MalformedJson
from bridge.jsontext import Json, object_at, parse
from bridge.sse import BOM, LineSplitter, field

DONE: Final[Json] = {"done": True}
"""Stands for OpenAI's ``data: [DONE]``, which is not JSON. Ollama's last line has the same member."""
BROKEN: Final[Json] = {"error": "the stream reports an error or is damaged"}


def decoded(text: bytes) -> object:
    """Returns the value of a JSON text, or None. Like clients, it accepts lone surrogates and NaN."""
    try:
        return parse(text)
    except MalformedJson:
        try:
            return json.loads(text)
        except (ValueError, RecursionError):
            return None


def _event(text: bytes) -> Json:
    return object_at(decoded(text))


class Lines:
    """Server-sent events, or lines of JSON.

    An event on one line is returned at the end of that line, because some clients do not wait for the blank line.

    Attributes:
        last_event_id: the id that a client would resume from.
    """

    def __init__(self, last_event_id: str = "") -> None:
        self.last_event_id = self._id = last_event_id
        self._lines = LineSplitter()
        self._data: list[bytes] = []

    def feed(self, chunk: bytes) -> Iterator[Json]:
        """Yields the events that a chunk completes."""
        yield from map(self._end_line, self._lines.feed(chunk))

    def finish(self) -> Iterator[Json]:
        """Yields the last event if the stream ended without a blank line."""
        if self._lines.unfinished:
            yield self._end_line(bytes(self._lines.unfinished))
        yield self._end_event()

    def _end_line(self, line: bytes) -> Json:
        line = line.removeprefix(BOM).rstrip(b"\r\n")
        if not line:
            self.last_event_id = self._id
            return self._end_event()
        if line.startswith(b"{"):
            return _event(line)
        name, value = field(line)
        if name == b"id":
            self._id = value.decode(errors="replace")
        elif name == b"event" and value.strip() == b"error":
            return BROKEN
        elif name == b"data":
            if not self._data and (event := DONE if value.strip() == b"[DONE]" else _event(value)):
                return event
            self._data.append(value)
        return {}

    def _end_event(self) -> Json:
        data, self._data = self._data, []
        return _event(b"\n".join(data)) if data else {}


class ArrayItems:
    """The objects of a JSON array, as Gemini streams them without ``alt=sse``.

    Attributes:
        closed: the array's last bracket has come.
    """

    _STRUCTURE = re.compile(rb'["\\{}\[\]]')

    def __init__(self) -> None:
        self.closed = False
        self._text = bytearray()
        self._scanned = self._depth = 0
        self._in_string = False

    def feed(self, chunk: bytes) -> Iterator[Json]:
        """Yields the objects that a chunk completes."""
        self._text += chunk
        while not self.closed and (found := self._STRUCTURE.search(self._text, self._scanned)):
            mark, self._scanned = found[0], found.end()
            if mark == b"\\":
                self._scanned += 1
            elif mark == b'"':
                self._in_string = not self._in_string
            elif not self._in_string:
                self._depth += 1 if mark in b"{[" else -1
                self.closed = self._depth <= 0
                if self._depth <= 1:
                    item = bytes(self._text[: self._scanned]).lstrip(b", \t\r\n")
                    del self._text[: self._scanned]
                    self._scanned = 0
                    if item not in (b"[", b"]"):
                        yield _event(item) or BROKEN
        self._scanned = max(self._scanned, len(self._text))

    def finish(self) -> Iterator[Json]:
        """Yields an error if the array is not closed."""
        if not self.closed:
            yield BROKEN


class AwsFrames:
    """The frames of ``application/vnd.amazon.eventstream``.

    A frame becomes ``{event type: payload}``, and a ``chunk`` of Bedrock the model's own event that it wraps.
    """

    _PRELUDE = struct.Struct(">III")  # the lengths of the frame and of its headers, and their checksum
    _CHECKSUM_BYTES = 4
    _FIXED_SIZES = (0, 0, 1, 2, 4, 8, None, None, 8, 16)  # of a header's value, by its type

    def __init__(self) -> None:
        self._unread = bytearray()

    def feed(self, chunk: bytes) -> Iterator[Json]:
        """Yields the events that a chunk completes. The frames after a damaged one cannot be read."""
        self._unread += chunk
        while len(self._unread) >= self._PRELUDE.size:
            length, headers_length, checksum = self._PRELUDE.unpack_from(self._unread)
            payload_at = self._PRELUDE.size + headers_length
            if crc32(self._unread[:8]) != checksum or length < payload_at + self._CHECKSUM_BYTES:
                self._unread.clear()
                yield BROKEN
            elif len(self._unread) < length:
                return
            else:
                frame = bytes(self._unread[: length - self._CHECKSUM_BYTES])
                intact = crc32(frame) == int.from_bytes(self._unread[len(frame) : length])
                del self._unread[:length]
                yield self._event(frame[self._PRELUDE.size : payload_at], frame[payload_at:]) if intact else BROKEN

    def finish(self) -> Iterator[Json]:
        """Yields an error if the stream ended within a frame."""
        if self._unread:
            yield BROKEN

    def _event(self, header_bytes: bytes, payload: bytes) -> Json:
        try:
            headers = dict(self._headers(header_bytes))
            kind, event = headers.get(b":event-type", b"").decode(), _event(payload)
            if headers.get(b":message-type") in (b"exception", b"error") or kind.endswith("Exception"):
                return BROKEN
            return _event(b64decode(event.get("bytes", ""))) if kind == "chunk" else {kind: event}
        except (IndexError, TypeError, ValueError):
            return BROKEN

    def _headers(self, text: bytes) -> Iterator[tuple[bytes, bytes]]:
        at = 0
        while at < len(text):
            type_at = at + 1 + text[at]
            name, size, at = text[at + 1 : type_at], self._FIXED_SIZES[text[type_at]], type_at + 1
            if size is None:
                size, at = int.from_bytes(text[at : at + 2]), at + 2
            yield name, text[at : at + size]
            at += size


def events_of(content_type: str, answer: bytes) -> list[object]:
    """Returns the events of a whole answer: those of its stream, its one JSON value, or else its text."""
    if "amazon.eventstream" in content_type:
        return [*AwsFrames().feed(answer)]
    if (value := decoded(answer)) is not None:
        return value if isinstance(value, list) else [value]
    lines = Lines()
    return [each for each in (*lines.feed(answer), *lines.finish()) if each] or [answer.decode(errors="replace")]
