"""The HTTP messages that pass between the proxy's server, its recorder and its upstream client."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field, replace

from bridge import sse
from bridge.calls.identity.attribution import RUN_HEADER, token_in
from bridge.steps.model import Ending, Outcome
from sidecar.base.records import Json
from sidecar.base.system.sockets import NO_ENDS, Ends
from sidecar.base.util.background import cancel_and_wait, finishes_before
from sidecar.runtime.agent_state.runs import Run

Headers = Sequence[tuple[str, str]]
"""End-to-end headers in the sender's order, with lower-case names. Each character is one byte (Latin-1)."""

OWN_HEADERS = ("dhp-run", "dhp-fresh")
"""The request headers that are meant for the recorder. They never reach an upstream."""
OMITTED_HEADER = "dhp-omitted"
"""On an answer that the sidecar has made or marked: the reason why it cannot be stored."""
TOO_LARGE = "it is larger than record.answer_bytes_max"
EVENT_STREAM = "text/event-stream"
FUNCTION_TOKEN = re.compile(r"f[nr][0-9a-f]{32}")
"""The token of a running function or a foreign request. It replaces the run's, or the user in the proxy's URL."""


@dataclass(frozen=True, slots=True)
class Request:
    """One call of the agent, read in full.

    Attributes:
        target: the route's name, or the host of a proxied request (lower case, with its port unless the default).
        method: in upper case.
        path: the path and query as the agent sent them, without the route's ``/NAME``.
        url: the absolute address of the call at the upstream. It may hold credentials and is never stored.
        headers: without ``host``, ``expect`` and the framing, which ``Send`` restores.
        body: as the agent sent it, in its ``content-encoding``. An upload that is too large for memory is
            represented by its digest.
        hung_up: set when the agent closes the connection.
        effect: the call gets a new connection. If an idle one turned out to be dead, its outcome would be unknown.
        parent: the step of the command that makes the call, or 0.
        ends: the connection over which it has come.
        on_model_call: is given the possible runs and the parsed body if it is one, before it is matched.
        is_orphaned: for a call without a sure sign of its run, returns whether its caller's agent has died.
    """

    target: str
    method: str
    path: str
    url: str
    headers: Headers
    body: bytes
    hung_up: asyncio.Event = field(default_factory=asyncio.Event)
    effect: bool = False
    parent: int = 0
    ends: Ends = NO_ENDS
    on_model_call: Callable[[Sequence[Run], object], Awaitable[None]] | None = None
    is_orphaned: Callable[[], Awaitable[bool]] | None = None


@dataclass(frozen=True, slots=True)
class Response:
    """An answer whose body may still be arriving.

    Attributes:
        headers: with ``content-length`` and ``content-encoding``, if the upstream sent them. Given a length, the
            agent has the whole answer with the body's last byte, and a body of another length is cut off.
        body: as the upstream sent it. It raises ``UpstreamFailed`` if the answer is cut off.
    """

    status: int
    headers: Headers
    body: AsyncIterator[bytes]

    def header(self, name: str) -> str:
        """Returns the last value of a header, or ""."""
        return dict(self.headers).get(name, "")


class Chunks:
    """Reads a body with time limits that, unlike a cancellation, do not end it."""

    def __init__(self, body: AsyncIterator[bytes]) -> None:
        self._body = body
        self._pending: asyncio.Future[bytes] | None = None

    async def next(self, wait_s: float | None) -> bytes | None:
        """Returns the next chunk, b"" at the end, or None if nothing arrives in time.

        Raises:
            UpstreamFailed: the body is cut off.
        """
        if self._pending is None and wait_s is None:
            return await self._read()
        pending = self._pending = self._pending or asyncio.ensure_future(self._read())
        await asyncio.wait([pending], timeout=wait_s)
        if not pending.done():
            return None
        self._pending = None
        return pending.result()

    async def aclose(self) -> None:
        """Ends a read that is still waiting."""
        await cancel_and_wait(self._pending)

    async def _read(self) -> bytes:
        async for chunk in self._body:
            if chunk:
                return chunk
        return b""


