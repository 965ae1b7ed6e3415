"""An httpx transport that captures an SDK client's responses, because the SDK drops the SSE ids.

The SDK client is unmodified; it is only given an httpx client with this transport.
"""

from __future__ import annotations

import time
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from typing import Any

import httpx
import orjson

Json = dict[str, Any]


CODES = {"TASK_NOT_FOUND": -32001, "TASK_NOT_CANCELABLE": -32002, "UNSUPPORTED_OPERATION": -32004}
"""JSON-RPC codes, which histories use, by HTTP+JSON error reason. Any other reason counts as an internal error."""


class Tap:
    """Parses the response of one operation.

    Args:
        frame: called with (SSE id or None, StreamResponse) for each event.
        wrapped: whether results and errors are in JSON-RPC envelopes.

    Attributes:
        answer: the result of a non-streaming response.
        error: the error as {code, message}, or None.
        silence: the longest time without a byte while the response was open.
        frames: the number of events received.
    """

    def __init__(self, frame: Callable[[int | None, Json], None], *, wrapped: bool) -> None:
        self.frame, self._wrapped = frame, wrapped
        self.answer: Json | None = None
        self.error: Json | None = None
        self.silence = 0.0
        self.frames = 0
        self._heard_at = time.monotonic()
        self._buffer = b""
        self._id: int | None = None

    def hear(self) -> None:
        """Records that bytes have arrived."""
        now = time.monotonic()
        self.silence = max(self.silence, now - self._heard_at)
        self._heard_at = now

    def sse(self, data: bytes) -> None:
        """Parses more bytes of an event stream."""
        self.hear()
        *lines, self._buffer = (self._buffer + data).split(b"\n")
        for line in lines:
            name, _, value = line.partition(b": ")
            if name == b"id":
                self._id = int(value)
            elif name == b"data":
                self._take(orjson.loads(value))
                self._id = None

    def plain(self, data: bytes) -> None:
        """Buffers more bytes of a non-streaming response."""
        self.hear()
        self._buffer += data

    def end(self) -> None:
        """Parses the buffered response once it is complete or has broken off; a late error truncates the body."""
        try:
            body: Any = orjson.loads(self._buffer)
        except orjson.JSONDecodeError:
            return
        if "error" in body:
            self.error = _error(body["error"])
        else:
            # Non-A2A bodies, such as the 503 of a gateway that has not found its group, are left to the SDK.
            self.answer = body.get("result") if self._wrapped else body

    def _take(self, body: Json) -> None:
        if "error" in body:
            self.error = _error(body["error"])
        else:
            self.frames += 1
            self.frame(self._id, body["result"] if self._wrapped else body)


def _error(error: Json) -> Json:
    reason = next((each["reason"] for each in error.get("details", []) if "reason" in each), None)
    rest = "status" in error
    return {"code": CODES.get(str(reason), -32603) if rest else error["code"], "message": error.get("message", "")}


TAP: ContextVar[Tap | None] = ContextVar("TAP", default=None)
"""The tap of the operation that the current coroutine is running."""


class TappedTransport(httpx.AsyncBaseTransport):
    """The default httpx transport, with responses copied to the current tap."""

    def __init__(self) -> None:
        self._inner = httpx.AsyncHTTPTransport()

    async def handle_async_request(self, request: httpx.Request) -> httpx.Response:
        """Sends a request and attaches the current tap to its response."""
        tap = TAP.get()
        response = await self._inner.handle_async_request(request)
        if tap is not None and not request.url.path.endswith("agent-card.json"):
            tap.hear()
            assert isinstance(response.stream, httpx.AsyncByteStream)
            events = response.headers.get("content-type", "").startswith("text/event-stream")
            response.stream = _Overheard(response.stream, tap, events=events)
        return response

    async def aclose(self) -> None:
        """Closes the wrapped transport."""
        await self._inner.aclose()


class _Overheard(httpx.AsyncByteStream):
    def __init__(self, inner: httpx.AsyncByteStream, tap: Tap, *, events: bool) -> None:
        self._inner, self._tap, self._events = inner, tap, events

    async def __aiter__(self) -> AsyncIterator[bytes]:
        take = self._tap.sse if self._events else self._tap.plain
        async for data in self._inner:
            take(data)
            yield data
        if not self._events:
            self._tap.end()

    async def aclose(self) -> None:
        await self._inner.aclose()
