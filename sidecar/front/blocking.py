"""A blocking JSON response that is kept alive with leading white space.

Stock clients time out after five silent seconds. JSON allows leading white space, so sending spaces lets a
blocking call outlast long work or a takeover. The first space commits the status 200; ``fail`` makes sure that a
later error is not mistaken for a result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

from sidecar.front.asgi import JSON, Send, respond
from sidecar.front.errors import Failure
from sidecar.front.relayed import merged


class BlockingAnswer:
    """One JSON response.

    Args:
        send: the request's ASGI send.
        keep_alive_s: the silence before the first space, and between spaces.
        media: the content type of the value; errors are ``application/json``.
        headers: further response headers; read when the response starts.
    """

    __slots__ = (
        "_ended",
        "_headers",
        "_keep_alive_s",
        "_loop",
        "_media",
        "_send",
        "_started",
        "_writing",
        "_written_at",
    )

    def __init__(
        self,
        send: Send,
        *,
        keep_alive_s: float,
        media: tuple[bytes, bytes] = JSON,
        headers: Iterable[tuple[bytes, bytes]] = (),
    ) -> None:
        self._send = send
        self._keep_alive_s = keep_alive_s
        self._media = media
        self._headers = headers
        self._loop = asyncio.get_running_loop()
        self._written_at = self._loop.time()
        self._writing = asyncio.Lock()
        self._started = self._ended = False

    async def pulse(self) -> float:
        """Writes a space if one is due, and returns the seconds until the next check."""
        if self._writing.locked():
            return self._keep_alive_s
        due_s = self._written_at + self._keep_alive_s - self._loop.time()
        if due_s > 0:
            return due_s
        async with self._writing:
            if self._ended:
                return self._keep_alive_s
            if not self._started:
                self._started = True
                own = [self._media, (b"cache-control", b"no-cache"), (b"x-accel-buffering", b"no")]
                headers = merged(own, self._headers)
                await self._send({"type": "http.response.start", "status": 200, "headers": headers})
            await self._send({"type": "http.response.body", "body": b" ", "more_body": True})
            self._written_at = self._loop.time()
        return self._keep_alive_s

    async def finish(self, body: bytes) -> None:
        """Writes the value and ends the response."""
        async with self._writing:
            self._ended = True
            if self._started:
                await self._send({"type": "http.response.body", "body": body})
            else:
                await respond(self._send, 200, body, (self._media, *self._headers))

    async def fail(self, failure: Failure) -> bool:
        """Writes an error and ends the response.

        If the status 200 has been sent and the body alone does not mark an error, the response is left unfinished.
        No client can then take it for a result, and the error is still readable in it (decision 0005).

        Returns:
            Whether the client received a well-formed error.
        """
        async with self._writing:
            self._ended = True
            if not self._started:
                await respond(self._send, *failure.response(self._headers))
                return True
            whole = failure.complete
            await self._send({"type": "http.response.body", "body": failure.body, "more_body": not whole})
            return whole
