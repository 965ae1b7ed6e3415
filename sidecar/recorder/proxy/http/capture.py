"""Collects an answer while it passes to the agent, and says when it is worth storing."""

from __future__ import annotations

from http import HTTPStatus

from bridge.calls.content.answers import AnswerReader
from bridge.calls.content.usage import UsageReader
from bridge.calls.identity.keys import Call
from bridge.calls.stored.storage import stored_answer
from bridge.jsontext import write
from sidecar.base.records import Json
from sidecar.base.util.encoding import Decoder, Undecodable
from sidecar.recorder.proxy.messages import EVENT_STREAM, OMITTED_HEADER, TOO_LARGE, Request, Response, without


class Capture:
    """The answer to one request, so far.

    Args:
        bytes_max: the largest answer that is stored.
        resumed: the reader of the MCP stream that this one continues.
        meter: see ``AnswerReader``.

    Attributes:
        reader: follows the decoded content.
        ended: the whole body has arrived.
        omitted: the reason why the answer cannot be stored, or "".
    """

    def __init__(
        self, call: Call, request: Request, response: Response, bytes_max: int, resumed: AnswerReader | None,
        meter: UsageReader | None = None,
    ) -> None:  # fmt: skip
        self._call, self._request, self._response, self._is_resumed = call, request, response, resumed is not None
        headers = dict(response.headers)
        self.content_type = headers.get("content-type", "").lower()
        self._decoder = Decoder(headers.get("content-encoding", ""), bytes_max)
        self._bytes_max, self._raw, self._decoded = bytes_max, bytearray(), bytearray()
        is_empty = request.method == "HEAD" or response.status in (HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
        length = headers.get("content-length", "")
        self._length = 0 if is_empty else int(length) if length.isdecimal() else -1
        self.reader = resumed or AnswerReader(call.api, call.body, self.content_type, meter)
        self.ended, self.omitted = False, headers.get(OMITTED_HEADER, "")
        if self._length == 0:
            self.finish()

    @property
    def size(self) -> int:
        """The bytes held."""
        return len(self._raw) + len(self._decoded)

    @property
    def is_finished(self) -> bool:
        """Whether no further bytes will be collected."""
        return self.ended or bool(self.omitted)

    @property
    def is_whole(self) -> bool:
        """Whether the answer so far may be replayed."""
        return self.reader.complete or (self.ended and self._response.status >= HTTPStatus.MULTIPLE_CHOICES)

    @property
    def content(self) -> bytes:
        """The decoded answer so far."""
        return bytes(self._raw if self._decoder.is_identity else self._decoded)

    def feed(self, chunk: bytes) -> None:
        """Takes the next bytes as the upstream sent them."""
        self._raw += chunk
        try:
            content = self._decoder.decode(chunk)
        except Undecodable as error:
            self.omitted = str(error)
            return
        if not self._decoder.is_identity:
            self._decoded += content
        if len(self._raw) > self._bytes_max:
            self.omitted = TOO_LARGE
        self.reader.feed(content)
        if len(self._raw) == self._length:
            self.finish()

    def finish(self) -> None:
        """Notes the end of the body."""
        self.ended = True
        if self._decoder.ended:
            self.reader.finish()

    def members(self, *, is_failure: bool = False, has_secret: bool = False) -> tuple[Json, Json]:
        """Returns the members of the entry: those that are stored in clear, and those to encrypt."""
        headers, raw = self._response.headers, bytes(self._raw)
        content = raw if self._decoder.is_identity else self.content
        if is_failure:
            pass  # half an event must stay one
        elif self._is_resumed:  # the earlier streams may have ended within an event
            content = b"event: message\ndata: %b\n\n" % write(self.reader.result)
        elif not self.ended and EVENT_STREAM in self.content_type and not content.endswith((b"\n\n", b"\n\r\n")):
            content += b"\n\n"  # some clients drop an event without its blank line
        if self._is_resumed or not self.ended:  # half a compressed stream cannot be read
            headers, raw = without(headers, "content-encoding"), content
        return stored_answer(
            self._call,
            self._request.path,
            dict(self._request.headers),
            headers,
            raw,
            content,
            has_secret=has_secret,
        )
