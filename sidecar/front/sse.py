"""Writing of server-sent events. Journalled bytes are spliced into frames without being parsed.

- A keep-alive is a comment line between events, *without* a blank line after it. Once an ``id:`` has been seen,
  a blank line makes some parsers dispatch an empty event.
- The response starts with its first frame or keep-alive, so that an earlier error still gets its own status.
- The headers tell proxies not to buffer or cache the stream.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from sidecar.front.asgi import Send, respond
from sidecar.front.errors import Failure
from sidecar.front.keepalive import KeptAliveResponse
from sidecar.records import NOT_JOURNALLED, Frame

KEEP_ALIVE = b": keep-alive\n"


class EventStream(KeptAliveResponse):
    """Writes one response as server-sent events.

    Args:
        send, keep_alive_s, headers: see the base class.
        before: the bytes before an event in its data line.
        after: the bytes after it.
        framed: an error is sent as an ordinary frame, even if it is the first, as A2A 0.3 requires.
    """

    filler = KEEP_ALIVE

    def __init__(
        self,
        send: Send,
        *,
        before: bytes,
        after: bytes,
        keep_alive_s: float,
        headers: Iterable[tuple[bytes, bytes]] = (),
        framed: bool = False,
    ) -> None:
        super().__init__(send, keep_alive_s, (b"content-type", b"text/event-stream"), headers)
        self._before = b"\ndata: " + _one_line(before)  # it may hold the client's request id
        self._after = after + b"\n\n"
        self._framed = framed

    async def frames(self, batch: Sequence[Frame]) -> None:
        """Writes a batch in one chunk, with one SSE event per frame."""
        before, after = self._before, self._after
        if batch[0].seq == NOT_JOURNALLED:  # unjournalled events get no id, since a client cannot resume from them
            await self._write(b"".join([before[1:] + _one_line(event) + after for _, event, *_ in batch]))
            return
        await self._write(
            b"".join([b"id: %d%b%b%b" % (seq, before, _one_line(event), after) for seq, event, *_ in batch])
        )

    async def close(self) -> None:
        """Ends the response."""
        async with self._writing:
            await self._start()
            await self._end(b"")

    async def fail(self, failure: Failure) -> bool:
        """Ends the response with an error: as the whole response if nothing was sent, else as a last frame.

        An error is not a journalled event, so its frame has no id. Returns True: it is always well-formed.
        """
        async with self._writing:
            if self._framed and (self._started or failure.status == 200):
                await self._start()
                await self._end(b"data: " + _one_line(failure.body) + b"\n\n")
            elif self._started:
                await self._end(b"event: error\ndata: " + _one_line(failure.body) + b"\n\n")
            else:
                self._ended = True
                await respond(self._send, *failure.response(self._headers))
        return True

    async def _end(self, chunk: bytes) -> None:
        self._ended = True
        await self._send({"type": "http.response.body", "body": chunk})


def _one_line(event: bytes) -> bytes:
    """Returns equivalent JSON text without any character that a reader may take for a line break.

    CR and LF are white space in JSON; in an SSE frame they would end the data. The separators of Unicode are
    escaped: SSE does not end lines there, but httpx's ``aiter_lines`` does, and the SDK's client reads with it.
    """
    if b"\n" in event or b"\r" in event:
        event = event.translate(_BREAKS_TO_SPACE)
    if not event.isascii():
        for raw, escaped in _SEPARATORS:
            event = event.replace(raw, escaped)
    return event


_BREAKS_TO_SPACE = bytes.maketrans(b"\r\n", b"  ")
_SEPARATORS = ((b"\xe2\x80\xa8", b"\\u2028"), (b"\xe2\x80\xa9", b"\\u2029"), (b"\xc2\x85", b"\\u0085"))
