"""One live HTTP call, whose intent is committed: sends it to its target and records the answer.

The answer passes through as it arrives, but the part that completes it waits for the commit. A call whose agent
has died is finished for the re-run.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from functools import partial
from http import HTTPStatus
from urllib.parse import urlsplit

from bridge.calls.content.answers import AnswerReader
from bridge.calls.content.usage import Usage, UsageReader
from bridge.calls.identity.headers import SESSION_HEADER, own_key
from bridge.calls.identity.keys import Call, Effect
from bridge.calls.services.apis import MODELS, Api
from bridge.calls.spend import is_paid_for, job_of, meter_of, usage_reader
from bridge.steps import inputs as on
from bridge.steps.kinds.catalog import rules_of
from bridge.steps.model import Ending, Outcome
from bridge.steps.records import HUNG_UP
from sidecar.base.ports import AgentLink
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.background import spawn, wait_for_event
from sidecar.recorder.proxy.http.capture import Capture
from sidecar.recorder.proxy.messages import (
    EVENT_STREAM,
    Chunks,
    DialerFailed,
    Reply,
    Request,
    Response,
    Send,
    UpstreamFailed,
    with_header,
    without,
)
from sidecar.recorder.proxy.outbound.child_sidecars import RESUME_HEADER
from sidecar.recorder.proxy.outbound.children import ChildCall, Children
from sidecar.recorder.proxy.steps import LiveStep, SessionLost
from sidecar.runtime.agent_state.runs import CALL_WAIT_S, POLL_S

log = logging.getLogger(__name__)

UNMETERED_MAX = 1000
LOOK_AHEAD_S = 0.05
"""How long bytes that may complete an answer wait for its end, so that one commit covers both."""
RESUME_PAUSE_S = 1.0
ERROR_BODY_S = 1.0
"""How long an error's status waits for its body, so that a re-run can be given both."""
USAGE_WAIT_S = 5.0
"""How long a model's whole answer is read on for its usage, which may come after the agent has hung up."""
READ_WAIT_S = 30.0
"""How long a read is finished for a re-run. It may have had an effect after all, but it may be a long poll too."""


@dataclass(frozen=True, slots=True)
class SharedHttpState:
    """The parts that all live calls share.

    Attributes:
        cap: see ``RecordOptions.cap``.
        unmetered: the hosts that ``note_unmetered`` has named.
        resumable: the MCP calls whose streams have closed before their results, by target, session and event id.
        in_session: the open calls in each MCP session, by target and session.
        questions: likewise, the ``question_id`` of each unanswered request on the session's own stream.
    """

    link: AgentLink
    children: Children
    cap: str
    unmetered: set[str] = field(default_factory=set)
    resumable: dict[tuple[str, str, str], Exchange] = field(default_factory=dict)
    in_session: dict[Exchange, tuple[str, str]] = field(default_factory=dict)
    questions: dict[tuple[str, str], set[str]] = field(default_factory=dict)
    background: set[asyncio.Task[None]] = field(default_factory=set)

    def note_unmetered(self, call: Call, why: str) -> None:
        """Names a host once whose calls a cap does not count. Pages that are only fetched would be too many."""
        if self.cap and not call.exemption and (call.effect or call.body) and len(self.unmetered) < UNMETERED_MAX:
            host = urlsplit(call.context.url).netloc
            if host not in self.unmetered:
                self.unmetered.add(host)
                log.warning("%s does not count a call to %s, because %s", self.cap, host, why)


def listening(request: Request) -> Request:
    """Returns the ``GET`` for a stream of an MCP call's session."""
    headers = [each for each in request.headers if not each[0].startswith(("content-", "accept"))]
    return Request(request.target, "GET", request.path, request.url, [*headers, ("accept", EVENT_STREAM)], b"")


