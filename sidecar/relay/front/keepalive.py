"""Supervision of long-running responses: keep-alives, disconnect detection and draining.

Each response is written by its own asyncio task. A timer and the connection are watched separately, so a busy
stream pays nothing for either. The writer is cancelled when its client disconnects.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from enum import Enum
from http import HTTPStatus
from typing import Any

from sidecar.base.exchange import ResponseHead
from sidecar.base.util.background import cancel_and_wait, finishes_before
from sidecar.relay.front.asgi import JSON, RELAYED, Message, Receive, Scope, Send, has_body, merge_headers

KEEP_ALIVE = b": keep-alive\n"


class Outcome(Enum):
    """How a response ended."""

    DONE = "done"
    CLIENT_LEFT = "client_left"
    DRAINED = "drained"


class KeptAliveResponse:
    """A response that writes filler while it is silent. Its first write commits the status 200.

    Args:
        keep_alive_s: the silence after which the filler is sent.
        media: the content type.
        headers: further response headers; read when the response starts.

    Attributes:
        is_quiet: returns whether the agent's own head may still come, which a filler would shut out.
    """

    def __init__(
        self,
        send: Send,
        keep_alive_s: float,
        media: tuple[bytes, bytes] = JSON,
        headers: Iterable[tuple[bytes, bytes]] = (),
    ) -> None:
        self._send, self._keep_alive_s, self._media, self._headers = send, keep_alive_s, media, headers
        self._loop = asyncio.get_running_loop()
        self._written_at = self._loop.time()
        self._writing = asyncio.Lock()
        self._started = self._ended = False
        self._is_sse = media[1] == b"text/event-stream"
        self.is_quiet: Callable[[], bool] = bool

    def can_relay(self, head: ResponseHead) -> bool:
        """Returns whether the body of a response with this head fits what the client has been sent."""
        return not self._started or (head.status == HTTPStatus.OK and head.is_sse == self._is_sse)

    async def relay(self, head: ResponseHead, body: bytes, *, is_last: bool) -> None:
        """Writes a part of the agent's body, after the agent's head if the response has not begun."""
        async with self._writing:
            if self._ended:
                return
            if not self._started:
                self._started, self._is_sse, length = True, head.is_sse, b"%d" % len(body)
                headers = [
                    (key, length if key.lower() == b"content-length" else text) for key, text in head.headers
                ]
                start = {"type": "http.response.start", "status": head.status, "headers": headers}
                await self._send({**start, RELAYED: True})
            self._ended = is_last
            await self._send({"type": "http.response.body", "body": body, "more_body": not is_last})
            self._written_at = self._loop.time()

    async def pulse(self) -> float:
        """Writes the filler if it is due, and returns the seconds until the next check."""
        if self._writing.locked() or (self.is_quiet() and not (self._started and self._is_sse)):
            return self._keep_alive_s
        due_s = self._written_at + self._keep_alive_s - self._loop.time()
        if due_s > 0:
            return due_s
        await self._write(KEEP_ALIVE if self._is_sse else b" ")
        return self._keep_alive_s

    async def _write(self, chunk: bytes) -> None:
        async with self._writing:
            if self._ended:
                return
            await self._start()
            await self._send({"type": "http.response.body", "body": chunk, "more_body": True})
            self._written_at = self._loop.time()

    async def _start(self) -> None:
        if not self._started:
            self._started = True
            unbuffered = [self._media, (b"cache-control", b"no-cache"), (b"x-accel-buffering", b"no")]
            headers = merge_headers(unbuffered, self._headers)
            await self._send({"type": "http.response.start", "status": 200, "headers": headers})


class ResponseTracker:
    """The open long-running responses of a front."""

    def __init__(self) -> None:
        self._open: set[asyncio.Future[None]] = set()
        self._draining = False

    def __len__(self) -> int:
        return len(self._open)

    def drain(self) -> None:
        """Ends every open response at once, and every later one before it starts."""
        self._draining = True
        for each in tuple(self._open):
            each.cancel()

    async def run_watched(
        self, work: Coroutine[Any, Any, None], receive: Receive, pulse: Callable[[], Awaitable[float]]
    ) -> Outcome:
        """Runs the writer of one response while watching its client.

        Args:
            work: writes the response; cancelled when the client leaves or the front drains.
            receive: the request's ASGI receive; the body must have been read.
            pulse: writes a keep-alive if one is due, and returns the seconds until the next check.

        Raises:
            Exception: any exception from ``work``.
        """
        if self._draining:
            work.close()
            return Outcome.DRAINED
        working = asyncio.ensure_future(work)
        disconnect = asyncio.ensure_future(wait_for_disconnect(receive))
        self._open.add(working)
        try:
            while True:
                wait_s = await pulse()
                await asyncio.wait((working, disconnect), timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
                if working.cancelled() and self._draining:
                    return Outcome.DRAINED
                if working.done():
                    working.result()
                    return Outcome.DONE
                if disconnect.done():
                    return Outcome.CLIENT_LEFT
        finally:
            self._open.discard(working)
            await cancel_and_wait(working, disconnect)


async def until_disconnect(
    answer: Callable[[Receive], Coroutine[Any, Any, None]], scope: Scope, receive: Receive
) -> None:
    """Runs ``answer``, and cancels it if the client disconnects.

    Args:
        answer: writes the response, and reads the request body if there is one.
        scope: the request's ASGI scope.
        receive: the request's ASGI receive, not yet read.
    """
    read = asyncio.Event()

    async def body() -> Message:
        message = await receive()
        if not message.get("more_body", False):
            read.set()
        return message

    async def leaves() -> None:
        await read.wait()  # one reader at a time
        await wait_for_disconnect(receive)

    if not has_body(scope):
        read.set()
    await finishes_before(answer(body), leaves())


async def wait_for_disconnect(receive: Receive) -> None:
    """Waits until the client disconnects. The request's body must have been read."""
    while (await receive())["type"] != "http.disconnect":
        pass
