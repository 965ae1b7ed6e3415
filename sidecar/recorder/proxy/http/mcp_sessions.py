"""Follows the agent's MCP sessions: their ends, and over HTTP the requests that servers make of their clients.

A server may send such a request, as for sampling, on the session's own ``GET`` stream and not on the call's.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from typing import Any

from bridge.calls.content.answers import note_questions, question_id
from bridge.calls.content.streams import Lines
from bridge.calls.identity.headers import SESSION_HEADER
from bridge.calls.identity.keys import Call
from bridge.calls.stored.ledger import CallPhase
from bridge.jsontext import object_at, write
from bridge.step_kinds import StepKind
from bridge.steps.kinds import mcp
from sidecar.base.errors import StoreError
from sidecar.base.ports import Probe
from sidecar.base.util.background import cancel_and_wait, finishes_before, spawn, wait_for_event
from sidecar.base.util.caches import BoundedDict
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.http.exchange import SharedHttpState, listening
from sidecar.recorder.proxy.http.performers import HttpPerformer, http_of
from sidecar.recorder.proxy.messages import (
    EVENT_STREAM,
    Chunks,
    Request,
    Response,
    Send,
    UpstreamFailed,
    forward,
    frames_of,
    single_chunk,
    with_header,
)
from sidecar.recorder.proxy.steps import StepRequest
from sidecar.recorder.recording.driver import StepDriver, StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.agent_state.mcp_sessions import SessionReader, SessionStore
from sidecar.runtime.agent_state.runs import POLL_S

log = logging.getLogger(__name__)

CLIENTS_MAX = 10_000
CLOSING_S = 5.0
"""A client that is closed this soon after its only task's end was that task's own."""
LISTEN_S = 1.0
"""How long a call waits for the stream of the session that it continues."""


@dataclass(eq=False)
class _OldStream:
    """The ``GET`` stream of a continued session, while that has ``calls``."""

    questions: asyncio.Queue[bytes] = field(default_factory=asyncio.Queue)
    is_settled: asyncio.Event = field(default_factory=asyncio.Event)
    reading: asyncio.Task[None] | None = None
    calls: int = 0


class McpSessions:
    """The MCP sessions of one proxy. ``link`` shows whether their client, the agent, is alive."""

    def __init__(
        self, shared: SharedHttpState, store: SessionStore, attribution: Attribution, steps: StepDrivers
    ) -> None:
        self._shared, self._attribution, self._steps = shared, attribution, steps
        self.link, self._reader = shared.link, SessionReader(store)
        # By target and client, the task and the token of its only user. Both are "" if it outlasts tasks.
        self._users = BoundedDict[tuple[str, str], tuple[str, str]](CLIENTS_MAX)
        self._streams: dict[tuple[str, str], _OldStream] = {}

    async def before_step(self, journal: CallJournal, driver: StepDriver, asked: StepRequest) -> None:
        """Loads the sessions of a run's conversation, and lets a call continue one of them.

        Raises:
            CallRefused, StoreError: the journals cannot be read.
        """
        run, call, history = journal.run, asked.call, driver.history
        if not call.session or run.journal is None:
            return
        task, _ = self._users.get(key := (call.target, call.session), (run.task, ""))
        self._users[key] = (task, run.token) if task == run.task else ("", "")
        (history.own_clients.add if task == run.task else history.own_clients.discard)(key)
        async with run.loading:
            if history.conversation is None and run.conversation.sessions is not None:
                begins_at = history.begins_at(from_turn=driver.facts.from_turn)
                history.conversation = await self._reader.read(
                    await run.conversation.sessions(), journal.opened, run.task, run.number,
                    lambda position: position < begins_at or position in history.dropped,
                )  # fmt: skip
        if call.kind is StepKind.MCP and not call.is_optional:
            http_of(asked).in_session = lambda send: partial(self._send, call, send)

    async def forward(self, asked: StepRequest) -> None:
        """Passes on a request that belongs to a session and is no step."""
        call, http = asked.call, http_of(asked)
        request, key = http.request, (call.target, call.session)
        if request.method == "GET" and call.session:
            await self._listen(key, http)
        elif request.method == "DELETE" and self.note_closed(*key):
            await http.reply(Response(HTTPStatus.OK, [("content-length", "0")], single_chunk(b"")))
        else:
            self.note_opened(*key)
            # An answer to the server's question or a cancellation belongs with the run's tool calls.
            asker = self._note_answer(*key, object_at(call.body)["id"]) if mcp.answers_server(call.body) else ""
            old = asker or self._attribution.old_session(asked.token, *key)
            if old and request.method == "POST":
                request = with_header(request, SESSION_HEADER, old)
            await forward(request, http.send, http.reply)

    def note_opened(self, target: str, client: str) -> None:
        """Notes a client's handshake. One that comes while no task is running outlasts tasks."""
        if not self._attribution.runs_of("") and (target, client) not in self._users:
            self._users[target, client] = "", ""

    def _note_answer(self, target: str, client: str, number: object) -> str:
        """Notes a client's answer to a server's request. Returns the session that has asked, if that is known."""
        own = self._shared.questions.get((target, client), set())
        exchanges = [each for each, place in self._shared.in_session.items() if place == (target, client)]
        askers = {each.note_enclosed(repr(number)) for each in exchanges} | {client * (repr(number) in own)}
        own.discard(repr(number))
        askers.discard("")
        return askers.pop() if len(askers) == 1 else ""

    def note_closed(self, target: str, client: str) -> bool:
        """Notes that the agent closes a client. Returns whether its session must be kept for the next process.

        An agent that shuts down closes its clients too, and their conversations still need those sessions.
        """
        if (user := self._users.pop((target, client), None)) is None:
            return False
        token, is_stopping = user[1], bool(self._steps.agent_side.stop_began_at)
        runs = [each for each in self._attribution.runs_of(token) if each.token == token and not each.halting]
        for run in runs:
            with suppress(CallRefused):
                entry = {"phase": CallPhase.CLOSED, "call": 0, "target": target, "session": client}
                self._steps.journal(run).append(entry)
                return False
        if not runs and time.monotonic() - self._attribution.finished_at(token) > CLOSING_S:
            return is_stopping
        if not is_stopping:
            self._shared.background.add(storing := spawn(self._store_closed(target, client)))
            storing.add_done_callback(self._shared.background.discard)
        return False

    async def _store_closed(self, target: str, client: str) -> None:
        with suppress(StoreError):
            if await self.link.probe() is not Probe.REFUSED:
                await self._reader.note_closed(target, client)
                log.debug("the agent has closed an MCP session at %s after its task", target)

    # --- a server's requests ----------------------------------------------------------------------------------

    async def _listen(self, key: tuple[str, str], http: HttpPerformer) -> None:
        """Passes a session's stream on, and notes its questions. It outlasts the agent while calls are open."""
        lines, asked = Lines(), set[str]()

        async def body(chunks: Chunks) -> AsyncIterator[bytes]:
            while chunk := await chunks.next(None):
                note_questions(asked, lines.feed(chunk))
                yield chunk

        async def relay() -> None:
            async with http.send(http.request) as response, aclosing(Chunks(response.body)) as chunks:
                if response.status == HTTPStatus.OK:
                    self._shared.questions[key] = asked
                rest = body(chunks)
                try:
                    await http.reply(replace(response, body=rest))
                except ConnectionError:
                    http.request.hung_up.set()
                    async for _ in rest:
                        pass
                    raise

        async def is_needless() -> None:
            await http.request.hung_up.wait()
            while key in self._shared.in_session.values():  # noqa: ASYNC110
                await asyncio.sleep(POLL_S)

        try:
            if not await finishes_before(relay(), is_needless()):
                raise ConnectionResetError("the agent has closed the connection")
        finally:
            if self._shared.questions.get(key) is asked:
                del self._shared.questions[key]

    @asynccontextmanager
    async def _send(self, call: Call, send: Send, request: Request) -> AsyncIterator[Response]:
        """Sends a call. The agent does not listen to a continued session, so its questions join the answer."""
        key = call.target, dict(request.headers)[SESSION_HEADER]
        async with AsyncExitStack() as stack:
            if key[1] == call.session:
                yield await stack.enter_async_context(send(request))
                return
            stream = await stack.enter_async_context(self._old_stream(key, send, request))
            head = asyncio.ensure_future(stack.enter_async_context(send(request)))
            question = asyncio.ensure_future(stream.questions.get())
            try:
                await asyncio.wait([head, question], return_when=asyncio.FIRST_COMPLETED)
                if not question.done() and not _is_plain_stream(head.result()):
                    yield head.result()
                    return
                async with aclosing(_merged(head, question, stream.questions)) as body:
                    yield Response(HTTPStatus.OK, [("content-type", EVENT_STREAM)], body)
            finally:
                await cancel_and_wait(head, question)

    @asynccontextmanager
    async def _old_stream(self, key: tuple[str, str], send: Send, request: Request) -> AsyncIterator[_OldStream]:
        stream = self._streams.setdefault(key, _OldStream())
        stream.reading = stream.reading or spawn(_read(stream, send, listening(request)))
        stream.calls += 1
        try:
            await wait_for_event(stream.is_settled, LISTEN_S)
            yield stream
        finally:
            stream.calls -= 1
            if not stream.calls:
                del self._streams[key]
                await cancel_and_wait(stream.reading)


