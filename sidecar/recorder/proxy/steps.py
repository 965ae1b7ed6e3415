"""The road of every step: ``run_step`` asks the step machine, and writes the entries that the machine orders.

The machine chooses whether to replay, send, hold or refuse a step. The work that depends on the step's kind is
done by the ``Performer`` in its ``StepRequest``.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, contextmanager, nullcontext
from dataclasses import replace
from http import HTTPStatus
from typing import NamedTuple

from bridge.calls import drift
from bridge.calls.identity.keys import Call, Effect, differences, outline
from bridge.calls.services.apis import MODELS
from bridge.calls.stored.deltas import Text
from bridge.calls.stored.ledger import DIVERGED, step_of
from bridge.calls.stored.requests import StoredRequest
from bridge.steps import actions as do
from bridge.steps import inputs as on
from bridge.steps.history import generated_key
from bridge.steps.kinds.catalog import KINDS, rules_of
from bridge.steps.machine import explained
from bridge.steps.model import Outcome
from bridge.steps.records import PATHS_MAX, Recording
from bridge.workspace.tree import escaped
from sidecar.base.errors import FilesInDoubt
from sidecar.base.ports import AgentLink, Probe
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util.secret_search import THREAD_BYTES
from sidecar.recorder.proxy.messages import Headers, UpstreamFailed
from sidecar.recorder.recording.driver import PendingStep, StepDriver
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced, in_review
from sidecar.runtime.agent_state.runs import POLL_S, CallFiles, Run
from sidecar.runtime.environment import Environment

log = logging.getLogger(__name__)

DEATH_NOTICED_S = 0.25
"""After a hang-up, the time for an agent's other connections to close as well if it has died."""
_OF_GATEWAYS = (HTTPStatus.BAD_GATEWAY, HTTPStatus.SERVICE_UNAVAILABLE, HTTPStatus.GATEWAY_TIMEOUT)

OnStatus = Callable[[int], Awaitable[None]]
"""Is given the status of an answer before the agent gets it."""


class AnswerUnusable(Exception):
    """The agent cannot use a recorded answer, and still waits for one."""


class SessionLost(Exception):
    """The target no longer knows the earlier run's session. The step did not happen, and the agent still waits."""


class StepRequest(NamedTuple):
    """Something that the agent asks for, of any kind. It becomes a step if the recorder finds its run.

    Attributes:
        call: its identity.
        hung_up: set when the agent no longer waits.
        content, path, headers: the request as the agent has written it. It is stored without its secrets.
        evidence: the headers that may name its run, by name.
        token: the token of the run that it names, or "".
        function: the token of the ``@recorded`` function or the foreign request that it names instead, or "".
        members: further members of its intent.
        sharers: for a transaction, the tokens of all runs that have written in it.
        is_orphaned, on_model_call: see ``messages.Request``.
        vetoes: checks that run before the request is sent. Each may block it by raising ``UpstreamFailed``.
        watch: returns a context manager that is held from sending the request until its answer begins.
        on_answer: is given the text of its answer.
    """

    call: Call
    performer: Performer
    hung_up: asyncio.Event
    content: bytes = b""
    path: str = "/"
    headers: Headers = ()
    evidence: Mapping[str, str] = {}
    token: str = ""
    function: str = ""
    members: Json = {}  # noqa: RUF012 - never changed
    sharers: Sequence[str] = ()
    is_orphaned: Callable[[], Awaitable[bool]] | None = None
    on_model_call: Callable[[Sequence[Run], object], Awaitable[None]] | None = None
    vetoes: Sequence[Callable[[], Awaitable[None]]] = ()
    watch: Callable[[], AbstractAsyncContextManager[None]] = nullcontext
    on_answer: Callable[[str], None] | None = None

    async def forward(self) -> None:
        """Carries the request out unrecorded."""
        await self.performer.forward(self)

    def as_repeatable(self) -> StepRequest:
        """Returns a write that a resumed run may send regardless of the earlier runs' effects."""
        was_guarded = self.call.effect.guarded and "is_books" in self.members
        members = self.members | ({"was_guarded": True} if was_guarded else {})
        return self._replace(call=replace(self.call, effect=Effect.REPEATABLE), members=members)