class UpstreamFailed(Exception):
    """The upstream gave no answer, or cut it off.

    Attributes:
        sent: False only if the request cannot have reached the upstream, because no connection was made.
        was_reset: the upstream has ended the connection with a TCP reset.
        timed_out: the client's time for connecting has run out.
    """

    def __init__(self, message: str, *, sent: bool, was_reset: bool = False, timed_out: bool = False) -> None:
        super().__init__(message)
        self.sent, self.was_reset, self.timed_out = sent, was_reset, timed_out

    @classmethod
    def of_entry(cls, stored: Json) -> UpstreamFailed:
        """Returns the error that a ``failed`` entry has recorded."""
        text, sent = str(stored.get("detail", stored["reason"])), stored["ends"] != Ending.REFUSED
        return cls(text, sent=sent, was_reset="reset" in stored, timed_out="timed_out" in stored)

    @property
    def ending(self) -> Ending:
        """How the failure reaches the agent."""
        return Ending.CUT if self.sent else Ending.REFUSED

    def as_entry(self, replayable: Json) -> tuple[Outcome, Json]:
        """Returns the outcome and the members of its entry, among them those that let a re-run be given it."""
        outcome, reason = (Outcome.UNKNOWN, "no answer") if self.sent else (Outcome.FAILED, "not sent")
        members = {"reason": reason, **replayable, "detail": str(self)}
        return outcome, members | ({"reset": True} if self.was_reset else {})


class DialerFailed(UpstreamFailed):
    """An error of the sidecar has prevented a connection. A re-run is never given this failure."""

    def __init__(self, message: str) -> None:
        super().__init__(message, sent=False)


Send = Callable[[Request], AbstractAsyncContextManager[Response]]
"""Sends a request to its upstream once, without retries or redirects. It has no time limit once connected.

Leaving the context, or cancelling the task, ends the exchange and closes an unfinished answer's connection.
"""

Reply = Callable[[Response], Awaitable[None]]
"""Writes a response to the agent, chunk by chunk, and returns at its end.

If the body raises, it aborts the connection, so that the agent sees a cut answer, and lets the error through.
If the agent has hung up, it raises ``ConnectionError``.
"""


def take_tokens(headers: dict[str, str]) -> tuple[str, str]:
    """Returns the run's token in some headers, and the ``FUNCTION_TOKEN`` in its place, which is removed."""
    if FUNCTION_TOKEN.fullmatch(token := token_in(headers)[0]):
        del headers[RUN_HEADER]
        return "", token
    return token, ""


def without(headers: Headers, *names: str) -> list[tuple[str, str]]:
    """Returns the headers that have none of these names."""
    return [each for each in headers if each[0] not in names]


def with_header(request: Request, name: str, value: str) -> Request:
    """Returns a request with one header set, in its old place if it had one."""
    headers = [(each, value if each == name else old) for each, old in request.headers]
    return replace(request, headers=headers if (name, value) in headers else [*headers, (name, value)])


async def single_chunk(content: bytes) -> AsyncIterator[bytes]:
    """Yields a body that is already whole."""
    yield content


async def forward(request: Request, send: Send, reply: Reply) -> None:
    """Passes a call on unrecorded and without ``OWN_HEADERS``, and ends it when the agent hangs up.

    Raises:
        UpstreamFailed: the server passes the failure on to the agent.
        ConnectionError: the agent has hung up.
    """

    async def relay() -> None:
        async with send(replace(request, headers=without(request.headers, *OWN_HEADERS))) as response:
            await reply(response)

    if not await finishes_before(relay(), request.hung_up.wait()):
        raise ConnectionResetError("the agent has closed the connection")


async def frames_of(body: AsyncIterator[bytes]) -> AsyncIterator[sse.Frame]:
    """Yields the frames of an event stream. The last frame holds any leftover bytes, and may be empty."""
    splitter = sse.Splitter()
    async for chunk in body:
        for frame in splitter.feed(chunk):
            yield frame
    for frame in splitter.finish() or [sse.Frame([])]:
        yield frame
