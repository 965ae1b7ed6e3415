"""One live call: journals its intent, sends it to its target and records the answer.

A call leaves only after its intent is committed under the owner's fence. Its answer passes through as it arrives,
but the part that completes it waits for the commit. A call whose agent has died is finished for the re-run.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import aclosing
from dataclasses import dataclass, field, replace
from http import HTTPStatus

from bridge.calls.answers import AnswerReader, Usage
from bridge.calls.apis import MODELS, Api
from bridge.calls.headers import SESSION_HEADER, own_key
from bridge.calls.keys import Call, Effect
from bridge.calls.ledger import CallPhase
from bridge.calls.playback import Delivery, Outcome, Playback, Recording, outcome_of
from bridge.calls.spend import meter_of
from sidecar.ports import AgentLink, Observer, Probe
from sidecar.proxy.capture import EVENT_STREAM, Capture, Chunks
from sidecar.proxy.child_sidecars import RESUME_HEADER
from sidecar.proxy.children import ChildCall, Children
from sidecar.proxy.messages import Reply, Request, Response, Send, UpstreamFailed, with_header, without
from sidecar.recording.journal import CallJournal, CallRefused, fenced
from sidecar.records import Json
from sidecar.resources import memory
from sidecar.runtime.runs import CALL_WAIT_S, POLL_S
from sidecar.util.background import spawn, wait_for_event

LOOK_AHEAD_S = 0.05
"""How long bytes that may complete an answer wait for its end, so that one commit covers both."""
DEATH_NOTICED_S = 0.25
"""After a hang-up, the time for an agent's other connections to close as well if it has died."""
RESUME_PAUSE_S = 1.0


class SessionLost(Exception):
    """The MCP server no longer knows the earlier run's session. The call did not happen."""


@dataclass(frozen=True, slots=True)
class Exchanges:
    """The parts that all live calls share.

    Attributes:
        resumable: the MCP calls whose streams have closed before their results, by target, session and event id.
    """

    link: AgentLink
    observer: Observer
    answer_bytes_max: int
    children: Children
    resumable: dict[tuple[str, str, str], Exchange] = field(default_factory=dict)
    background: set[asyncio.Task[None]] = field(default_factory=set)


