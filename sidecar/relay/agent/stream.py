"""A streaming request to the agent, and the base class that it shares with polled runs.

Each request runs in its own asyncio task, which ``close`` can always cancel. No connection leaks, whether the
request is still connecting, is streaming, or was never read.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncGenerator, AsyncIterator, Coroutine
from contextlib import aclosing
from dataclasses import replace
from functools import partial
from typing import Any, TypeVar

import aiohttp

from bridge.a2a.protocol import extension
from bridge.a2a.protocol.dialect import INPUT_REQUIRED, final_of, state_of
from sidecar.base.config.options import is_loopback
from sidecar.base.exchange import ResponseTap
from sidecar.base.ports import EndKind, RunEnd
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.resources.limits import SizeLimits
from sidecar.base.resources.pacing import ReadPacer, take_turn
from sidecar.relay.agent.binding import RunEndCallback
from sidecar.relay.agent.client import failure_of
from sidecar.relay.agent.dialects import WireFormat, run_decoder
from sidecar.relay.agent.pool import PooledResponse
from sidecar.relay.agent.responses import FAULTS, excerpt, run_end_for_error
from sidecar.relay.agent.sse import BodyParser, Piece

T = TypeVar("T")

FEW_EVENTS_BYTES = 2 << 10
"""The size of about eight events with one token each. More are a batch that is worth its read."""
_URGENT = re.compile(rb'"(?:status|message|error)"|' + re.escape(extension.URI.encode()))
"""Finds an event that is more than a piece of an artifact, in any dialect. A checkpoint that is journalled late
would seem to cover the calls that the agent has made after it."""


class Closed(Exception):
    """The sidecar closed the run while it was waiting. Never raised outside this package."""


class Run:
    """Base of streamed and polled runs: one pending operation that ``close`` can cancel, and the run's end.

    Args:
        first: the request; it is sent at once, not at the first read.
        on_end: called once with the run's end, unless the sidecar closed the run.
    """

    def __init__(self, first: Coroutine[Any, Any, Any], on_end: RunEndCallback) -> None:
        self.end: RunEnd | None = None
        self._on_end = on_end
        self._pending: asyncio.Task[Any] = asyncio.ensure_future(first)
        self._pending.add_done_callback(self._discard_response)
        self._closed = False
        self._ended = RunEnd(EndKind.CLOSED)

    async def batches(self) -> AsyncIterator[list[Json]]:
        """Yields StreamResponse objects in order of arrival, one batch per read.

        ``end`` is set afterwards. Nothing that the agent does causes an exception. Iterate only once.
        """
        end = RunEnd(EndKind.CLOSED)
        try:
            async with aclosing(self._receive()) as received:
                async for batch in received:
                    yield batch
                    if self._closed:
                        return
            end = self._ended
        except Closed:
            pass
        finally:
            if self.end is None:
                self.end = end
                if end.kind is not EndKind.CLOSED:
                    self._on_end(end)
            self._abandon()

    async def close(self) -> None:
        """Ends the request and releases its connection. May be called at any time and repeatedly."""
        self._abandon()
        if not self._pending.done():
            await asyncio.wait({self._pending})

    def _receive(self) -> AsyncGenerator[list[Json]]:
        """Yields batches until the agent's answer ends, and then sets ``_ended``. Raises ``Closed``."""
        raise NotImplementedError

    async def _wait(self, pending: asyncio.Task[T]) -> T:
        """Awaits an operation that ``close`` may cancel. Raises ``Closed`` if it did."""
        await asyncio.wait({pending})
        if self._closed or pending.cancelled():
            raise Closed
        return pending.result()

    async def _next(self, work: Coroutine[Any, Any, T]) -> T:
        if self._closed:
            work.close()
            raise Closed
        pending = self._pending = asyncio.ensure_future(work)
        pending.add_done_callback(self._discard_response)
        return await self._wait(pending)

    def _abandon(self) -> None:
        self._closed = True
        if self.end is None:
            self.end = RunEnd(EndKind.CLOSED)
        self._pending.cancel()
        self._discard_response(self._pending)

    def _discard_response(self, pending: asyncio.Task[Any]) -> None:
        """Closes a response that arrives after the run was closed, and retrieves any exception."""
        if pending.done() and not pending.cancelled() and pending.exception() is None and self._closed:
            result = pending.result()
            if isinstance(result, aiohttp.ClientResponse):
                result.close()