async def _read(stream: _OldStream, send: Send, request: Request) -> None:
    """Queues a stream's questions. A server allows one such stream, and may not have seen the last one end yet."""
    with suppress(UpstreamFailed):
        while not stream.is_settled.is_set():
            async with send(request) as response:
                if response.status == HTTPStatus.CONFLICT:
                    await asyncio.sleep(POLL_S)
                    continue
                stream.is_settled.set()
                lines = Lines()
                async for chunk in response.body:
                    for event in filter(question_id, lines.feed(chunk)):
                        stream.questions.put_nowait(b"data: " + write(event) + b"\n\n")
    stream.is_settled.set()


def _is_plain_stream(response: Response) -> bool:
    is_stream = response.status == HTTPStatus.OK and response.header("content-type").startswith(EVENT_STREAM)
    return is_stream and not response.header("content-encoding")


async def _events(head: asyncio.Future[Response]) -> AsyncIterator[bytes]:
    """Yields an answer as whole server-sent events."""
    response = await head
    if _is_plain_stream(response):
        async for frame in frames_of(response.body):
            yield frame.raw
        return
    body = b"".join([chunk async for chunk in response.body])
    if response.status != HTTPStatus.OK or response.header("content-encoding"):
        raise UpstreamFailed("the MCP server has asked a question, and then given no usable answer", sent=True)
    yield b"data: " + b" ".join(body.splitlines()) + b"\n\n"


async def _merged(
    head: asyncio.Future[Response], question: asyncio.Future[bytes], questions: asyncio.Queue[bytes]
) -> AsyncGenerator[bytes]:
    async with aclosing(Chunks(_events(head))) as events:
        event: asyncio.Future[Any] = asyncio.ensure_future(events.next(None))
        try:
            while True:
                await asyncio.wait({event, question}, return_when=asyncio.FIRST_COMPLETED)
                if question.done():
                    yield question.result()
                    question = asyncio.ensure_future(questions.get())
                elif event.result():
                    yield event.result()
                    event = asyncio.ensure_future(events.next(None))
                else:
                    return
        finally:
            await cancel_and_wait(event, question)