class Exchange:
    """Sends one call and records its outcome.

    Args:
        journal: that of the run that made the call.
        playback: that run's recordings, where a call waits for its retry.
        call: the identity of the request.
        intent: the body of its ``intent`` entry.
        in_doubt: an earlier try may have happened, so a failure of this one proves nothing.
    """

    def __init__(
        self,
        shared: Exchanges,
        journal: CallJournal,
        playback: Playback,
        call: Call,
        intent: Json,
        *,
        in_doubt: bool,
    ) -> None:
        self._shared, self._journal, self._run, self._playback = shared, journal, journal.run, playback
        self._call, self._intent, self._in_doubt = call, intent, in_doubt
        self._recording = Recording.of(intent)
        self._settled = asyncio.Event()
        self._reader: AnswerReader | None = None
        self._counted = Usage(0, 0)
        self._stored_size = -1
        self._child: ChildCall | None = None
        self._head_sent = self._delivered = self._closed = self._is_resumable = self._is_omitted = False

    async def carry_out(self, request: Request, send: Send, reply: Reply, child: ChildCall | None) -> None:
        """Journals the intent, sends the request and passes its answer on.

        Raises:
            CallRefused, SessionLost: the call did not happen, and the agent has received nothing.
            UpstreamFailed, ConnectionError: see ``Recorder.handle``.
        """
        recording, self._child = self._recording, child
        if recording.effect:
            name, _ = own_key(dict(request.headers))
            request = replace(with_header(request, name, recording.idempotency_key), effect=True)
        # A re-run gets the rest of a child's answer from the child's sidecar.
        if not self._may_never_end(request) and (child is None or not child.group):
            self._run.in_flight.add(self._settled)
        recording.in_flight = True
        try:
            await self._journal.committed(self._journal.append_intent(self._call, self._intent))
        except CallRefused:
            self._note(Outcome.FAILED, {"reason": "not sent"})
            raise
        self._shared.observer.count("calls.sent")
        memory.current().release()  # the request has been parsed, and its answer may take minutes
        try:
            await self.relay(request, send, reply)
        finally:
            if self._is_resumable and not self._settled.is_set():
                waiting = spawn(self._await_resumption(request, send))
                self._shared.background.add(waiting)
                waiting.add_done_callback(self._shared.background.discard)
            else:
                self._run.in_flight.discard(self._settled)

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
                outcome, reason = (Outcome.UNKNOWN, "no answer") if error.sent else (Outcome.FAILED, "not sent")
                await self._fail(outcome, {"reason": reason})
            raise
        except (ConnectionError, TimeoutError):
            self._abandon()
            if not self._settled.is_set() and not self._park():
                self._note(Outcome.UNKNOWN, {"reason": "the agent hung up"})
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
        key_in_use = self._in_doubt or recording.effect is Effect.IDEMPOTENT
        if (outcome := outcome_of(call.api, status, key_may_be_in_use=key_in_use)) is not Outcome.ANSWERED:
            if not (self._is_resumable and self._park()):  # the client may try to resume again
                await self._fail(outcome, {"status": status})
            await reply(response)
            return
        resumed = self._reader if self._is_resumable else None
        capture = Capture(call, request, response, self._shared.answer_bytes_max, resumed)
        self._reader = capture.reader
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
                self._note_delivered()
            piece = await anext(rest, None)
        if self._is_omitted and recording.effect:
            self._journal.note_delivered(recording.call)

    async def _pieces(self, capture: Capture, chunks: Chunks, status: int) -> AsyncGenerator[bytes]:
        """Yields an answer as it arrives. Bytes that may complete it are held until they are committed.

        They are never held for longer than ``LOOK_AHEAD_S`` and that commit, because the upstream may stay silent.
        """
        reader, held, loop = capture.reader, b"", asyncio.get_running_loop()
        due: float | None = loop.time() + (0 if reader.streams else LOOK_AHEAD_S)
        while not (self._closed or capture.is_finished):
            try:
                chunk = await chunks.next(None if due is None else max(0, due - loop.time()))
            except UpstreamFailed:
                if reader.final:
                    await self._record(capture, status)
                elif not self._may_resume:  # now, because the agent may retry as soon as it sees the cut
                    await self._fail(Outcome.UNKNOWN, {"reason": "no answer"})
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
            await self._fail(Outcome.UNKNOWN, {"reason": "incomplete answer", **known_status})
            return
        files = {} if self._run.files is None else await self._run.files.after_answer(self._call)
        self._closed = capture.is_finished or reader.final
        if capture.size == self._stored_size or (capture.omitted and recording.answer_at):
            return
        self._stored_size, self._is_omitted = capture.size, bool(capture.omitted)
        public, private = ({"omitted": capture.omitted}, {}) if capture.omitted else capture.members()
        if not recording.answer_at and not capture.omitted:
            self._shared.observer.count("calls.recorded")
        if recording.delivery is not Delivery.WAITING and not self._delivered:
            public["late"] = True
        await self._commit(self._note(Outcome.ANSWERED, {"status": status, **public, **files}, private))

    async def _fail(self, outcome: Outcome, members: Json) -> None:
        """Commits that the call has no answer that may be replayed, unless its outcome is final.

        The agent gets the failure afterwards, and decides whether to retry.
        """
        if self._closed:
            return
        self._closed = True
        await self._commit(self._note(outcome, members))

    async def _commit(self, position: int) -> None:
        """Waits for the commit of the call's outcome.

        Raises:
            UpstreamFailed: the task is no longer owned here, so the agent must not get the answer's end.
        """
        run = self._run
        if not (position and run.journal is not None and await run.journal.written(position)):
            self._closed = True
            if not run.has_finished:  # otherwise its agent did not wait for this call
                raise UpstreamFailed(fenced().message, sent=True)

    def _note(self, outcome: Outcome, members: Json, private: Json | None = None) -> int:
        """Appends the call's outcome and returns its position, or 0 if the run may no longer write."""
        recording, is_stored = self._recording, "headers" in members
        body: Json = {
            "phase": CallPhase.ANSWER if outcome is Outcome.ANSWERED else CallPhase.FAILED,
            "call": recording.call,
        }
        if outcome is Outcome.FAILED and self._in_doubt:
            outcome = Outcome.UNKNOWN
        # The console's summary reads only the start of an entry, so the usage comes first.
        is_paid = outcome is Outcome.ANSWERED and members["status"] < HTTPStatus.MULTIPLE_CHOICES
        body |= self._usage(is_paid=is_paid) | members | ({"unknown": True} if outcome is Outcome.UNKNOWN else {})
        self._settled.set()
        self._run.in_flight.discard(self._settled)
        recording.in_flight, recording.answer_at = False, 0
        recording.outcome = outcome if is_stored or outcome is Outcome.FAILED else Outcome.UNKNOWN
        if outcome is not Outcome.ANSWERED:
            self._playback.put_back(recording)
        try:
            if private and not {"text", "base64"}.isdisjoint(private):
                self._journal.require_format()
            position = self._journal.append(body, private)
        except CallRefused:
            return 0
        recording.answer_at = position if is_stored else 0
        if outcome is not Outcome.ANSWERED:
            recording.note_failure(position, members.get("status", 0))
        if self._child is not None:
            self._run.on_children()
        return position

    def _usage(self, *, is_paid: bool) -> Json:
        """Counts the tokens reported so far, and returns the entry's members for them."""
        before = self._counted
        used = self._counted = self._reader.usage if self._reader is not None else before
        self._shared.observer.count("calls.tokens", used.input - before.input, kind="input")
        self._shared.observer.count("calls.tokens", used.output - before.output, kind="output")
        members: Json = {"usage": [*used]} if any(used) else {}
        members |= {"again": [*before]} if self._settled.is_set() else {}
        if self._reader is not None and (is_paid or any(used)):
            members |= meter_of(self._call, self._reader, is_open=is_paid and not self._closed)
        return members

    def _note_delivered(self) -> None:
        recording = self._recording
        if recording.delivery is not Delivery.WAITING:  # the agent has resumed a stream that it had closed
            self._playback.cancel_retry(recording)
        recording.delivery = Delivery.SEEN
        self._playback.note_delivered(recording)
        if recording.effect:
            self._journal.note_delivered(recording.call)

    # --- an agent that hangs up -------------------------------------------------------------------------------

    async def _watch(self, request: Request, limit: asyncio.Timeout) -> None:
        """After a hang-up, ends the call as the agent meant to, unless a re-run may need its answer."""
        await request.hung_up.wait()
        child, deadline = self._child, time.monotonic() + CALL_WAIT_S
        if self._recording.answer_at:
            await asyncio.sleep(LOOK_AHEAD_S)  # a client may close as soon as its last bytes are written
        self._abandon()
        while child is not None and child.lacks_id and time.monotonic() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        if not (self._may_never_end(request) or self._closed) and (
            child is None or await child.is_worth_finishing()
        ):
            await asyncio.sleep(DEATH_NOTICED_S)
            has_died = self._run.halting or await self._shared.link.probe() is Probe.REFUSED
            while self._run.is_wanted and time.monotonic() < deadline:
                # An effect happens anyway, so its answer is worth having. A stream that the agent closed may not.
                is_stream = self._reader is not None and self._reader.streams
                if not (has_died or self._run.halting or (self._recording.effect and not is_stream)):
                    break
                await asyncio.sleep(POLL_S)
        limit.reschedule(0)

    def _may_never_end(self, request: Request) -> bool:
        """Whether the call is a read that may stream for ever, and so is not finished for a re-run."""
        is_get = request.method in ("GET", "HEAD") and not (self._is_resumable or self._call.effect)
        return is_get or self._call.is_subscription

    def _abandon(self) -> None:
        """Keeps the call for its retry, because the agent has hung up without the whole answer."""
        recording = self._recording
        is_over = self._delivered or recording.failed_at or recording.replaced
        if not is_over and recording.delivery is Delivery.WAITING:
            recording.delivery = Delivery.SEEN if self._head_sent else Delivery.ABANDONED
            self._playback.put_back(recording)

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
        headers = [each for each in request.headers if not each[0].startswith(("content-", "accept"))]
        resuming = Request(
            request.target, "GET", request.path, request.url, [*headers, ("accept", EVENT_STREAM)], b""
        )
        try:
            while self._run.is_wanted and not self._settled.is_set() and time.monotonic() < deadline:
                parked = [key for key, each in resumable.items() if each is self] if self._run.halting else []
                if parked:
                    deadline = min(deadline, time.monotonic() + CALL_WAIT_S)
                    await self._resume(with_header(resuming, RESUME_HEADER, parked[-1][2]), send)
                await wait_for_event(self._settled, RESUME_PAUSE_S if parked else POLL_S)
        finally:
            self._run.in_flight.discard(self._settled)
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
