"""The owner of one handoff: journals later messages and cancels, and gives the run machine its commands."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from functools import partial

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, COMPLETED, FAILED
from bridge.a2a.protocol.faults import A2AFault
from bridge.entries import InputBody, parse_entry
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle import answered
from bridge.lifecycle.recovery import Decision
from bridge.lifecycle.states import State
from bridge.run import inputs as on
from bridge.run.machine import ACTIVE, CONCLUDING, OWNED
from bridge.run.state import Request, RequestKind, RunPhase
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader
from sidecar.base.records import Json, KeyRow
from sidecar.runtime.agent_state.runs import OpenCalls
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.driver import RunDriver
from sidecar.runtime.execution.facts import due_messages
from sidecar.runtime.execution.follow_ups import forward_mark
from sidecar.runtime.execution.operations import CANCEL_GRACE_S
from sidecar.runtime.journals import notices
from sidecar.runtime.journals.bindings import BindingCache
from sidecar.runtime.journals.credentials import HEADERS, put_in_force
from sidecar.runtime.journals.journal import OwnedJournal, entries_of
from sidecar.runtime.journals.views import ViewBuilder
from sidecar.runtime.ownership.children import RemoteChildren

log = logging.getLogger(__name__)

# -----------------------------------------------------------------------------------------------------------------
# Deduplication of later messages: tells a retry from a new message that reuses a messageId.
#
# A sidecar checks the committed keys before it passes a message to the owner, but the owner may meanwhile have
# journalled the same message from another sidecar. The journal therefore decides: the inputs with one messageId
# are that id's generations, in order.


def input_generation(inputs: Sequence[Json], message_id: str, key: KeyRow) -> tuple[int, bool]:
    """Returns the generation of a later message, and whether the journal already holds it.

    The sending sidecar has computed ``key``. It has ruled out earlier generations, so only an equal input of this
    generation or a later one is the same message.
    """
    digests = [each.get("digest") for each in inputs if each["id"] == message_id]
    for generation in range(key.generation, len(digests)):
        if digests[generation] == key.intent:
            return generation, True
    return max(key.generation, len(digests)), False


async def input_position(store: EntryReader, task: str, message_id: str, digest: str) -> int:
    """Returns the position of the newest input with this messageId and digest, or 0 if there is none yet."""
    found = 0
    async for entry in entries_of(store, task):
        if entry.kind is Kind.INPUT and entry.body:
            body = parse_entry(entry, InputBody)
            if (body["id"], body.get("digest")) == (message_id, digest):
                found = entry.seq
    return found


async def input_was_refused(
    store: EntryReader, row: KeyRow, message_id: str, *, first: bool, changed: bool = False
) -> bool:
    """Returns whether the agent answered a message with an HTTP failure, which makes a repeat a new try.

    ``first`` says that it is the first message of its task. With ``changed``, the repeat has other content, so
    that any error counts.
    """
    positions: list[int] = []
    async for entry in entries_of(store, row.task_id):
        if entry.kind not in (Kind.INPUT, Kind.ANSWERED, Kind.REPLY) or not entry.body:
            continue
        body = parse_entry(entry)
        if entry.kind is Kind.INPUT and body["id"] == message_id:
            positions.append(entry.seq)
        elif (
            "error" in body
            and (changed or "http" in body["error"])
            and (first or body.get("input") in positions[row.generation :][:1])
        ):
            return True
    return False


# -----------------------------------------------------------------------------------------------------------------
# The owner.


_UNTIL_RELEASED = OWNED | {RunPhase.RELEASING}
_BEFORE_BINDING = {RunPhase.PREPARING, RunPhase.AWAITING_AGENT, RunPhase.QUEUED}
_SENDING = {RunPhase.COMMITTING, RunPhase.RESTORING, RunPhase.STREAMING}


class Owner:
    """Drives one handoff.

    ``background`` also holds the driver's tasks. ``on_idle`` is called when the owner stops driving the agent.

    Attributes:
        idle_since: the monotonic time of the last activity, in seconds.
    """

    def __init__(  # noqa: PLR0913
        self, env: Environment, store: EntryReader, bindings: BindingCache, sweep_requested: asyncio.Event, *,
        journal: OwnedJournal, viewer: ViewBuilder, driver: RunDriver, background: BackgroundTasks,
        on_idle: Callable[[Owner], None],
    ) -> None:  # fmt: skip
        self._env, self._store, self._bindings, self._sweep_requested = env, store, bindings, sweep_requested
        self.journal, self.viewer, self._on_idle = journal, viewer, on_idle
        self._driver, self._background = driver, background
        self.idle_since = env.clock.monotonic()
        self._answered: set[KeyRow] = set()
        self._asked_at, self._askings_in_vain = float("-inf"), 0  # about children; infinite during an asking
        self._is_suspending = self._silence_is_logged = False
        journal.on_lost = partial(driver.feed, on.Fenced())
        driver.on_rest = self._at_rest

    @property
    def task_id(self) -> str:
        """The journal's id."""
        return self.journal.task_id

    @property
    def is_terminal(self) -> bool:
        """Whether a terminal entry has been written, committed or not."""
        return self.journal.handoff.terminal is not None

    @property
    def end_committed(self) -> bool:
        """Whether the terminal entry is committed."""
        return self.is_terminal and self.journal.committed == self.journal.handoff.tip.seq

    @property
    def working(self) -> bool:
        """Whether a request to the agent is in progress."""
        return self._driver.working

    @property
    def cancel_is_unanswered(self) -> bool:
        """Whether the task was canceled, and its agent has not answered that."""
        return self._driver.agent.cancel_is_unanswered

    @property
    def has_unnamed_run(self) -> bool:
        """Whether the agent may have a run whose id is not committed, so that no other owner could find it."""
        is_named = bool(self.journal.handoff.binding.task) and not self.journal.awaits(Kind.BOUND)
        return self._driver.phase in _SENDING and not is_named

    @property
    def open_calls(self) -> OpenCalls | None:
        """The calls of the task's run, if the proxy is handling any."""
        client = self._driver.agent.client
        run = client.recorded_run or client.run_between_turns
        return run.calls if run is not None and run.calls.hang_ups else None

    @property
    def must_finish_here(self) -> bool:
        """Whether a handover would repeat some of a run's work, or lose the answer to one of its calls."""
        if (run := self._driver.agent.client.run_between_turns) is not None:
            return bool(run.calls.in_flight) and run.is_wanted
        handoff = self.journal.handoff
        is_at_work = self._driver.phase in ACTIVE - _BEFORE_BINDING and handoff.state is State.RUNNING
        return is_at_work and not self._env.may_move(handoff)

    @property
    def is_idle(self) -> bool:
        """Whether nothing is running for the task and all its writes are committed."""
        has_calls = self._driver.agent.client.run_between_turns is not None and not self.is_terminal
        is_busy = self.working or has_calls or len(self._background)
        return not is_busy and self.journal.in_time.is_empty and self.journal.settled

    @property
    def is_dormant(self) -> bool:
        """Whether the task has ended or waits for its client, so that a sweep has nothing to do."""
        handoff = self.journal.handoff
        waits = handoff.state is State.SUSPENDED and not handoff.due and not handoff.cancel_pending
        return self.is_terminal or waits

    @property
    def silent_s(self) -> float:
        """Seconds since the run last made progress; 0 while the sidecar is not waiting for the agent."""
        waits = self._driver.phase in ACTIVE and self._driver.phase is not RunPhase.PREPARING
        return self._env.clock.monotonic() - self._driver.agent.progress_at if waits else 0

    def start(self, request: Request) -> None:
        """Starts the first request for a new task."""
        self._driver.feed(on.Start(request))

    async def foresee_reviews(self) -> None:
        """Prepares for ``recover``, so that a review asks all questions at once."""
        await self._driver.foresee_reviews()

    def recover(self, decision: Decision, since: float) -> None:
        """Starts to carry out the sweep's decision about a task that it saw without an owner at ``since``."""
        self._driver.feed(on.Recover(decision, since))

    def free_memory(self) -> None:
        """Drops the task's output from memory if memory is short."""
        self._driver.agent.output.free_memory(self._driver.agent.relay.run)

    def detach(self) -> None:
        """Breaks the reference cycles, or the whole task stays in memory until the garbage collector runs."""
        self.journal.on_lost = None
        if not self.working:  # a superseded owner must live on, so that the registry can close it
            self._driver.on_rest = None

    def write(self, drafts: Sequence[Draft], keys: Sequence[KeyRow] = (), inbox: Sequence[int] = ()) -> int:
        """Journals entries that did not come from the agent."""
        self.idle_since = self._env.clock.monotonic()
        return self.journal.write(drafts, self.viewer.row, keys, inbox)

    async def take_input(
        self,
        body: Json,
        key: KeyRow,
        headers: Mapping[str, str],
        inbox: Sequence[int] = (),
        *,
        already_delivered: bool = False,
    ) -> int | None:
        """Journals a later message and delivers it to the agent once, however many sidecars received it.

        With ``already_delivered``, the agent already has the message, and the owner only follows the result.

        Returns:
            The position of the ``input`` entry, or None if ownership was lost before its commit.

        Raises:
            A2AFault: the task has ended.
        """
        is_new = not (already_delivered or input_generation(self.journal.handoff.inputs, body["id"], key)[1])
        may_suspend = is_new and await self._may_suspend()
        # There is no await between this check and the write, so two copies of a message cannot both pass.
        generation, journalled = input_generation(self.journal.handoff.inputs, body["id"], key)
        if journalled:
            return await self._position_of_repeat(body, inbox)
        if self.is_terminal:
            raise notices.task_ended_error(self.task_id, self.viewer.fold.state)
        if may_suspend:
            self._driver.agent.relay.suspend_at_question()
        was_suspended = self.journal.handoff.state is State.SUSPENDED
        earlier = next(iter(due_messages(self.journal.handoff)), None)
        drafts, position = [Draft(Kind.INPUT, write(body))], self.journal.handoff.tip.seq + 1
        shown = self._driver.agent.relay.run.shown
        if not (was_suspended or shown.open):
            drafts.append(forward_mark(shown, body, "settled" if already_delivered else "held"))
        self.write(drafts, [replace(key, generation=generation)], inbox)
        if was_suspended and self.viewer.fold.state == AUTH_REQUIRED and HEADERS in body:
            self.write([answered.draft(put_in_force(body))])  # the task waits for just these
        self._driver.agent.relay.note_input(body)
        request = Request(
            RequestKind.REATTACH if already_delivered else RequestKind.FOLLOW, body, headers, position
        )
        # The machine must learn of entries in the journal's order. It sends nothing before their commit.
        if was_suspended:
            self._driver.feed(on.Answer(request, earlier))
        elif not already_delivered:
            self._driver.feed(on.Message(request))
        return position if await self.journal.written(position) else None

    async def _may_suspend(self) -> bool:
        """Returns whether an interim question may end the turn. If not, asks for a review of unused effects."""
        if await self._driver.agent.may_suspend_at_question():
            return True
        self._driver.feed(on.CallUnsettled())
        return False

    async def _position_of_repeat(self, body: Json, inbox: Sequence[int]) -> int | None:
        if inbox:
            self.write([answered.draft(answered.InboxItemConsumed("repeated"))], (), inbox)
        if not await self.journal.written():
            return None
        return await input_position(self._store, self.task_id, body["id"], body["digest"])

    def note_answered(self, message_id: str, key: KeyRow, inbox: Sequence[int] = ()) -> None:
        """Records that the response to a message was sent, which frees its messageId for reuse."""
        generation, journalled = input_generation(self.journal.handoff.inputs, message_id, key)
        done = replace(key, generation=generation if journalled else key.generation, answered=True)
        if inbox or done not in self._answered:
            self._answered.add(done)
            self.write([answered.draft(answered.ResponseSent(message_id, done.generation))], [done], inbox)

    async def cancel(self, body: Json, inbox: Sequence[int] = ()) -> bool:
        """Journals a cancel request, passes it to the agent and ends the task.

        Returns:
            Whether the request is committed. If it is and the task has not ended, the next owner carries it out.

        Raises:
            A2AFault: the task has already ended.
        """
        if self.is_terminal:
            raise A2AFault("TaskNotCancelable", f"Task {self.task_id} has already ended", {"taskId": self.task_id})
        position = self.write([Draft(Kind.CANCEL, write(body))], (), inbox)
        self._driver.feed(on.Cancel())
        await self._driver.leaves(CONCLUDING)
        await self.journal.written()
        return self.journal.committed >= position

    @contextmanager
    def expecting_cancel(self, body: Json) -> Iterator[None]:
        """Journals a cancel with the agent's status ``canceled``, if that comes before its response."""
        relay = self._driver.agent.relay
        relay.expected_cancel = body
        try:
            yield
        finally:
            relay.expected_cancel = None

    def note_canceled(self, answer: Json) -> None:
        """Takes the agent's answer to a client's own cancel, for the task's end."""
        self._driver.agent.client.cancel_answer = answer

    async def abort(self, state: str, text: str) -> None:
        """Ends the task with a status written by the sidecar, and then cancels the agent's run."""
        self._driver.feed(on.Abort(state, text))
        await self.journal.written()
        await self._driver.agent.run_canceled()

    async def accept_output(self) -> None:
        """Completes a task in review with the output that it has, and tells clients that more may be missing."""
        self._driver.agent.relay.note_unread()
        await self.abort(COMPLETED, "")

    async def resolve(self, resolution: Json, inbox: Sequence[int]) -> None:
        """Ends the task's review, and releases it for a new run."""
        self._driver.feed(on.Resolve(resolution, tuple(inbox)))
        await self._driver.leaves({RunPhase.RELEASING})

    def agent_hung(self, *, again: bool = False) -> None:
        """Gives the run up, because the agent answers no probe; see ``inputs.AgentHung``."""
        self._driver.feed(on.AgentHung(again))

    def check(self, children: RemoteChildren) -> None:
        """Fails a run whose output is too large; reports one that is silent for too long, or puts it in review.

        Waiting is no silence. A run may also wait for its children unseen, for example for a webhook, so their
        agents are asked. It is stalled only if two askings, a whole limit apart, find none at work.
        """
        calls, limit_s = self.journal.handoff.calls, self._env.config.agent.progress_limit_s
        if self._driver.phase in OWNED and self.journal.handoff.output > self._env.config.journal.task_bytes_max:
            self._env.observer.count("oversized")
            self._driver.feed(on.Abort(FAILED, notices.ENDLESS))
        elif not self._is_overdue:
            self._askings_in_vain, self._silence_is_logged = 0, False
        elif calls is None or not calls.has_child_at_work or self._askings_in_vain >= 2:
            if not self._driver.agent.relay.at_interim_question:
                self._on_stall()
            elif not self._is_suspending:
                self._is_suspending = True
                self._background.start(self._suspend_silent_run())
        elif self._env.clock.monotonic() - self._asked_at > limit_s:
            self._asked_at = float("inf")
            self._background.start(self._ask_children(children))

    def _on_stall(self) -> None:
        if "agent.progress_limit_s" in self._env.config.explicit or not self._driver.may_be_at_work:
            self._driver.feed(on.Stalled())
        elif not self._silence_is_logged:
            self._silence_is_logged = True
            self._env.observer.count("silent_runs")
            log.warning(
                "task %s: its agent has sent no event and made no call for %.0f minutes, and is left to work. If "
                "it is stuck, cancel the task; to have such tasks reviewed, set agent.progress_limit_s",
                self.task_id, self._env.config.agent.progress_limit_s / 60, extra=self.journal.log_extra(),
            )  # fmt: skip

    @property
    def _is_overdue(self) -> bool:
        return min(self.silent_s, self._driver.since_wait_s) > self._env.config.agent.progress_limit_s

    async def _suspend_silent_run(self) -> None:
        try:
            if await self._may_suspend() and self._is_overdue:
                self._driver.agent.relay.suspend_at_question()
                self._driver.feed(on.Stalled())
        finally:
            self._is_suspending = False

    async def _ask_children(self, children: RemoteChildren) -> None:
        try:
            with suppress(StoreError):
                is_at_work = await children.any_at_work(self.task_id)
                self._askings_in_vain = 0 if is_at_work else self._askings_in_vain + 1
        finally:
            self._asked_at = self._env.clock.monotonic()

    def note_stopping(self) -> None:
        """Records once that this sidecar is shutting down, so that losing the run costs no attempt."""
        self._driver.feed(on.Draining())

    async def drain(self, *, is_overdue: bool) -> None:
        """Hands the task over, unless its run must finish here and still has time for that."""
        if is_overdue or not self.must_finish_here:
            self._driver.agent.client.note_drained()
            await self.hand_over("drain")

    async def hand_over(self, reason: str, fields: Json | None = None) -> None:
        """Orphans the handoff so that another sidecar can claim it at once, and cancels the agent's run."""
        while self._driver.phase not in (
            RunPhase.RELEASED,
            RunPhase.SUPERSEDED,
        ):  # a cancel or a review goes first
            self._driver.feed(on.HandOver(reason, fields or {}))
            await self._driver.leaves(_UNTIL_RELEASED)
        await self._driver.agent.run_canceled(CANCEL_GRACE_S)  # the agent may hang

    async def cancel_run(self) -> None:
        """Asks the agent to cancel the run that was followed last."""
        self._driver.agent.cancel_run()
        await self._driver.agent.run_canceled()

    async def close(self) -> None:
        """Stops the owner's background tasks without writing to the journal."""
        await self._driver.close()

    def _at_rest(self) -> None:
        if self.is_terminal and not self.journal.lost.is_set():
            self._bindings.note(self.journal.handoff, self._env.clock.wall_ms())
        self.free_memory()
        self.idle_since = self._env.clock.monotonic()
        self._on_idle(self)
        if not self.is_dormant:
            self._sweep_requested.set()


class OwnerTable(dict[str, Owner]):
    """The owners in memory, by task id. One that has lost its handoff stays until the registry removes it."""

    def live(self, task: str) -> Owner | None:
        """Returns a task's owner, unless it has lost the handoff."""
        owner = self.get(task)
        return None if owner is None or owner.journal.lost.is_set() else owner

    def have_runs_at_agent(self) -> bool:
        """Returns whether one of them follows a run that its agent has begun."""
        return any(each.working and not each.has_unnamed_run for each in self.values())

    def fence_of(self, task: str) -> int:
        """Returns the number of the fence under which a task is owned here, or 0."""
        return self[task].journal.fence.n if task in self else 0