class Performer:
    """Does the part of one request that depends on its kind. The first four methods have no default.

    A method raises ``UpstreamFailed`` if the target has failed, and ``ConnectionError`` if the agent has hung up.

    Attributes:
        HAS_REQUEST: False for a failed attempt to connect, which takes no snapshot and is not counted as a call.
        MAY_BE_NEW: a step of this kind that has no recording, and that may be sent, is no miss.
    """

    HAS_REQUEST, MAY_BE_NEW = True, False

    async def perform(self, live: LiveStep) -> None:
        """Carries out a step whose intent is committed, commits its outcome, and then completes the answer."""
        raise NotImplementedError

    async def replay(self, step: OpenStep) -> None:
        """Gives the agent ``step.stored``. It may raise ``AnswerUnusable``."""
        raise NotImplementedError

    async def forward(self, request: StepRequest, key: str = "", on_status: OnStatus | None = None) -> None:
        """Carries out a request that is no step of a known run, with this idempotency key if its kind has any."""
        raise NotImplementedError

    async def refuse(self, refusal: CallRefused) -> None:
        """Gives the agent an error in place of an answer."""
        raise NotImplementedError

    async def begin(self, step: OpenStep) -> str:
        """Does what must precede the search for a recording. Returns why a cap forbids sending the step, or ""."""
        if step.is_agents:
            await step.driver.commands.before_step()
        return ""

    def on_matched(self, step: OpenStep, recording: Recording) -> None:
        """Called when a recorded answer matches the step, but must wait for the answers before it."""

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:  # noqa: ARG002
        """Prepares the replay of ``step.stored``. Returns the ``replayed`` entry's members; None if it cannot."""
        return {}

    async def stall(self, step: OpenStep, pending: PendingStep) -> None:
        """Gives the agent the part of an answer after which an earlier run hung up."""

    async def prepare(self, step: OpenStep, verdict: do.Prepare) -> bool:
        """Does what must precede an intent. Returns whether the step will continue its earlier try."""
        if verdict.may_send and step.is_agents and step.recording is None:
            await step.driver.commands.journal_changes(step.journal)
        return False

    def annotate(self, step: OpenStep, intent: Json) -> Json:
        """Returns an intent with the members that locate a later miss, name the snapshot, or are for people."""
        config, members = step.env.config, Json()
        if step.is_own:
            members["api"] = step.call.api
        if (stored := step.stored_request()) is not None:
            limits = config.record.answer_bytes_max, config.journal.task_bytes_max
            members["request"], step.stored_text = step.journal.request_member(*stored, *limits), stored[1]
        members |= step.request.members | (step.snapshot or {})
        return intent | members | {"outline": outline(step.call)}

    def on_sent(self, live: LiveStep, intent: Json) -> None:
        """Notes that this intent is about to be appended. It may still add members."""


async def run_step(step: OpenStep, on_taken: Callable[[], None] = lambda: None) -> None:
    """Replays a step's recording, or has the step performed and records it.

    Args:
        step: a request and its run.
        on_taken: called once the step has taken its recording, if it has one.

    Raises:
        CallRefused, StoreError: before anything is written to the agent.
        UpstreamFailed, ConnectionError: see ``Performer``.
    """
    overspent = await step.performer.begin(step)
    await step.learn_secrets()
    try:
        with step.files.during(step.call) if step.files else nullcontext():
            if step.files is not None:
                await step.prepare_files(step.files)
            await step.driver.notice_hang_ups()
            has_died = await step.driver.has_failed_in_dead_process()
            with step.driver.begin(step.identity, overspent) as pending:
                request = pending.request
                pending.tell(on.Requested(request, is_awaited=not (has_died or step.request.hung_up.is_set())))
                on_taken()
                if request.earlier and request.earlier.answer_at and request.phase is on.Phase.WAITING:
                    step.performer.on_matched(step, request.earlier)
                await step.follow(pending)
    except FilesInDoubt as doubt:
        await step.run.stop()
        raise CallRefused("in_review", f"the task's files are in doubt: {escaped(doubt.message)}") from None


