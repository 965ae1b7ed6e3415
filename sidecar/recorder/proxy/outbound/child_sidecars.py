"""The sidecars of child tasks: finds out which addresses have one, and carries a request through its outage.

Such a sidecar answers a message that is sent again from its journal. So the parent's agent need not notice that
the sidecar is killed, drains, or has no agent or store for a while.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import NamedTuple
from urllib.parse import urlsplit

from bridge.calls.content.streams import decoded as parsed
from bridge.calls.services.children import (
    CHILD_HIDDEN,
    GROUP_HEADER,
    PARENT_HEADER,
    Parent,
    asks_for_resend,
    hides_child,
)
from sidecar.base.util.background import backoff
from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.messages import (
    EVENT_STREAM,
    Chunks,
    Request,
    Response,
    Send,
    UpstreamFailed,
    frames_of,
    with_header,
)
from sidecar.runtime.agent_state.runs import Run

log = logging.getLogger(__name__)

RESUME_HEADER = "last-event-id"
PROBE_S = 30.0
PROBE_TTL_S = 60.0
PROBES_MAX = 1_000
OUTAGE_S = 120.0
"""How long a call waits for a child's sidecar that has gone away."""
KEEP_ALIVE_S = 1.0
"""The longest silence towards the agent during an outage. Stock clients time out after 5 s."""
POLL_FIRST_S, POLL_MAX_S = 0.05, 1.0
ERROR_BYTES_MAX = 1 << 16
TASK_BYTES_MAX = 64 << 20
UNAVAILABLE = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)
"""The statuses of a load balancer without its backend, and of a sidecar that does not know its agent yet."""


class ChildSidecars:
    """The groups of the sidecars that have been found, by address and by server.

    Args:
        first_contact_s: how long a server that has never answered may take to start.
    """

    def __init__(self, first_contact_s: float) -> None:
        self._groups = BoundedDict[str, tuple[float, str]](PROBES_MAX)
        self._first_contact_s, self._silent_since = first_contact_s, BoundedDict[str, float](PROBES_MAX)

    async def group_at(self, request: Request, send: Send, *, is_fresh: bool = False) -> str | None:
        """Returns the group of the sidecar at a request's address: "" for other servers, None if none answers."""
        at, group = self._groups.get(request.url, (float("-inf"), None))
        if not is_fresh and time.monotonic() - at < PROBE_TTL_S:
            return group
        probe = replace(request, method="OPTIONS", headers=[(PARENT_HEADER, "probe")], body=b"", effect=False)
        if group is None and not is_fresh:
            send = partial(self._first_contact, send)
        with suppress(UpstreamFailed, TimeoutError):
            async with asyncio.timeout(PROBE_S + self._first_contact_s):
                while True:
                    async with send(probe) as response:
                        status, found = response.status, dict(response.headers).get(GROUP_HEADER)
                    if found != "":  # otherwise a sidecar is starting, and does not know its group yet
                        break
                    await asyncio.sleep(POLL_FIRST_S)
            if status not in UNAVAILABLE:
                self.remember(request.url, group := (found or "")[:64], time.monotonic())
                return group
        return None if is_fresh else group

    @asynccontextmanager
    async def _first_contact(self, send: Send, probe: Request) -> AsyncIterator[Response]:
        """Sends a probe until its server listens, for that may be a sidecar that is just restarting.

        All calls to a server share one wait, so that those to a wrong address soon fail at once.
        """
        server, was_cut = urlsplit(probe.url).netloc, False
        async with AsyncExitStack() as stack:
            for pause_s in backoff(POLL_FIRST_S, POLL_MAX_S / 4):
                try:
                    response = await stack.enter_async_context(send(probe))
                except UpstreamFailed as error:
                    if not self.may_be_starting(server) or probe.hung_up.is_set() or (error.sent and was_cut):
                        raise
                    was_cut = error.sent  # a killed server cuts one probe off; one that dislikes them, all
                else:
                    self._silent_since.pop(server, None)
                    yield response
                    return
                await asyncio.sleep(pause_s)

    def may_be_starting(self, server: str) -> bool:
        """Notes that a server does not answer, and returns whether to wait for it."""
        if server not in self._silent_since:
            self._silent_since[server] = time.monotonic()
            log.info("waiting for the agent at %s, which may be restarting", server)
        return time.monotonic() - self._silent_since[server] < self._first_contact_s

    def remember(self, url: str, group: str, probed_at: float = float("-inf")) -> None:
        """Notes an address's group. Without the time of a probe, it counts only while the address is silent."""
        for key in (url, urlsplit(url).netloc):
            if probed_at >= self._groups.get(key, (probed_at,))[0]:
                self._groups[key] = probed_at, group

    def group_of_server(self, url: str) -> str:
        """Returns the group that was last found at a URL's host and port, or ""."""
        return self._groups.get(urlsplit(url).netloc, (0, ""))[1]


class _ChildHidden(UpstreamFailed):
    """The child's sidecar has the child, but does not show it to the request's credentials."""