class StreamRun(Run):
    """A request answered with a stream of events.

    Args:
        opening: sends the request and returns when the response headers arrive.
        wire_format: decodes the answer.
        pacer: batches its reads with those of other streams.
        tap: gets the answer's bytes, if a client waits for them.
    """

    def __init__(
        self,
        opening: Coroutine[Any, Any, aiohttp.ClientResponse],
        wire_format: WireFormat,
        sizes: SizeLimits,
        on_end: RunEndCallback,
        pacer: ReadPacer,
        tap: ResponseTap | None = None,
    ) -> None:
        super().__init__(opening, on_end)
        self._wire_format, self._tap = wire_format, tap
        self._sizes, self._pacer = sizes, pacer
        self._first_frame = ""

    async def _receive(self) -> AsyncGenerator[list[Json]]:
        try:
            response: PooledResponse = await self._wait(self._pending)
        except FAULTS as fault:
            self._ended = run_end_for_error(fault)
            return
        if not 200 <= response.status < 300:
            self._ended = await failure_of(response, self._wire_format.refusal, self._tap)
            return
        got_event = False
        async with aclosing(self._stream(response.content)) as streamed:
            async for batch in streamed:
                got_event = True
                response.ends_in_question = _is_question(batch[-1])
                yield batch
        if self._ended.kind is EndKind.CLEAN:
            is_alive, is_local = partial(_peer_is_alive, response), is_loopback(response.url.host or "")
            self._ended = replace(
                self._ended, server_is_alive=is_alive if is_local else bool, proxied="Via" in response.headers,
                peer_is_alive=is_alive,
            )  # fmt: skip
        if got_event or self._ended.kind not in (EndKind.CLEAN, EndKind.BROKEN):
            return
        if self._first_frame:
            self._ended = RunEnd(
                EndKind.MALFORMED, f"the agent's first frame is not a StreamResponse: {self._first_frame}"
            )
        else:
            self._ended = replace(
                self._ended, detail=self._ended.detail or "the agent's stream had no event", empty=True
            )

    async def _stream(self, content: aiohttp.StreamReader) -> AsyncGenerator[list[Json]]:
        # The first bytes decide how the body is framed: agents get the content type wrong in both directions.
        parser, reservation = BodyParser(self._sizes), memory.current()
        content.on_eof(partial(self._pacer.wake, id(self)))
        while True:
            broken: RunEnd | None = None
            try:
                chunk = await _read_in_turn(content)
            except FAULTS as fault:
                if self._closed:
                    raise Closed from None
                broken, chunk = run_end_for_error(fault), _unread_bytes(content)
            pieces, is_cut_off = parser.feed(chunk), False
            if not chunk and broken is None:
                pieces, is_cut_off = parser.finish(), True
            cost = parser.buffered + sum([memory.json_cost(text, memory.REQUEST_COPIES) for text, _ in pieces])
            await reservation.grow(cost)  # meanwhile the stream is not read, so the agent gets back-pressure
            events, refusal = await self._decode(pieces, is_sse=bool(parser.is_sse), is_cut_off=is_cut_off)
            del pieces  # they may be large, and so may the events
            if events:
                yield events
            del events
            if cost > max(parser.buffered, memory.FREE_BYTES):
                reservation.release()
            if self._closed:
                raise Closed
            if refusal is not None:
                self._ended = refusal
                return
            if excess := parser.excess:
                self._ended = RunEnd(EndKind.TOO_LARGE, excess)
                return
            if broken is not None or not chunk:
                self._ended = broken or RunEnd(EndKind.CLEAN)
                return
            await self._await_interval(content, parser, len(chunk))

    async def _decode(
        self, pieces: list[Piece], *, is_sse: bool, is_cut_off: bool
    ) -> tuple[list[Json], RunEnd | None]:
        """Returns the frames' events, and the error that ends them, if any. The tap gets each frame."""
        events, refusal, tap = list[Json](), None, self._tap
        if tap is not None and is_sse:
            tap.on_sse()
        for text, frame in pieces:
            found = list[Json]()
            if text and refusal is None:
                self._first_frame = self._first_frame or excerpt(text)
                found, refusal = await run_decoder(self._wire_format.events, text, len(text))
            is_unparsed = refusal is not None and refusal.error is None and not is_cut_off
            if is_unparsed and tap is not None and tap.is_open:
                refusal, tap.has_unparsed = None, True  # the client may be able to read it
            events += found
            if tap is not None:
                tap.on_frame(frame, found, is_error=refusal is not None)
        if tap is not None and (refusal is not None or is_cut_off):
            tap.on_end()
        return events, refusal

    async def _await_interval(self, content: aiohttp.StreamReader, parser: BodyParser, size: int) -> None:
        if not (content.is_eof() or memory.current().urgent):  # a timeout would take the wait for silence
            await self._pacer.after_read(id(self), size, partial(_can_wait, content, parser))


def _can_wait(content: aiohttp.StreamReader, parser: BodyParser) -> bool:
    """Returns whether a stream is intact, and its unread events are only a few pieces of artifacts.

    This uses a private attribute of aiohttp.
    """
    if content.exception() is not None or parser.buffered:  # the parser has the start of an unknown event
        return False
    unread = b"".join(content._buffer)  # noqa: SLF001
    return len(unread) < FEW_EVENTS_BYTES and _URGENT.search(unread) is None


def _is_question(event: Json) -> bool:
    return state_of(event) == INPUT_REQUIRED and final_of(event) is not False


async def _read_in_turn(content: aiohttp.StreamReader) -> bytes:
    chunk = await content.readany()
    if not memory.current().urgent:  # a timeout would take the wait for silence
        await take_turn()
    return chunk


def _peer_is_alive(response: aiohttp.ClientResponse) -> bool:
    """Returns whether the connection of a finished response is still open, and so the process at its other end.

    A declared proxy does not count. This uses a private attribute of aiohttp.
    """
    protocol = response._protocol  # noqa: SLF001
    return "Via" not in response.headers and protocol is not None and protocol.is_connected()


def _unread_bytes(content: aiohttp.StreamReader) -> bytes:
    """Returns the unread bytes that arrived before a stream broke.

    aiohttp withholds them once the connection is gone, so a slow reader would lose events that the agent did send,
    including checkpoints. This uses a private attribute of aiohttp.
    """
    content._exception = None  # noqa: SLF001
    try:
        return content.read_nowait()
    except FAULTS:
        return b""