class OpenStep:
    """A request of an active run, from its arrival until the agent has its answer.

    Attributes:
        identity: the step as the machine sees it.
        is_own: False if the request may be another run's, so that this journal must not store it.
        is_agents: the agent makes it, and not one of the agent's commands.
        files: the run's workspace, if the step needs it.
        snapshot: the members that name the snapshot before a live step.
        stored: the entry with the outcome that is being replayed.
        recording: the step's own recording, once a step that may ``escalate`` is sent.
        use: for an operator, why the step is not simply repeated or replayed; or "".
        held_members: further members for the entry that holds the step for a review.
        follows_skip: its recording comes after rounds that the run skips.
        is_extra: it is a side call that its turn has lacked, or made too late. A rehearsal does without it.
        sent: the parsed body and the bytes that are sent in place of the agent's, or None.
        stored_text: the text of the request that its intent stores, or None.
        is_held: the step has been held or refused, and its run is being stopped.
    """

    def __init__(self, env: Environment, journal: CallJournal, driver: StepDriver, request: StepRequest) -> None:
        run, call = journal.run, request.call
        if call.effect and run.journal is not None and not env.may_repeat(run.journal.handoff):
            call = replace(call, effect=Effect.REPEATABLE)  # there is no re-run to guard against
        self.env, self.journal, self.driver, self.run = env, journal, driver, run
        self.request, self.call, self.performer = request, call, request.performer
        self.identity, self.is_own = rules_of(call).describe(call), True
        self.is_agents = not call.parent or call.parent in driver.commands.agents
        # An optional call may come at another point than before, so it must not restore or save any files.
        self.files = run.files if self.performer.HAS_REQUEST and not self.identity.is_optional else None
        self.snapshot: Json | None = None
        self.stored, self.held_members = Json(), Json()
        self.recording: Recording | None = None
        self.use, self.is_held = "", False
        self.sent: tuple[Json, bytes] | None = None
        self.stored_text: Text | None = None
        self.follows_skip = self.is_extra = False

    async def follow(self, pending: PendingStep) -> None:
        """Carries out the machine's verdicts until the agent has its answer."""
        while True:
            match await pending.verdict(self.request.hung_up):
                case do.Load(request, recording, is_failure):
                    members = await self._load(recording, is_failure=is_failure)
                    pending.tell(on.Unusable(request) if members is None else on.Loaded(request, members))
                case do.Replay(_, entry):
                    if await self._replay(pending, entry):
                        return None
                case do.Stall(_, entry):
                    await self._commit_replay(entry)
                    await self.performer.stall(self, pending)
                case do.Prepare() as verdict:
                    pending.tell(await self._prepare(verdict))
                case do.Send(_, intent):
                    if await self._send(pending, self.performer.annotate(self, intent)):
                        return None
                case do.Record(_, entry):
                    return await self.journal.committed(self.journal.append(entry | {"use": self.use}))
                case do.Hold(_, [intent]):
                    raise await self._held(pending, intent)
                case do.Refuse() as refusal:
                    raise await self._refused(refusal)
                case _:
                    raise ConnectionResetError("the agent has closed the connection")

    def note_begun(self) -> LiveStep:
        """Appends the intent of a step that the agent has begun without asking.

        Raises:
            CallRefused: the run may no longer write.
        """
        self.driver.note_output()  # the run has gone on from its failures
        self._learn_known_secrets()
        pending = self.driver.begin(self.identity)
        self.journal.append(self.performer.annotate(self, pending.note_begun()))
        live = LiveStep(self, pending)
        self.run.calls.in_flight.add(live.settled)
        self.env.observer.count("calls.sent")
        return live

    async def hold(self) -> None:
        """Puts the task in review for a request that may be another run's.

        Raises:
            CallRefused: always.
        """
        self.is_own = False
        with self.driver.begin(self.identity) as pending:
            pending.tell(on.Suspected(pending.request))
            await self.follow(pending)

    async def escalate(self, use: str) -> None:
        """Returns once a live step that was repeatable is journalled as an effect, for this reason.

        Raises:
            CallRefused, StoreError: the step must not have the effect.
        """
        assert self.recording is not None
        self.use = use
        with self.driver.begin(self.identity._replace(effect=Effect.ONCE, parent=self.recording.call)) as pending:
            pending.tell(on.Escalating(pending.request, self.recording))
            await self.follow(pending)

    async def _held(self, pending: PendingStep, intent: Json) -> CallRefused:
        self.is_held, position = True, self.journal.next_position
        if intent["reason"] == DIVERGED and self.is_own and await self.driver.start_over(may_skip=not self.use):
            return fenced()
        if intent["call"] == position:  # it is named by its entry, and others may have been appended meanwhile
            intent["call"] = self.journal.next_position
            if intent.get("idempotency_key") == generated_key(f"{self.run.task}/{position}"):
                intent["idempotency_key"] = generated_key(f"{self.run.task}/{intent['call']}")
        intent.pop("parent", None)
        intent |= ({"use": self.use} if self.use else {}) | self.held_members
        self.journal.append_intent(self.performer.annotate(self, intent))
        await self.driver.await_other_holds(pending)
        await self.run.stop()
        return in_review()

    async def _refused(self, refusal: do.Refuse) -> CallRefused:
        self.is_held = True
        if refusal.stops:
            await self.run.stop(refusal.text)
        is_miss = not self.is_extra if self.run.journal is None else not self.env.config.offline
        if refusal.code == "not_recorded" and is_miss:
            self.run.rehearsal.note_miss(refusal.text)
            return CallRefused(refusal.code, f"an earlier turn is being replayed, and {self.run.rehearsal.miss}")
        return CallRefused(refusal.code, refusal.text) if refusal.text else fenced()

    def _warn(self, text: str) -> None:
        fence = self.run.journal.handoff.fence.n if self.run.journal else 0
        log.warning("task %s: %s", self.run.task, text, extra={"task": self.run.task, "fence": fence})

    # --- The request and the files. ------------------------------------------------------------------------------

    async def learn_secrets(self) -> None:
        """Notes the secrets in the client's message and in the request, so that no entry stores them in clear."""
        run, request = self.run, self.request
        self._learn_known_secrets()
        # The result is kept for the intent. A rehearsal writes none.
        is_stored = self.env.config.stores_requests and run.journal is not None
        if is_stored and run.secrets.has_much_new(request.content):
            body = self.call.body or request.content.decode(errors="replace")
            await asyncio.to_thread(run.secrets.without, body)

    def _learn_known_secrets(self) -> None:
        self.run.learn_secrets_of_message()
        if self.env.config.stores_requests:
            self.run.requests.note_secrets(self.call, self.request.path, dict(self.request.headers))

    def stored_request(self) -> tuple[StoredRequest, Text | None] | None:
        """Returns the request without its secrets, and its text apart; None if it is not stored."""
        run, request = self.run, self.request
        if not (self.is_own and self.env.config.stores_requests):
            return None
        call, content = self.call, request.content
        if self.sent is not None:
            call, content = replace(call, body=self.sent[0]), self.sent[1]
        return run.requests.in_blocks(call, request.path, dict(request.headers), content, run.secrets.without)

    async def prepare_files(self, files: CallFiles) -> None:
        """Does the slow work on the files before a recording is taken, so that a client's retry still finds it."""
        history = self.driver.history
        earlier = history.find(self.identity)
        with self._unless_turn_ends(earlier):
            if earlier is not None and self.follows_skip:
                await files.skip_to(earlier.call)
            if earlier is not None:
                await files.before_match(self.call, earlier.call, history.expects)
            if not (self.run.recorded_only or (earlier is not None and history.may_replay(earlier))):
                await self._take_snapshot(files, earlier)
        if self.request.hung_up.is_set():
            raise ConnectionResetError("the agent has closed the connection")

    async def _take_snapshot(self, files: CallFiles, earlier: Recording | None) -> None:
        is_open = earlier is not None and earlier.outcome is Outcome.UNKNOWN and earlier.run != self.run.number
        may_be_skipped = is_open and self.call.effect is Effect.IDEMPOTENT
        unused = self.driver.history.expects
        self.snapshot = await files.before_send(self.call, unused, may_be_skipped=may_be_skipped)

    @contextmanager
    def _unless_turn_ends(self, earlier: Recording | None) -> Iterator[None]:
        """Lets the step go on without the files if its turn ends meanwhile, and so gives up the directory.

        An earlier run's tool still fails, because the files may lack its changes.
        """
        run = self.run
        try:
            yield
        except FilesInDoubt:
            has_ended = not run.halting and (run.has_finished or run.files is not self.files)
            if not has_ended or (
                earlier is not None and earlier.run != run.number and self.call.api not in MODELS
            ):
                raise
            self.files = None

    # --- Recordings. ---------------------------------------------------------------------------------------------

    async def _load(self, recording: Recording, *, is_failure: bool) -> Json | None:
        if is_failure and recording.stalls:
            self.stored = {}
        elif (given := recording.result) and not is_failure:  # an operator has said that it must not be sent
            self.stored = given["response"] or rules_of(self.call).render(self.call, given["result"])
        else:
            self.stored = await self.journal.read(recording.outcome_at)
        if "sealed" in self.stored and "lacks_only_cookies" not in self.stored:
            self._warn(
                f"the answer of {step_of(recording.call)} is encrypted with a key that this sidecar does not "
                "have; give every sidecar the same --secret-key-file"
            )
            return None
        members = await self.performer.load(self, recording)
        if members is not None and self.files is not None and not is_failure:
            with self._unless_turn_ends(recording):
                members |= await self.files.before_replay(self.call, recording.call)
        return members

    async def _commit_replay(self, entry: Json) -> None:
        if self.call.api in MODELS:
            self.run.uses.begin_round()
        if self.run.journal is not None:
            await self.journal.committed(self.journal.append(entry))
        if self.performer.HAS_REQUEST:
            if self.run.journal is None and self.run.rehearsal.on_replay is not None:
                await self.run.rehearsal.on_replay(entry["call"])
            self.env.observer.count("calls.replayed")
            self.env.observer.count("calls.tokens_saved", sum(entry["usage"]))

    async def _replay(self, pending: PendingStep, entry: Json) -> bool:
        """Gives the agent a recorded outcome. Returns False if the agent cannot use it."""
        await self._commit_replay(entry)
        if not self.identity.is_paid:
            self.run.secrets.learn(self.stored.get("text"))
        try:
            if "headers" not in self.stored:
                raise UpstreamFailed.of_entry(self.stored)
            await self.performer.replay(self)
        except AnswerUnusable:
            pending.tell(on.Unusable(pending.request))
            return False
        except ConnectionError:
            pending.tell(on.HungUp(pending.request))
            raise
        except UpstreamFailed:
            pending.tell(on.Delivered(pending.request, is_success=False))
            raise
        pending.tell(on.Delivered(pending.request, self.stored["status"] < HTTPStatus.MULTIPLE_CHOICES))
        return True

    async def _miss(self, candidates: Sequence[Recording], *, may_send: bool) -> Json | None:
        """Returns the nearest of these recordings and the paths that differ from it; None if there is none."""
        call, compared = self.call, []
        for each in candidates:
            paths = differences((await self.journal.read(each.call)).get("outline", {}), call)
            paths += [] if each.has_caller_of(self.identity) else [KINDS[call.kind].caller]
            compared.append((paths, each))
        if not compared:
            return None
        paths, nearest = min(compared, key=lambda each: len(each[0]))
        miss, self.run.has_diverged = {"nearest": nearest.call, "paths": paths[:PATHS_MAX]}, True
        # A run's first miss is the cause of its later ones.
        if self.is_own and self.run.journal is not None and not (may_send and self.driver.has_missed):
            miss["words"], self.driver.has_missed = await self._in_words(nearest, paths[:PATHS_MAX]), True
        self.env.observer.count("calls.missed")
        self._warn(f"{self.run.secrets.without(call.label)!r} {explained(miss)}")
        return miss

    async def _in_words(self, nearest: Recording, paths: Sequence[str]) -> str:
        call, name = self.call, step_of(nearest.call)
        if not nearest.has_operation_of(self.identity):
            return f"the re-run makes {call.label} where an earlier run made {nearest.label} ({name})"
        old = (await self.journal.requests()).get(nearest.call)
        if not (words := KINDS[call.kind].in_words(call.body, paths)):
            new = stored[0]._replace(text=str(stored[1] or "")) if (stored := self.stored_request()) else None
            words = drift.in_words(old, new, call.api, paths, [*self.driver.history.varying, *call.fresh.varying])
        return f"{call.label} is not as in {name}: {words}"

    # --- Live steps. ---------------------------------------------------------------------------------------------

    async def _prepare(self, verdict: do.Prepare) -> on.Prepared:
        is_act = (
            verdict.may_send and verdict.request.step.effect.guarded and "is_books" not in self.request.members
        )
        if is_act and not await self.run.may_act(
            self.call.target, is_step=True, is_new=not verdict.request.earlier
        ):
            self.is_held = True
            raise in_review()
        if self.files is not None and self.snapshot is None and self.is_own and not self.run.recorded_only:
            with self._unless_turn_ends(verdict.request.earlier):
                await self._take_snapshot(self.files, verdict.request.earlier)
        near = () if self.performer.MAY_BE_NEW and verdict.may_send else verdict.near
        miss = await self._miss(near, may_send=verdict.may_send)
        return on.Prepared(verdict.request, miss, await self.performer.prepare(self, verdict))

    async def _send(self, pending: PendingStep, intent: Json) -> bool:
        """Commits the intent, and has the step performed. Returns False if its session is lost."""
        live, in_flight = LiveStep(self, pending), self.run.calls.in_flight
        in_flight.add(live.settled)
        self.performer.on_sent(live, intent)
        if self.call.api in MODELS:
            self.run.uses.begin_round()
        try:
            try:
                await self.journal.committed(self.journal.append_intent(intent))
            except CallRefused:
                live.append(Outcome.FAILED, {"reason": "not sent"})
                raise
            self.env.observer.count("calls.sent", int(self.performer.HAS_REQUEST))
            memory.current().release()  # the request has been parsed, and its answer may take minutes
            await self.performer.perform(live)
        except SessionLost:
            pending.tell(on.SessionLost(pending.request))
            return False
        finally:
            if not live.outlasts_request:
                in_flight.discard(live.settled)
        return True