class SidecarRequest:
    """One message, subscription or read for a child's sidecar, which is sent again until that has answered it.

    Args:
        sidecars: see ``ChildSidecars``.
        group: that of the sidecar. No other server gets the request a second time.
        send: sends it once.
        run: the parent's. The request is given up when that no longer needs the answer.
        streams: the request asks for a stream of events.
        as_first: the message with the credentials that began its child, if the request has others. A refreshed
            token may show the child only once its agent has it.
    """

    def __init__(
        self, sidecars: ChildSidecars, group: str, send: Send, run: Run, *, streams: bool,
        as_first: Request | None = None,
    ) -> None:  # fmt: skip
        self._as_first = as_first
        self._sidecars, self._group, self._send, self._run = sidecars, group, send, run
        self._streams, self._has_failed, self._is_last_try = streams, False, False
        self._head: asyncio.Future[Response] = asyncio.get_running_loop().create_future()
        self._deadline, self._pauses = float("inf"), backoff(POLL_FIRST_S, POLL_MAX_S)
        self._last_id = -1

    @asynccontextmanager
    async def send(self, request: Request) -> AsyncIterator[Response]:
        """Sends the request (``messages.Send``). If the answer is late, a head and filler bytes precede it."""
        request = with_header(request, "accept-encoding", "identity")
        async with aclosing(self._tries(request)) as pieces, aclosing(Chunks(pieces)) as chunks:
            first = await self._next(chunks)
            if not self._head.done():
                content_type = EVENT_STREAM if self._streams else "application/json"
                self._head.set_result(Response(HTTPStatus.OK, [("content-type", content_type)], pieces))

            async def body(piece: bytes) -> AsyncIterator[bytes]:
                while piece:
                    yield piece
                    piece = await self._next(chunks)

            yield replace(self._head.result(), body=body(first))

    async def await_sidecar(self, request: Request) -> bool:
        """Waits until the request's address answers again. Returns whether it still has the same group."""
        self._deadline = min(self._deadline, time.monotonic() + OUTAGE_S)
        while self._run.is_wanted and time.monotonic() < self._deadline:
            if (group := await self._sidecars.group_at(request, self._send, is_fresh=True)) is not None:
                return group == self._group
            await asyncio.sleep(next(self._pauses))
        return False

    async def _next(self, chunks: Chunks) -> bytes:
        while (piece := await chunks.next(KEEP_ALIVE_S)) is None:
            if self._has_failed and not self._is_last_try:
                return b": waiting\n\n" if self._streams else b" "
        return piece

    async def _tries(self, request: Request) -> AsyncGenerator[bytes]:
        """Yields the answer's body, from as many tries as it takes."""
        was_sent = False
        while True:
            try:
                async with self._send(request) as response:
                    async for piece in self._pieces(response):
                        self._use_head(response)
                        yield piece
                    self._use_head(response)
            except _ChildHidden:
                if self._as_first is None:
                    raise
                request, self._as_first = with_header(self._as_first, "accept-encoding", "identity"), None
                was_sent = True
            except UpstreamFailed as error:
                was_sent, self._has_failed = was_sent or error.sent, True
                await asyncio.sleep(next(self._pauses))
                if self._is_last_try or not await self.await_sidecar(request):
                    if not was_sent:
                        raise
                    raise UpstreamFailed(str(error), sent=True) from None
            else:
                return
            if parent := Parent.of(dict(request.headers)):
                request = with_header(request, PARENT_HEADER, parent._replace(is_resent=True).header())
            elif self._last_id >= 0:  # a subscription
                request = with_header(request, RESUME_HEADER, str(self._last_id))

    def _use_head(self, response: Response) -> None:
        if not self._head.done():
            self._head.set_result(response)

    async def _pieces(self, response: Response) -> AsyncIterator[bytes]:
        """Yields the parts of one try's answer that the agent has not had, and that no later try would repeat."""
        content_type = response.header("content-type")
        is_stream = EVENT_STREAM in content_type
        is_a2a = is_stream or ("json" in content_type and "problem" not in content_type)
        if response.status in UNAVAILABLE and not is_a2a:
            raise UpstreamFailed(f"the child's address has answered with status {response.status}", sent=True)
        may_resend, delivered = response.status != HTTPStatus.TOO_MANY_REQUESTS, self._last_id
        async for piece, text, number in pieces_of(response.body, is_stream=is_stream):
            is_error = len(text) < ERROR_BYTES_MAX and b'"retryable"' in text
            if is_error and may_resend and asks_for_resend(parsed(text)):
                raise UpstreamFailed("the child's sidecar cannot serve the request for now", sent=True)
            if len(text) < ERROR_BYTES_MAX and CHILD_HIDDEN.encode() in text and hides_child(parsed(text)):
                raise _ChildHidden("the child's sidecar does not show the child to these credentials", sent=True)
            if self._head.done() and not self._fits_head(response.status, is_stream=is_stream):
                self._is_last_try = True
                raise UpstreamFailed(f"the child's sidecar has answered with status {response.status}", sent=True)
            if piece and (number is None or number > delivered):
                self._last_id = self._last_id if number is None else number
                self._deadline, self._pauses = float("inf"), backoff(POLL_FIRST_S, POLL_MAX_S)
                self._is_last_try |= not (is_stream and self._streams) and bool(piece.strip())
                yield piece

    def _fits_head(self, status: int, *, is_stream: bool) -> bool:
        head = self._head.result()
        return (status, is_stream) == (head.status, EVENT_STREAM in head.header("content-type"))


class Piece(NamedTuple):
    """A frame of an event stream, or a part of another answer.

    Attributes:
        raw: its bytes.
        text: the JSON text in them, if any.
        number: the event's id, if that is a number.
    """

    raw: bytes
    text: bytes
    number: int | None = None


async def pieces_of(body: AsyncIterator[bytes], *, is_stream: bool) -> AsyncIterator[Piece]:
    """Yields a stream's frames, or another body's parts from ``value_of``. An event that breaks off is dropped."""
    if is_stream:
        async for frame in frames_of(body):
            yield Piece(frame.raw, frame.data, int(frame.id) if frame.id.isdigit() else None)
    else:
        async for text in value_of(body):
            yield Piece(text, text)


async def value_of(body: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
    """Yields the spaces that keep a blocking call alive as they arrive, and then its value, if possible whole."""
    held = bytearray()
    async for chunk in body:
        held += chunk
        if held.isspace() or len(held) > TASK_BYTES_MAX:
            yield bytes(held)
            held.clear()
    yield bytes(held)