class Exchange:
    """Sends one call and records its outcome.

    Args:
        child: the message to another agent that the call is, if it is one.
        is_of_job: the call fetches an answer of which the task has yet to pay the cost.
    """

    def __init__(
        self, shared: SharedHttpState, live: LiveStep, child: ChildCall | None, *, is_of_job: bool
    ) -> None:
        self._shared, self._live, self._child, self._env = shared, live, child, live.step.env
        self._run, self._call, self._pending = live.step.run, live.step.call, live.pending
        self._recording, self._settled, self._now = live.recording, live.settled, self._env.clock.monotonic
        self._capture: Capture | None = None
        self._status = 0
        self._reader: AnswerReader | None = None
        self._counted, self._is_paid = Usage(0, 0), is_paid_for(self._call)
        self._meter = usage_reader(self._call, is_of_job=is_of_job, has_cap=bool(shared.cap))
        self._may_cost = self._is_paid or is_of_job or live.step.identity.is_capped
        self._stored_size = -1
        self._head_sent = self._delivered = self._closed = self._is_resumable = self._is_omitted = False

    async def carry_out(self, request: Request, send: Send, reply: Reply) -> None:
        """Sends the request and passes its answer on.

        Raises:
            SessionLost, UpstreamFailed, ConnectionError: see ``Performer``.
        """
        recording, metering, ended = self._recording, self._run.calls.metering, asyncio.Event()
        if recording.effect:
            name, _ = own_key(dict(request.headers))
            request = replace(with_header(request, name, recording.idempotency_key), effect=True)
        if self._call.session:
            self._shared.in_session[self] = self._call.target, self._call.session
        if self._may_cost:
            metering[recording.call] = request.hung_up, ended
        try:
            await self.relay(request, send, reply)
        finally:
            ended.set()
            if metering.get(recording.call) == (request.hung_up, ended):
                del metering[recording.call]
            if self._is_resumable and not self._settled.is_set():
                self._live.outlasts_request, waiting = True, spawn(self._await_resumption(request, send))
                close = self._run.open_call(asyncio.Event())
                waiting.add_done_callback(lambda _: close())
                waiting.add_done_callback(lambda _: self._shared.in_session.pop(self, None))
                self._shared.background.add(waiting)
                waiting.add_done_callback(self._shared.background.discard)
            else:
                self._shared.in_session.pop(self, None)

    def so_far(self) -> tuple[str, bytes]:
        """Returns the answer's content type, and as much of its decoded content as has arrived."""
        return ("", b"") if self._capture is None else (self._capture.content_type, self._capture.content)

    def note_enclosed(self, question: str) -> str:
        """Notes that the client has answered a request of the server, which may have been for this call.

        Returns:
            The call's session if that request came with its answer, or else "".
        """
        self._pending.tell(on.Enclosed(self._pending.request))
        if self._reader is None or question not in self._reader.questions:
            return ""
        self._reader.questions.remove(question)
        return self._recording.session

    async def relay(self, request: Request, send: Send, reply: Reply) -> None:
        """Sends the request, or the ``GET`` that resumes its MCP stream, and passes the answer on."""
        if self._recording.session != self._call.session:
            request = with_header(request, SESSION_HEADER, self._recording.session)
        try:
            async with asyncio.timeout(None) as limit:
                watcher = spawn(self._watch(request, limit))
                try:
                    async with send(request) as response:
                        await self._pass_on(request, response, reply)
                finally:
                    watcher.cancel()
        except UpstreamFailed as error:
            if not self._park():
                await self._broken(error)
            raise
        except (ConnectionError, TimeoutError):
            self._abandon()
            if not self._settled.is_set() and not self._park():
                start = self._start(Ending.OPEN) if self._head_sent and self._streams else ({}, {})
                self._note(Outcome.UNKNOWN, {"reason": HUNG_UP, **start[0]}, start[1])
            raise ConnectionResetError("the agent has closed the connection") from None

    # --- the answer -------------------------------------------------------------------------------------------

    async def _pass_on(self, request: Request, response: Response, reply: Reply) -> None:
        call, recording, status = self._call, self._recording, response.status
        if recording.session != call.session:
            if status in (HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND) and not self._is_resumable:
                self._note(Outcome.FAILED, {"status": status})
                raise SessionLost
            # The client would adopt this session.
            response = replace(response, headers=without(response.headers, SESSION_HEADER))
        key_in_use = self._pending.request.in_doubt or recording.effect is Effect.IDEMPOTENT
        if (outcome := rules_of(call).outcome(status, key_may_be_in_use=key_in_use)) is not Outcome.ANSWERED:
            if self._is_resumable and self._park():  # the client may try to resume again
                await reply(response)
            else:
                await self._pass_error_on(request, response, reply, outcome)
            return
        resumed = self._reader if self._is_resumable else None
        capture = Capture(call, request, response, self._env.config.record.answer_bytes_max, resumed, self._meter)
        self._capture, self._reader, self._status = capture, capture.reader, status
        if self._may_never_end(request):
            self._live.stop_waiting()
        async with (
            aclosing(Chunks(response.body)) as chunks,
            aclosing(self._pieces(capture, chunks, status)) as rest,
        ):
            first = await anext(rest)  # the agent may act on the status alone
            try:
                await reply(replace(response, body=self._deliver(first, rest, request.hung_up)))
            except ConnectionError:
                request.hung_up.set()
                while not self._closed and await anext(rest, None) is not None:  # until ``_watch`` ends it
                    pass
                raise

    async def _pass_error_on(self, request: Request, response: Response, reply: Reply, outcome: Outcome) -> None:
        """Commits an error with its body, and then gives it to the agent."""
        capture = Capture(self._call, request, response, self._env.config.record.answer_bytes_max, None)
        read, due, cut = list[bytes](), self._now() + ERROR_BODY_S, None

        async def body() -> AsyncIterator[bytes]:
            yield b"".join(read)
            if cut is not None:
                raise cut
            while chunk := await chunks.next(None):
                yield chunk

        async with aclosing(Chunks(response.body)) as chunks:
            try:
                while not capture.is_finished and (chunk := await chunks.next(due - self._now())) is not None:
                    read.append(chunk)
                    capture.feed(chunk) if chunk else capture.finish()
                    await memory.reserve(memory.ANSWER_COPIES * capture.size)
            except UpstreamFailed as error:
                cut = error
            self._capture, self._status = capture, response.status
            public, private = self._start(Ending.RETURNED) if capture.ended else ({}, {})
            await self._fail(outcome, {"status": response.status, **public}, private)
            await reply(replace(response, body=body()))

    def _start(self, ends: Ending) -> tuple[Json, Json]:
        """Returns the members, clear and to encrypt, that make a failure with the answer so far replayable."""
        capture = self._capture
        if self._is_resumable or (capture is not None and capture.omitted):
            return {}, {}
        if self._awaits_agent:  # a re-run's answer to the old question would start an effect that nobody follows
            return {}, {}
        if capture is None:
            return {"ends": ends}, {}
        has_secret = self._live.has_secret(capture.content, capture.content_type)
        public, private = capture.members(is_failure=True, has_secret=has_secret)
        return {"status": self._status, "ends": ends, **public}, private

    async def _broken(self, error: UpstreamFailed) -> None:
        public, private = ({}, {}) if isinstance(error, DialerFailed) else self._start(error.ending)
        await self._fail(*error.as_entry(public), private)

    async def _deliver(
        self, piece: bytes | None, rest: AsyncIterator[bytes], hung_up: asyncio.Event
    ) -> AsyncIterator[bytes]:
        """Yields the pieces, and notes how much of the answer the agent has got."""
        recording = self._recording
        self._head_sent = not hung_up.is_set()
        while piece is not None:
            completes = bool(recording.answer_at) and not (self._delivered or hung_up.is_set())
            yield piece
            if completes:
                self._delivered = True
                self._pending.tell(on.Delivered(self._pending.request))
            piece = await anext(rest, None)
        if self._is_omitted and not self._delivered:
            self._delivered = True
            self._pending.tell(on.Delivered(self._pending.request, is_success=False))

    async def _pieces(self, capture: Capture, chunks: Chunks, status: int) -> AsyncGenerator[bytes]:
        """Yields an answer as it arrives. Bytes that may complete it are held until they are committed.

        They are never held for longer than ``LOOK_AHEAD_S`` and that commit, because the upstream may stay silent.
        """
        reader, held, loop = capture.reader, b"", asyncio.get_running_loop()
        due: float | None = loop.time() + (0 if reader.streams else LOOK_AHEAD_S)
        while not (self._closed or capture.is_finished):
            try:
                chunk = await chunks.next(None if due is None else max(0, due - loop.time()))
            except UpstreamFailed as error:
                if reader.final:
                    await self._record(capture, status)
                elif not self._may_resume:  # now, because the agent may retry as soon as it sees the cut
                    await self._broken(error)
                yield held
                raise
            if chunk:
                capture.feed(chunk)
                await memory.reserve(memory.ANSWER_COPIES * capture.size)
            elif chunk is not None:
                capture.finish()
            held += chunk or b""
            if capture.is_finished:
                break
            may_complete = not reader.streams or reader.final or reader.complete != bool(self._recording.answer_at)
            if may_complete and chunk is not None and (due is None or loop.time() < due):
                due = due or loop.time() + LOOK_AHEAD_S
                continue
            if may_complete and reader.streams:
                await self._record(capture, status)
            # Of a body that is not a stream, the newest chunk may be the last.
            kept = chunk if chunk and not reader.streams else b""
            yield held[: len(held) - len(kept)]
            held, due = kept, loop.time() + LOOK_AHEAD_S if kept else None
        if not self._closed:
            await self._record(capture, status)
        yield held
        while chunk := await chunks.next(None):
            yield chunk

    async def _record(self, capture: Capture, status: int) -> None:
        """Commits the answer as far as it has arrived."""
        reader, recording = capture.reader, self._recording
        if capture.ended and not capture.is_whole and self._park():
            return
        if not (capture.omitted or capture.is_whole):
            # The agent has received a model's error. For any other effect, nothing is known.
            known_status = {"status": status} if self._call.api in MODELS else {}
            public, private = self._start(Ending.RETURNED)
            await self._fail(Outcome.UNKNOWN, {"reason": "incomplete answer", **known_status, **public}, private)
            return
        is_new = capture.size != self._stored_size and not capture.omitted
        has_secret = is_new and await self._live.find_secret(capture.content, capture.content_type)
        files = {} if self._run.files is None else await self._run.files.after_answer(self._call)
        self._closed = capture.is_finished or reader.final
        if capture.size == self._stored_size or (capture.omitted and recording.answer_at):
            return
        self._stored_size, self._is_omitted = capture.size, bool(capture.omitted)
        public, private = (
            ({"omitted": capture.omitted}, {}) if capture.omitted else capture.members(has_secret=has_secret)
        )
        if not recording.answer_at and not capture.omitted:
            self._env.observer.count("calls.recorded")
        await self._commit(self._note(Outcome.ANSWERED, {"status": status, **public, **files}, private))

    async def _fail(self, outcome: Outcome, members: Json, private: Json) -> None:
        """Commits that the call has failed, unless its outcome is final. The agent decides whether to retry."""
        if not self._closed:
            members, private = await self._live.failure(members, private)
            self._closed = True
            await self._commit(self._note(outcome, members, private))

    async def _commit(self, position: int) -> None:
        """See ``LiveStep.commit``. An outcome that cannot be committed is the last."""
        try:
            if not await self._live.commit(position):
                self._closed = True
        except UpstreamFailed:
            self._closed = True
            raise

    def _note(self, outcome: Outcome, members: Json, private: Json | None = None) -> int:
        """See ``LiveStep.append``. The console's summary reads only an entry's start, so the usage comes first."""
        usage = self._usage(outcome, members.get("status", self._status))
        return self._live.append(outcome, usage | members, private)

    def _usage(self, outcome: Outcome, status: int) -> Json:
        """Counts the tokens reported so far, and returns the entry's members for them."""
        before = self._counted
        used = self._counted = self._reported() if self._reader is not None else before
        self._env.observer.count("calls.tokens", used.input - before.input, kind="input")
        self._env.observer.count("calls.tokens", used.output - before.output, kind="output")
        members: Json = {"usage": [*used]} if any(used) else {}
        members |= {"again": [*before]} if self._settled.is_set() else {}
        is_answer, capture = outcome is Outcome.ANSWERED, self._capture
        # An error is free, also as the whole body of a 200. For any other request that has left, we may be billed.
        is_error = status >= HTTPStatus.MULTIPLE_CHOICES or outcome is Outcome.FAILED
        is_error |= not is_answer and bool(
            capture and capture.ended and not self._streams and b'"error"' in capture.content
        )
        if (self._is_paid and not is_error) or (any(used) and (self._is_paid or self._meter is not None)):
            is_cut = not (is_error or is_answer) or (self._streams and self._is_omitted)
            cut = "" if not is_cut else "run" if self._run.halting or not self._run.is_wanted else "call"
            read = self._reader.meter if self._reader is not None else UsageReader()
            members |= meter_of(self._call, read, is_open=is_answer and not self._closed, cut=cut)
        elif not (is_error or self._call.api in MODELS or job_of(self._call)) and (self._closed or not is_answer):
            self._shared.note_unmetered(self._call, "its answer reports no tokens")
        return members

    def _reported(self) -> Usage:
        """Returns the answer's usage, unless the call only reads a result that the run has paid for already."""
        assert self._reader is not None
        name, used, call = self._reader.meter.job, self._reader.usage, self._recording.call
        if not (self._shared.cap and name and any(used)):
            return used
        is_first = self._run.calls.reporters.setdefault((name, *used), call) == call
        return used if is_first or self._is_paid or self._call.effect or self._call.body else Usage(0, 0)

    # --- an agent that hangs up -------------------------------------------------------------------------------

    async def _watch(self, request: Request, limit: asyncio.Timeout) -> None:
        """After a hang-up, ends the call as the agent meant to, unless a re-run may need its answer."""
        await request.hung_up.wait()
        child, deadline = self._child, self._now() + (READ_WAIT_S if self._is_read(request) else CALL_WAIT_S)
        if self._recording.answer_at:
            await asyncio.sleep(LOOK_AHEAD_S)  # a client may close as soon as its last bytes are written
        self._abandon()
        usage_due = self._now() + USAGE_WAIT_S
        while self._awaits_usage and self._now() < usage_due:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        while child is not None and child.lacks_id and self._now() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        if not (self._may_never_end(request) or self._closed) and (
            child is None or await child.is_worth_finishing()
        ):
            await self._live.wait_while_needed(self._shared.link, deadline, partial(self._is_needed, request))
        limit.reschedule(0)

    def _is_needed(self, request: Request, has_died: bool) -> bool:
        # An effect happens anyway, so its answer is worth having. A stream that the agent closed may not.
        is_wanted = has_died or bool(self._recording.effect and not self._streams)
        return is_wanted and not (self._may_never_end(request) or self._awaits_agent)

    @property
    def _streams(self) -> bool:
        return self._reader is not None and self._reader.streams

    @property
    def _awaits_agent(self) -> bool:
        """Whether an MCP server cannot go on before the agent has answered its question."""
        on_own_stream = self._shared.questions.get((self._call.target, self._recording.session))
        return bool(on_own_stream or (self._reader is not None and self._reader.questions))

    @property
    def _awaits_usage(self) -> bool:
        # An unknown provider's stream is whole only at its end, which a client that has the usage may not await.
        has_usage = bool(self._shared.cap) and self._meter is not None and any(self._meter.usage)
        return (has_usage or (self._is_paid and bool(self._recording.answer_at))) and not self._closed

    def _is_read(self, request: Request) -> bool:
        return request.method in ("GET", "HEAD") and not (self._is_resumable or self._call.effect)

    def _may_never_end(self, request: Request) -> bool:
        """Whether the call is a read that may stream for ever, and so is not finished for a re-run."""
        return (self._is_read(request) and self._streams) or self._call.is_subscription

    def _abandon(self) -> None:
        self._pending.tell(on.HungUp(self._pending.request, self._head_sent, self._streams))

    # --- MCP streams that are resumed -------------------------------------------------------------------------

    @property
    def _may_resume(self) -> bool:
        has_position = self._reader is not None and bool(self._reader.last_event_id)
        return self._call.api is Api.MCP_CALL and has_position and not self._closed

    def _park(self) -> bool:
        """Lets a ``GET`` with ``Last-Event-ID`` continue an MCP call. Returns whether its stream allows that."""
        reader = self._reader
        if reader is None or not self._may_resume:
            return False
        reader.resume()
        self._is_resumable = True
        self._shared.resumable[self._call.target, self._call.session, reader.last_event_id] = self
        return True

    async def _await_resumption(self, request: Request, send: Send) -> None:
        """Waits for the agent to resume the call's stream, and does that itself if the agent's run is given up."""
        resumable, deadline = self._shared.resumable, float("inf")
        resuming = listening(request)
        try:
            while self._run.is_wanted and not self._settled.is_set() and self._now() < deadline:
                parked = [key for key, each in resumable.items() if each is self] if self._run.halting else []
                if parked and self._awaits_agent:
                    self._note(Outcome.UNKNOWN, {"reason": "no answer"})
                elif parked:
                    deadline = min(deadline, self._now() + CALL_WAIT_S)
                    await self._resume(with_header(resuming, RESUME_HEADER, parked[-1][2]), send)
                await wait_for_event(self._settled, RESUME_PAUSE_S if parked else POLL_S)
        finally:
            self._live.stop_waiting()
            for key in [key for key, each in resumable.items() if each is self]:
                del resumable[key]

    async def _resume(self, request: Request, send: Send) -> None:
        async def discard(response: Response) -> None:
            if response.status != HTTPStatus.OK:
                raise UpstreamFailed("the stream cannot be resumed", sent=True)
            async for _ in response.body:
                if self._closed:
                    return

        request.hung_up.set()
        try:
            await self.relay(request, send, discard)
        except (UpstreamFailed, ConnectionError):
            if not self._settled.is_set():
                self._note(Outcome.UNKNOWN, {"reason": "no answer"})