class LiveStep:
    """One try of a step that is being performed. The performer journals the outcome through this object.

    Attributes:
        recording: the machine's record of this try.
        settled: set once an outcome is appended. Until then, a run that is given up waits for it.
        outlasts_request: the performer goes on after ``perform`` has returned.
    """

    def __init__(self, step: OpenStep, pending: PendingStep) -> None:
        assert pending.request.own is not None
        self.step, self.pending, self.recording = step, pending, pending.request.own
        self.settled, self.outlasts_request = asyncio.Event(), False

    def stop_waiting(self) -> None:
        """Lets a run that is given up go without this step's outcome."""
        self.step.run.calls.in_flight.discard(self.settled)

    async def wait_while_needed(self, link: AgentLink, deadline: float, is_needed: Callable[[bool], bool]) -> None:
        """After a hang-up, waits while a re-run may need the step's answer, at most until a monotonic time.

        ``is_needed`` is polled. It is given whether the agent has died or its run is being stopped.
        """
        run, clock = self.step.run, self.step.env.clock
        await asyncio.sleep(DEATH_NOTICED_S)
        await run.processes.check_coding_agents(awaits_report=True)
        has_died = run.halting or await run.processes.has_lost_worker() or await link.probe() is Probe.REFUSED
        while run.is_wanted and clock.monotonic() < deadline and is_needed(has_died or run.halting):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)

    def append(self, outcome: Outcome, members: Json, private: Json | None = None) -> int:
        """Appends an outcome, with ``private`` encrypted. Returns its position, or 0 if the run may not write."""
        step = self.step
        self.settled.set()
        self.stop_waiting()
        try:
            position = step.journal.append(self.pending.finish(outcome, members).entry, private)
        except CallRefused:
            return 0
        if step.call.child is not None:
            step.run.owner.on_children()
        return position

    async def commit(self, position: int) -> bool:
        """Waits for the commit of an outcome. Returns False if the agent has ended its turn without the step.

        Raises:
            UpstreamFailed: the task is no longer owned here, so the agent must not get the answer's end.
        """
        run = self.step.run
        if position and run.journal is not None and await run.journal.written(position):
            return True
        if run.has_finished:
            return False
        raise UpstreamFailed(fenced().message, sent=True)

    async def failure(self, members: Json, private: Json) -> tuple[Json, Json]:
        """Returns the members to store for a failure. One that a shutdown may have caused is never replayed."""
        has_no_answer = "reason" in members or members.get("status") in _OF_GATEWAYS
        if has_no_answer and await self.step.run.blames_shutdown():
            return {"reason": members.get("reason", "no answer")}, {}
        return members, private

    def has_secret(self, content: bytes, content_type: str) -> bool:
        """Returns whether to encrypt an answer. Among peers without a common key, no standby could replay it."""
        return self.step.run.secrets.finds_in_answer(content, content_type) and self.step.env.config.shares_key

    async def find_secret(self, content: bytes, content_type: str) -> bool:
        """Like ``has_secret``, but searches a large answer in a thread."""
        if len(content) > THREAD_BYTES:
            return await asyncio.to_thread(self.has_secret, content, content_type)
        return self.has_secret(content, content_type)
