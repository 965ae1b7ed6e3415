"""Gives an agent the earlier turns of a conversation that it has lost (``conversation.restore``).

Earlier turns are those of the caller's earlier tasks in the context. A replay rehearses each of them (see
``rehearsal``); the task's own turns are repeated by the ordinary re-run. ``bridge.a2a.turns.repeats`` decides what
may be sent again. Turns that cannot be replayed are left to ``splices``.
An agent whose conversations share one history is first given all tasks of its lost process.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, aclosing, nullcontext
from functools import partial
from typing import NamedTuple, Protocol
from uuid import uuid4

from bridge.a2a.protocol.dialect import ENDS_STREAM, INPUT_REQUIRED
from bridge.a2a.reconciliation.notices import AGENT_RESTARTED, AUTO, OTHER_AGENT, REPLAY
from bridge.a2a.task.ids import IdMap
from bridge.a2a.turns import repeats, shared_history
from bridge.a2a.turns.conversation import TaskTurns
from bridge.a2a.turns.repeats import TaskRecord
from bridge.a2a.turns.resume import as_opening
from bridge.a2a.turns.shared_history import Sample, Served
from bridge.calls.stored.ledger import CallLedger
from bridge.forks.retries import RETRY
from bridge.journal import Entry
from bridge.jsontext import write
from bridge.lifecycle.states import State
from bridge.protection import LATE_TASK_KEY
from bridge.resume import losses
from bridge.resume.bookkeeping import covers_file
from bridge.resume.plan import REPEATED
from bridge.review import DONE
from bridge.step_kinds import database_of
from sidecar.base.errors import AgentUnavailable, StoreError, WorkspaceError
from sidecar.base.ports import KeyValue, TaskCatalog
from sidecar.base.records import Caller, Json, TaskView
from sidecar.base.util.background import begin, cancel_and_wait
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.command_line import visible
from sidecar.host.agent_side.files import naming
from sidecar.runtime.agent_state.local_agent import AgentProcess, LocalAgent
from sidecar.runtime.agent_state.lookups import (
    BINDING_LOOKUPS_MAX,
    RESTORED_TASKS_MAX,
    ContextLookup,
    has_ended,
    references_of,
)
from sidecar.runtime.agent_state.mcp_sessions import Conversation
from sidecar.runtime.agent_state.runs import Run, Runs, conversation_of
from sidecar.runtime.agent_state.shared_history import find
from sidecar.runtime.agent_state.task_ids import journal_of
from sidecar.runtime.agent_state.workers import SEVERAL_WORKERS
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.leftovers import Leftovers
from sidecar.runtime.execution.rehearsal import Rehearsal
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.execution.splices import ConversationSplices
from sidecar.runtime.journals.bindings import Binding
from sidecar.runtime.journals.journal import OwnedJournal, entries_of
from sidecar.runtime.workspace.rewind import Rewind

log = logging.getLogger(__name__)

_EXPLAINED_MAX = 4000
_SEARCHED_MAX = 1000
_READ_AT_ONCE = 8
_KEPT_BYTES_MAX = 2 << 20
_Replaying = Callable[[Sequence[str], bool], AbstractAsyncContextManager[Rewind | None]]
_ONLY_THE_ANSWER = "an operator has had the agent sent only the answer to its question"
_NOT_REPLAYED = "the task's earlier turns cannot be replayed"
_NO_FILES = "its files cannot be set back"

TRIES_MAX = 3
"""How many processes in a row are sent a conversation. Its replay may be what ends them."""


class HistoryLost(Exception):
    """A run must not begin, because its agent lacks a shared history. The journal asks for a review."""


class EarlierTasks(NamedTuple):
    """The loss of a context's other tasks.

    Attributes:
        lost: why the agent lacks them, for the ``/forgotten`` notice; "" if it has them.
        is_inherited: see ``ConversationCheck``.
        before_ms: a fork, which has a context of its own, gets only the tasks that began before this time.
        previous: the newest of them; "" if there is none, and None if that is not known.
        views: the newest ones, newest first.
        unproved: the newest task that the agent lacks and that may be another caller's, or "".
    """

    lost: str = ""
    is_inherited: bool = False
    before_ms: int = 0
    previous: str | None = ""
    views: Sequence[TaskView] = ()
    unproved: str = ""


class _Conversation(NamedTuple):
    """The tasks of a context that are not at work, oldest first, before and after a point in time."""

    tasks: Sequence[TaskRecord] = ()
    later: Sequence[TaskRecord] = ()
    is_complete: bool = True

    @property
    def lasts(self) -> bool:
        """Whether the agent's framework keeps it in a store that outlives the process."""
        return any(each.calls.has_lasting_session for each in (*self.tasks, *self.later))


class _Script(NamedTuple):
    """A task as it is read for a rehearsal. ``entries`` is empty if its journal is too large to keep."""

    task: TaskRecord
    turns: TaskTurns
    entries: Sequence[Entry]


class _Replayed(NamedTuple):
    """How many turns were replayed, or why they were not. With ``failed``, some were sent."""

    turns: int = 0
    obstacle: str = ""
    failed: bool = False


class _Opening(NamedTuple):
    """The message with which a re-run begins.

    Attributes:
        at_answer: it is the client's last answer. With ``needs_plan``, no plan says so yet.
        decision: an operator's answer about the agent's open question.
        doubt: the entry that asks for such an answer.
    """

    at_answer: bool = False
    needs_plan: bool = False
    decision: str = ""
    doubt: Json | None = None
    watched_files: Sequence[str] = ()


class RestoreStore(TaskCatalog, KeyValue, Protocol):
    """The store operations that ``ConversationRestorer`` uses."""


class ConversationRestorer:
    """Restores the conversation for each new run of one task.

    Args:
        journal: the task's journal, owned by this session.

    Attributes:
        leftovers: keeps a re-run from meeting what the task's stopped runs have left in a process's memory.
        splices: plans a resume, and notes what the model requests of later runs need.
        obstacle: why the next run must get no replay, or "".
        watched_files: see ``Run``.
        on_turn: see ``Rehearsal``.
        replaying: see ``TaskWorkspace``.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, agent: LocalAgent, runs: Runs, store: RestoreStore, lookup: ContextLookup,
        journal: OwnedJournal, caller: Caller,
    ) -> None:  # fmt: skip
        self._env, self._agent, self._runs = env, agent, runs
        self._store, self._lookup, self._caller = store, lookup, caller
        self._journal, self._mode = journal, env.config.restore_mode
        self.obstacle = self._decision = self._opened = ""
        self.leftovers, self._has_new_context = Leftovers(env, agent, runs, journal), False
        self.splices = ConversationSplices(env, agent, runs, lookup, journal, caller)
        self._begins_at_answer, self._rehearsals = False, list[Run]()
        self.watched_files: Sequence[str] = ()
        self._is_first, self._previous = False, ""  # in its conversation
        self._left: dict[str, dict[str, Json]] = {}  # see ``Run.left``: by task and by encrypted content
        self._has_read_own, self._earlier = False, EarlierTasks()
        self._affected: set[str] = set()  # see ``Run.affected``: of all tasks that were read
        self._searched = BoundedDict[tuple[str, str], bool](_SEARCHED_MAX)
        self.on_turn: Callable[[], None] = lambda: None
        self.replaying: _Replaying = lambda *_: nullcontext()
        self._rewind: Rewind | None = None
        self._expected: Sample | None = None  # of a history that the agent may have kept by itself
        self._context_tasks: list[TaskRecord] | None = None  # read at the first effect of a run with a loss

    @property
    def _repeatable(self) -> Sequence[str]:
        return self._env.config.record.rules().repeatable

    @property
    def _needs_hook(self) -> bool:
        """Whether an earlier task is replayed only if the hook has watched it."""
        return self._env.config.has_keeper or self._journal.handoff.coverage.asks_review

    # --- Leftovers of a stopped run. -----------------------------------------------------------------------------

    async def avoid_leftovers(self, relay: Relay, earlier: EarlierTasks) -> EarlierTasks:
        """Gives a new run a context or a process that has had no part of its task. Returns what that lacks.

        Raises:
            AgentUnavailable: the agent is being restarted.
            StoreError: the journals cannot be read.
        """
        leftovers, handoff, self._has_new_context = self.leftovers, self._journal.handoff, False
        await leftovers.await_restart()
        if not (leftovers.exist or (self._agent.process.id and handoff.attempts > 2)):
            return earlier
        own = await self._record(handoff.task_id, relay.ids.public_context)
        if own.names_context and own.bound:  # its last run may have had a new context
            relay.ids.agent_context = own.context
        if not leftovers.exist or own.decision == DONE or own.has_coding_agent:
            return earlier
        if not leftovers.is_alone and (lacked := await self._change_context(relay, own, earlier)) is not None:
            return lacked
        await leftovers.restart()
        relay.note_leftovers()
        return earlier

    async def _change_context(self, relay: Relay, own: TaskRecord, earlier: EarlierTasks) -> EarlierTasks | None:
        """Gives a new run a new context, and returns its loss. Returns None if the run needs the old context."""
        handoff, process = self._journal.handoff, self._agent.process
        is_tied = process.history.name or relay.ids.public_context in process.failures
        if is_tied or handoff.has_own_context or self._env.config.saves_files:
            return None
        conversation = await self._conversation(handoff.dispatched.get("context") or "", own.began_ms + 1)
        tasks = conversation.tasks
        if conversation.later or repeats.needs_context(tasks, own, self._repeatable):
            return None
        would_lose, self._has_new_context = any(map(self._holds, tasks)), True
        if would_lose and (not self._env.config.restores or await self._replay_obstacle(conversation)):
            self._has_new_context = False
            return None
        relay.ids.agent_context = str(uuid4())
        return earlier._replace(lost=AGENT_RESTARTED, is_inherited=False) if tasks else earlier

    # --- Questions that the agent may still hold. ----------------------------------------------------------------

    async def doubts_question(self, relay: Relay) -> bool:
        """Returns whether the agent may take a new run's first message for an answer. The journal then says so.

        Raises:
            StoreError: the journals cannot be read.
        """
        opening = await self._opening(relay, may_keep_process=True)
        self._begins_at_answer, self._decision = opening.at_answer, opening.decision
        self.watched_files = opening.watched_files
        if opening.doubt:
            self._journal.write_calls(write(opening.doubt))
        return bool(opening.doubt) or (opening.needs_plan and not await self.splices.plan_from_answer())

    async def _opening(self, relay: Relay, *, may_keep_process: bool) -> _Opening:
        handoff, calls, process = self._journal.handoff, self._journal.handoff.calls, self._agent.process
        at_answer = calls is not None and "from_answer" in (calls.resumed or ())
        has_uses = calls is not None and bool(calls.unrecorded or calls.outside or calls.has_written)
        if self._agent.link.durable or at_answer or not (has_uses or relay.run.shown.questions):
            return _Opening(at_answer)
        await self._journal.written()
        own = await self._record(handoff.task_id, relay.ids.public_context)
        if own.decision:
            return _Opening(decision=own.decision)
        asker = await self._asker(own) if has_uses else None
        if asker is not None and (await self.splices.asks_by_answering(asker.task_id, is_waiting=True))[0]:
            asker = None
        uses = repeats.question_uses(own, asker, self._repeatable)
        holds = may_keep_process and (process.id in own.processes or handoff.task_id in process.rehearsed)
        doubt = repeats.question_doubt(own, uses, is_same_process=holds and not handoff.has_own_context)
        if asker is None and relay.run.shown.last_answer is not None and (uses or own.calls.resumed):
            is_plain, stores_all = await self.splices.asks_by_answering(own.task_id, is_waiting=False)
            if is_plain:  # the agent holds no question, so the answer is just its next message
                at_answer = not handoff.fork and (  # a test's journal has the later answers too
                    stores_all or doubt is not None or bool(own.calls.books and own.calls.resumed)
                )
                return _Opening(at_answer, needs_plan=at_answer)
        return _Opening(doubt=doubt, watched_files=[name for verb, name in uses if verb == repeats.APPENDED])

    async def foreseen_reviews(self, relay: Relay, of_files: Json | None) -> list[Json]:
        """Returns the reviews for which the task's next run would be stopped, as far as the journals show.

        Args:
            relay: that of the stopped run.
            of_files: see ``TaskWorkspace.foreseen_doubt``.

        Raises:
            StoreError: the journals cannot be read.
        """
        opening, doubts = await self._opening(relay, may_keep_process=False), CallLedger()
        from_turn = relay.run.shown.last_answer is not None and (opening.at_answer or opening.decision == DONE)
        reviews = await self.splices.conditions(from_answer=opening.at_answer, from_turn=from_turn)
        if opening.doubt:  # its answer also covers the work outside the rounds, and a loss of earlier tasks
            doubts.apply(opening.doubt)
            reviews = [review for review in reviews if review.get("cause") != REPEATED]
        elif obstacle := await self._foreseen_loss():
            doubts.apply(shared_history.doubt_entry(obstacle, is_shared=False))
        doubts.apply(of_files or {})
        return [*reviews, *filter(None, [doubts.review()])]

    async def _foreseen_loss(self) -> str:
        """Returns why a new run will lack its conversation, and so need a review in ``may_act``; or ""."""
        handoff, context = self._journal.handoff, self._journal.handoff.dispatched.get("context")
        if handoff.fork or not (context and self._env.config.restores and self._agent.process.id):
            return ""
        own = await self._record(handoff.task_id, context)
        tasks = (await self._conversation(context, own.began_ms + 1)).tasks
        if own.may_forget or losses.is_settled([*tasks, own], self._holds):
            return ""
        obstacle = repeats.replay_obstacle(self._lacking(tasks), self._repeatable, 0, needs_hook=self._needs_hook)
        return "" if not obstacle or await self.splices.may_mend([task.task_id for task in tasks]) else obstacle

    def must_ask_again(self) -> bool:
        """Returns whether a task runs again before it gets an answer, although the agent may have stored the task.

        A task store does not hold the rest of the lost process's memory. If a re-run would repeat something, it is
        worth that only if the framework's session is known to be lost.
        """
        handoff, process, config = self._journal.handoff, self._agent.process, self._env.config
        bound, calls = handoff.bound or {}, handoff.calls or CallLedger()
        is_new = bool(process.id) and bound.get("process", process.id) != process.id
        has_memory = handoff.task_id in process.rehearsed or calls.has_lasting_session or self._agent.link.durable
        may_rerun = self._env.may_repeat(handoff) and handoff.charged < config.takeover.attempts_max
        if has_memory or process.pool.has_several or not (is_new and may_rerun and config.restores):
            return False
        is_recorded = "hooked" in bound and not repeats.unreplayable_uses(calls, self._repeatable, is_hooked=True)
        return calls.has_volatile_session or (is_recorded and not handoff.coverage.unreplayable)

    async def _asker(self, own: TaskRecord) -> TaskRecord | None:
        """Returns the task before this one if it has ended its turn with a question."""
        handoff = self._journal.handoff
        views = await self._lookup.tasks_in(handoff.dispatched.get("context") or "", handoff, self._caller)
        if all(each.task_state != INPUT_REQUIRED or each.task_id == own.task_id for each in views):
            return None
        earlier = [(at, view) for at, view in await self._in_order(views) if at <= own.began_ms]
        return await self._record(earlier[-1][1].task_id, own.context) if earlier else None

    # --- Restoring. ----------------------------------------------------------------------------------------------

    def may_rehearse(self, earlier: EarlierTasks) -> bool:
        """Returns whether ``restore`` may have the agent run the context's earlier tasks."""
        if self._journal.handoff.has_own_context and self._mode != REPLAY:
            return False
        return self._env.config.restores and bool(earlier.lost) and not earlier.is_inherited

    async def restore(self, relay: Relay, earlier: EarlierTasks, headers: Callable[[], Mapping[str, str]]) -> bool:
        """Restores what a new run's agent lacks, or else marks the loss. Returns whether it has run any task.

        Args:
            relay: the relay of the run, whose first message has not been sent yet.
            earlier: the context's other tasks.
            headers: returns the client's headers, with which the agent is called.

        Raises:
            AgentUnavailable: see ``Rehearsal.play``.
            HistoryLost: the run needs a review.
            StoreError: the task's own journal cannot be read.
        """
        self._has_read_own, references = False, references_of(self._journal.handoff)
        if (self._begins_at_answer or self._decision == DONE) and relay.run.shown.last_answer is not None:
            relay.run.begin_at_turn()
            obstacle = _NOT_REPLAYED if self._begins_at_answer else _ONLY_THE_ANSWER
            relay.note_forgotten(earlier.lost or AGENT_RESTARTED, obstacle)
        self._opened = await self._opened_context(relay)
        is_needed = self.may_rehearse(earlier)
        may_share = self._watches_history and (self._journal.handoff.attempts > 1 or is_needed)
        self._expected, self._earlier, self._context_tasks = None, earlier, None
        self._is_first, self._previous = earlier.previous == "" and not references, earlier.previous or ""
        if not (self._env.config.restores and (is_needed or references or may_share)):
            if earlier.lost:
                relay.note_forgotten(earlier.lost)
            return False
        rehearsal = Rehearsal(self._env, self._agent, self._runs, relay, headers(), self.on_turn)
        try:
            shared = await self._replay_shared(relay.ids, earlier, rehearsal) if may_share else _Replayed()
            if shared.obstacle:
                await self._require_history_review(shared.obstacle)
                relay.note_forgotten(earlier.lost or AGENT_RESTARTED, shared.obstacle)
                return rehearsal.has_played
            referenced = await self._replay_referenced(references, relay.ids, rehearsal)
            turns = shared.turns + referenced.turns
            if is_needed:
                await self._restore(relay, earlier, rehearsal, turns)
            elif earlier.lost:
                relay.note_forgotten(earlier.lost)
            elif turns:
                relay.note_restored({"mode": REPLAY, "turns": turns})
            if referenced.obstacle:
                relay.note_forgotten(earlier.lost or AGENT_RESTARTED, referenced.obstacle)
        except StoreError as error:
            template = "task %s: cannot read its earlier turns: %s"
            log.warning(template, self._journal.task_id, error, extra=self._journal.log_extra())
            if earlier.lost:
                relay.note_forgotten(earlier.lost)
        return rehearsal.has_played

    async def note_splices(self, relay: Relay, earlier: EarlierTasks) -> None:
        """Notes which turns of the conversation need a splice, after ``restore``."""
        rehearsals, self._rehearsals = self._rehearsals, []
        differing = [run.task for run in rehearsals if run.rehearsal.has_differed]
        is_new_loss = self._begins_at_answer or (bool(earlier.lost) and not earlier.is_inherited)
        unproved = earlier.unproved if self._env.config.restores else ""
        if unproved and not relay.has_forgotten:
            relay.note_forgotten(AGENT_RESTARTED, losses.UNPROVED)
        is_new_loss &= self._env.config.restores
        await self.splices.note(relay, earlier.views, differing, unproved, is_new_loss=is_new_loss)

    async def may_act(self, relay: Relay, run: Run, target: str, is_step: bool) -> bool:
        """See ``RunConversation.may_act``."""
        handoff, loss = self._journal.handoff, relay.loss
        if not self._env.config.restores or handoff.fork or loss is None:
            return True
        if self._context_tasks is None:
            context = handoff.dispatched.get("context") or ""
            others = await self._in_order(await self._lookup.all_in(context, self._caller))
            names = [*(view.task_id for _, view in others), handoff.task_id]
            self._context_tasks = [await self._record(name, context) for name in names]
        *earlier, own = tasks = self._context_tasks
        lacks_task = any(task.was_sent and not self._holds(task) for task in earlier)
        is_lost = lacks_task or self._begins_at_answer or bool(own.references)
        if not is_lost or own.may_forget or losses.is_settled(tasks, self._holds):
            return True
        if losses.is_routine(target, tasks, is_step=is_step, is_doubted=not relay.has_forgotten):
            return True
        if run.is_wanted and handoff.state is State.RUNNING and not run.halting:
            notices = [loss, *(task.bound.get("forgotten", {}) for task in reversed(earlier))]
            obstacle = next((notice["obstacle"] for notice in notices if "obstacle" in notice), "")
            self._write_doubt(obstacle, is_shared=False)
            await run.stop()
        return False

    def first_message_params(self, params: Json) -> Json:
        """Returns the run's first message."""
        return as_opening(params, self._opened)

    async def _opened_context(self, relay: Relay) -> str:
        """Returns ``TaskRecord.opened_context`` for a run that repeats the task from its first message."""
        handoff, is_resumed = self._journal.handoff, self._agent.link.durable or relay.run.shown.from_turn
        has_rows = handoff.calls is not None and handoff.calls.has_stores
        if is_resumed or handoff.dispatched.get("context") or not has_rows:
            return ""
        return (await self._record(handoff.task_id, relay.ids.public_context)).opened_context

    async def _restore(self, relay: Relay, earlier: EarlierTasks, rehearsal: Rehearsal, turns: int) -> None:
        handoff = self._journal.handoff
        began_ms = earlier.before_ms or await self._lookup.accepted_at(handoff.task_id) + 1
        conversation = await self._conversation(handoff.dispatched.get("context") or "", began_ms)
        if conversation.lasts and not earlier.before_ms:
            if earlier.lost == OTHER_AGENT:  # its store may be another
                relay.note_forgotten(OTHER_AGENT)
            return
        replayed = await self._replay(conversation, relay.ids, rehearsal)
        turns += replayed.turns
        if turns and not replayed.obstacle:
            relay.note_restored({"mode": REPLAY, "turns": turns})
        if replayed.failed and self._agent.process.history.name:
            await self._require_history_review(replayed.obstacle)
        if replayed.obstacle:
            relay.note_forgotten(earlier.lost, replayed.obstacle)
        elif self._mode == AUTO:  # only then is it known which tasks the process has had
            later = next((task.public for task in conversation.later if not self._holds(task)), "")
            if later or not (turns or self._were_rehearsed(conversation.tasks)):
                relay.note_forgotten(earlier.lost, later and f"task {later} began after it")

    def _holds(self, task: TaskRecord) -> bool:
        """Returns whether the agent's process is known to have had a task, in the context of the new run."""
        process = self._agent.process
        has_had = task.bound.get("process") == process.id or task.task_id in process.rehearsed
        return bool(process.id) and has_had and not self._has_new_context

    def _were_rehearsed(self, tasks: Sequence[TaskRecord]) -> bool:
        return bool(tasks and self._agent.process.id) and tasks[-1].task_id in self._agent.process.rehearsed

    async def _replay_referenced(self, tasks: Iterable[str], ids: IdMap, rehearsal: Rehearsal) -> _Replayed:
        """Replays the lost tasks of other contexts that are referred to, each with the tasks before it."""
        handoff, process, turns = self._journal.handoff, self._agent.process, 0
        if not process.id or self._env.config.saves_files or handoff.has_own_context:
            return _Replayed()
        for task in [*tasks][:BINDING_LOOKUPS_MAX]:
            view = await self._lookup.own_view(task, handoff, self._caller)
            if view is None or view.context_id in ("", ids.public_context) or task in process.rehearsed:
                continue
            bound = await self._lookup.bindings.of(view.task_id, ended=has_ended(view))
            began_ms = await self._lookup.accepted_at(view.task_id)
            referring = await journal_of(self._store, ids.public_task)
            if bound.process == process.id or began_ms > await self._lookup.accepted_at(referring):
                continue
            conversation = await self._conversation(view.context_id, began_ms + 1)
            if not conversation.lasts:
                other = IdMap(task, view.context_id, "", bound.context)
                other.others = ids.others
                if (replayed := await self._replay(conversation, other, rehearsal)).obstacle:
                    return replayed
                turns += replayed.turns
        return _Replayed(turns)

    async def _replay(self, conversation: _Conversation, ids: IdMap, rehearsal: Rehearsal) -> _Replayed:
        """Rehearses the tasks that the agent lacks, unless something stands in the way."""
        if obstacle := await self._replay_obstacle(conversation):
            return _Replayed(0, obstacle)
        named = {task: None for each in self._lacking(conversation.tasks) for task in each.references}
        referenced = await self._replay_referenced(named, ids, rehearsal)
        if referenced.obstacle:
            return _Replayed(0, referenced.obstacle)
        context, process, tries = ids.public_context, self._agent.process, self._agent.interrupted
        async with self._agent.restoring.setdefault(context, asyncio.Lock()):
            if context in process.failures:
                failure, ids.agent_context = process.failures[context]
                return _Replayed(0, failure, failed=True)
            if not (tasks := self._lacking(conversation.tasks)):
                return referenced
            if process.id and tries.get(context, 0) >= TRIES_MAX:
                return _Replayed(0, f"their replay has failed {TRIES_MAX} times")
            # Half a turn may be left in the agent's context. A new one would hide what is stored under its id.
            is_shared = any(each.may_share_context for each in conversation.tasks)
            next_context = ids.agent_context if is_shared else str(uuid4())
            tries[context], turns, failure = tries.get(context, 0) + 1, 0, "their replay was interrupted"
            try:
                is_whole = any(each.has_coding_agent for each in tasks)
                async with self.replaying([each.task_id for each in tasks], is_whole) as self._rewind:
                    turns, failure = await self._rehearse_or_retry(conversation.tasks, tasks, ids, rehearsal)
            except AgentUnavailable:
                tries[context], failure = tries[context] - 1, ""
                raise
            finally:
                for each in tasks if self._rewind else ():
                    if token := process.tokens.get(each.task_id):
                        self._runs.put_back[token] = each.task_id
                self._rewind = None
                if failure and process.id:
                    process.failures[context] = failure, next_context
            if failure:
                ids.agent_context = next_context
                return _Replayed(0, failure, failed=True)
            tries.pop(context, None)
            return _Replayed(turns + referenced.turns)

    def _lacking(self, tasks: Sequence[TaskRecord]) -> Sequence[TaskRecord]:
        """Returns the tasks after the newest one that the agent has had. It was given all before that one."""
        lacking = tasks[max((at + 1 for at, each in enumerate(tasks) if self._holds(each)), default=0) :]
        is_doubted = self._mode == REPLAY and not (lacking or self._were_rehearsed(tasks))
        return tasks if is_doubted or self._journal.handoff.has_own_context else lacking

    async def _replay_obstacle(self, conversation: _Conversation) -> str:
        """Returns why a replay cannot even be tried, or ""."""
        config, calls = self._env.config, self._journal.handoff.calls
        if self.obstacle or not config.recording:
            return self.obstacle or "the recording proxy is off"
        if conversation.tasks and self._agent.process.pool.has_several:
            return SEVERAL_WORKERS
        if conversation.tasks and not conversation.is_complete:
            return f"the context has {RESTORED_TASKS_MAX} tasks or more"
        tasks, late_ms = self._lacking(conversation.tasks), await self._store.get_value(self._agent.late_use_key)
        # Without the hook, only a recorded call shows that the agent does not bypass the proxy.
        has_calls = any(each.sent for each in (calls, *(task.calls for task in tasks)) if each is not None)
        if not (config.has_keeper or has_calls):
            return "the earlier turns have no recorded calls"
        obstacle = repeats.replay_obstacle(tasks, self._repeatable, int(late_ms or 0), needs_hook=self._needs_hook)
        for task in tasks if obstacle.endswith(repeats.UNRECORDED) else ():
            self._explain(task)
        if not (obstacle or self._journal.handoff.has_own_context):
            later = [calls, *(each.calls for each in conversation.later)]
            obstacle = repeats.secret_obstacle(tasks, later, self._repeatable)
        if obstacle or self._mode != AUTO:
            return obstacle
        if tasks and not self._agent.link.ready:  # its start-up code may yet load something
            raise AgentUnavailable("it is still starting")
        loaded = self._agent.process.loaded
        obstacle = repeats.memory_obstacle(conversation.tasks) or repeats.load_obstacle(tasks, loaded)
        lacks_all = bool(tasks) and len(tasks) == len(conversation.tasks)
        return obstacle or (repeats.SAVED if lacks_all and await self._has_loaded(tasks) else "")

    async def _has_loaded(self, tasks: Sequence[TaskRecord]) -> bool:
        """Returns whether the agent has read a file about a conversation. A replay would then double its turns.

        Raises:
            AgentUnavailable: the agent's keeper is gone.
        """
        files = repeats.possible_histories(tasks, self._agent.process.files, self._repeatable)
        if not (files and tasks[-1].context):
            return False
        found = await self._env.agent_side.ask_or(None, naming, files, tasks[-1].context, tasks[0].began_ms / 1000)
        if found is None:
            raise AgentUnavailable("it has ended")
        if found:
            text = "task %s: its earlier turns are not replayed, because the agent has loaded them from %r"
            log.info(text, self._journal.task_id, found, extra=self._journal.log_extra())
        return bool(found)

    def _explain(self, task: TaskRecord) -> None:
        """Logs what keeps a task from being replayed. The notice cannot name it, because clients read that.

        An agent that stores its own history gets no advice: a replay would write that history twice.
        """
        uses = repeats.unrecorded_uses(task.calls, self._repeatable, is_hooked=task.is_hooked)
        if uses and not any(covers_file(task.calls.books, name) for _, name in uses):
            text = visible(repeats.in_words(uses), _EXPLAINED_MAX)
            log.warning("task %s cannot be replayed: %s", task.task_id, text, extra=self._journal.log_extra())

    async def _rehearse_or_retry(
        self, tasks: Sequence[TaskRecord], lacking: Sequence[TaskRecord], ids: IdMap, rehearsal: Rehearsal
    ) -> tuple[int, str]:
        agent_has_turns = bool(ids.others)
        turns, failure = await self._rehearse(lacking, ids, rehearsal, None if tasks[0].references else tasks[0])
        if failure and self._mode == REPLAY and rehearsal.missed and (agent_has_turns or not turns):
            # The agent may already have turns in this context: from before a takeover, or in a shared store.
            obstacle = repeats.replay_obstacle(tasks, self._repeatable, 0, needs_hook=self._needs_hook)
            if not obstacle:
                ids.agent_context = str(uuid4())
                return await self._rehearse(tasks, ids, rehearsal)
        return turns, failure

    async def _rehearse(
        self, tasks: Sequence[TaskRecord], ids: IdMap, rehearsal: Rehearsal, first: TaskRecord | None = None
    ) -> tuple[int, str]:
        played, process, previous = 0, self._agent.process, ""
        if not self._has_read_own:  # for the draws that it has noted
            await self._record(self._journal.task_id, "")
        async with aclosing(self._read_ahead(tasks)) as scripts:
            async for task, turns, entries in scripts:
                ids.others |= {
                    each: process.rehearsed[each][0] for each in task.references if each in process.rehearsed
                }
                if process.id and process is not self._agent.process:
                    raise AgentUnavailable("it has been restarted")
                prepare = partial(
                    self._prepare_rehearsal, ids.public_context, previous, entries, is_first=task is first
                )
                failure = await self._give_files(task)
                if failure := failure or await rehearsal.play(turns, ids, prepare, task.opened_context):
                    return played, f"task {task.public}: {failure}"
                process.history.served.add(task.task_id)
                if process.id and not self._journal.handoff.has_own_context:
                    agent_task = self._agent.run_ids[turns.public] = ids.others.get(turns.public, "")
                    process.rehearsed[task.task_id] = process.rehearsed[turns.public] = (
                        agent_task,
                        ids.agent_context,
                    )
                played, previous = played + len(turns.turns), task.task_id
        if self._runs.outputs is not None:
            conversation = conversation_of(self._journal.handoff, ids.public_context)
            self._runs.outputs.note_restored([each.task_id for each in tasks], conversation)
        return played, ""

    async def _read_ahead(self, tasks: Sequence[TaskRecord]) -> AsyncGenerator[_Script]:
        """Yields each task's script, and reads the next one while the agent works."""

        async def read(task: TaskRecord) -> _Script:
            script = await self._script(task)
            may_differ = task.calls.has_calls and any(run.rehearsal.has_differed for run in self._rehearsals[-2:])
            if self._runs.resumes is not None and script.entries and may_differ:
                await self._runs.resumes.has_loops(task.task_id)  # it keeps them for the first model call
            return script

        readings = (begin(read(task)) for task in tasks)
        reading = next(readings, None)
        try:
            while reading is not None:
                script = await reading
                is_erased = not await self._store.entries(script.task.task_id, 0, 1)  # since it was read
                reading = next(readings, None)
                yield await self._script(script.task) if is_erased else script
        finally:
            await cancel_and_wait(reading)

    async def _give_files(self, task: TaskRecord) -> str:
        """Gives a task its files for a replay. Returns why it must not be replayed, or ""."""
        try:
            if self._rewind is not None:
                await self._rewind.before_task(task.task_id)
            elif task.has_coding_agent and self._env.config.saves_files:
                return _NO_FILES
        except WorkspaceError as error:
            log.warning("task %s cannot be replayed: %s", task.task_id, error, extra=self._journal.log_extra())
            return _NO_FILES
        return ""

    def _prepare_rehearsal(
        self, context: str, previous: str, entries: Sequence[Entry], run: Run, *, is_first: bool
    ) -> None:
        self._rehearsals.append(run)
        run.conversation.previous, run.rehearsal.entries = previous, entries
        run.rehearsal.on_replay = partial(self._rewind.before_step, run) if self._rewind else None
        run.rehearsal.left = [*self._left.get(run.task, {}).values()]
        run.rehearsal.affected = self._affected
        run.rehearsal.gets_secrets = self._env.is_supervised and not self._journal.handoff.has_own_context
        self._watch(self._agent.process, run, lambda: context, is_first=is_first)

    # --- One history for all conversations. ----------------------------------------------------------------------

    @property
    def _watches_history(self) -> bool:
        """Whether a shared history is looked for. With a workspace, the files may be what the agent remembers."""
        config, pool = self._env.config, self._agent.process.pool
        return self._mode == AUTO and config.has_keeper and not (config.saves_files or pool.has_several)

    async def before_send(self, process: AgentProcess | None, new_run: Run | None) -> bool:
        """Notes a message of the task, once its process may get it. Returns whether that may have taken long."""
        if process is None or not process.id:
            return False
        history = process.history
        must_wait = history.restoring.locked()
        async with history.restoring:
            history.served.add(self._journal.task_id)
        if new_run is not None:
            before = history.served.tasks[-2:-1] if history.name else ()
            new_run.conversation.previous = next(iter(before), self._previous)
            self._watch(process, new_run, new_run.conversation.context, is_first=self._is_first)
        await history.save(self._store)
        return must_wait or bool(history.name)

    def _watch(self, process: AgentProcess, run: Run, context: Callable[[], str], *, is_first: bool) -> None:
        """Notes a new run. Only a conversation's first task can show that others are remembered."""
        history, process.tokens[run.task] = process.history, run.token
        expected = self._expected if run.journal is not None else None

        async def on_prompt(prompt: object, has_read: bool) -> None:
            is_lost = expected is not None and not expected.is_remembered(run.messages()[0], prompt)
            if is_lost and await self._may_need_review() and run.is_wanted:
                self._write_doubt(shared_history.NOT_KEPT)
                await run.stop()
            if (
                not has_read
                and history.is_remembering(run.task, context, run.messages()[0], prompt)
                and is_first
                and not history.name
            ):
                history.note_shared(process.id, self._env.clock.wall_ms())
                if not history.restoring.locked():  # ``find`` would prefer this partial list to the lost one
                    await history.save(self._store)

        run.conversation.on_prompt = (
            on_prompt if self._watches_history and (expected or not history.name) else None
        )

    async def _replay_shared(self, ids: IdMap, earlier: EarlierTasks, rehearsal: Rehearsal) -> _Replayed:
        """Replays the tasks of the lost process that had this task or its conversation, if it shared a history."""
        handoff, history = self._journal.handoff, self._agent.process.history
        if handoff.has_own_context or not (names := await self._store.value_names(shared_history.PREFIX)):
            return _Replayed()
        try:
            own = await self._record(handoff.task_id, ids.public_context)
            conversation = await self._conversation(handoff.dispatched.get("context") or "", own.began_ms + 1)
            previous = conversation.tasks[-1] if conversation.tasks and earlier.lost else TaskRecord("")
            found = await find(self._store, names, own.task_id, own.bound.get("process", ""))
            found = found or await find(self._store, names, previous.task_id, previous.bound.get("process", ""))
            if found is None or found[0] == history.name or conversation.lasts or own.calls.has_lasting_session:
                return _Replayed()
            needed, others = found[1].split(own.task_id, previous.task_id)
            async with history.restoring:
                replayed = await self._replay_served(found[1], needed, ids, rehearsal)
                if replayed.obstacle == shared_history.ELSEWHERE and await self.splices.share(found[1]):
                    self._expected = None
                if replayed.obstacle:
                    return replayed
                more, self._expected = await self._replay_served(found[1], others, ids, rehearsal), None
        except StoreError as error:
            self._write_doubt("the store could not be read")
            raise HistoryLost from error
        if more.failed:  # half a turn is left in the history
            return more
        self._agent.interrupted.pop(shared_history.PREFIX, None)
        await self.splices.await_earlier([*needed, own.task_id] if own.task_id in found[1].tasks else ())
        return _Replayed(replayed.turns + more.turns)

    async def _replay_served(
        self, lost: Served, tasks: Sequence[str], ids: IdMap, rehearsal: Rehearsal
    ) -> _Replayed:
        """Replays those of a lost history's tasks that the agent lacks. One that is at work runs again anyway."""
        process, handoff, tries = self._agent.process, self._journal.handoff, self._agent.interrupted
        history, lacking, has_foreign_tasks = process.history, list[tuple[TaskRecord, str]](), False
        for task in (each for each in tasks if each not in history.served.tasks):
            view = await self._lookup.own_view(task, handoff, self._caller)
            has_foreign_tasks |= view is None
            if view is not None and (view.task_state in ENDS_STREAM or has_ended(view)):
                lacking.append((await self._record(task, view.context_id), view.context_id))
        records = [each for each, _ in lacking if each.was_sent]
        if not (records or has_foreign_tasks) and (lost.is_whole or history.served.tasks):
            return _Replayed()
        if any(each.calls.has_lasting_session for each in records):
            return _Replayed()
        ledgers = (handoff.calls, *(each.calls for each in records))
        has_uses = any(repeats.unrecorded_uses(each, self._repeatable, is_hooked=True) for each in ledgers)
        has_rows = any(database_of(target) for each in records for target in each.calls.affected)
        if has_uses or has_rows or not all(each.is_hooked for each in records):
            last = (await self._script(records[-1])).turns.turns[-1].params["message"] if records else {}
            self._expected = Sample.of(last, last.get("parts"))
            return _Replayed(0, shared_history.ELSEWHERE)
        late_ms, key = int(await self._store.get_value(self._agent.late_use_key) or 0), shared_history.PREFIX
        if obstacle := (
            history.failure
            or lost.obstacle(tasks, history.served.tasks)
            or "it has tasks of other callers, or tasks that are no longer stored" * has_foreign_tasks
            or f"its replay has failed {TRIES_MAX} times" * (tries.get(key, 0) >= TRIES_MAX)
            or repeats.replay_obstacle(records, self._repeatable, late_ms, needs_hook=True)
        ):
            return _Replayed(0, obstacle)
        turns, tries[key], history.failure = 0, tries.get(key, 0) + 1, "its replay was interrupted"
        for record, context in lacking:
            other = IdMap(record.task_id, context, "", record.bound.get("context", ""))
            other.others = ids.others
            try:
                played, failure = await self._rehearse([record] * record.was_sent, other, rehearsal)
            except AgentUnavailable:
                if not history.served.tasks:  # the process may not be listening yet
                    tries[key], history.failure = tries[key] - 1, ""
                raise
            if failure:
                history.failure = failure
                return _Replayed(turns, failure, failed=True)
            turns += played
            history.replayed_contexts.add(context)
            if len(history.replayed_contexts) > 1 and not history.name:  # their prompts are as they were
                history.note_shared(process.id, self._env.clock.wall_ms())
        history.failure = ""
        return _Replayed(turns)

    async def _require_history_review(self, obstacle: str) -> None:
        """Asks for a review of a lost shared history, unless an operator has given that or it may not be lost.

        The run's first prompt then shows whether it is.

        Raises:
            HistoryLost: the journal asks for it.
        """
        if obstacle != shared_history.ELSEWHERE and await self._may_need_review():
            self._write_doubt(obstacle)
            raise HistoryLost

    async def _may_need_review(self) -> bool:
        return not (await self._record(self._journal.task_id, "")).may_forget

    def _write_doubt(self, obstacle: str, *, is_shared: bool = True) -> None:
        self._journal.write_calls(write(shared_history.doubt_entry(obstacle, is_shared=is_shared)))

    # --- MCP sessions. -------------------------------------------------------------------------------------------

    async def conversation(self) -> Conversation:
        """See ``Run.conversation``."""
        handoff, lookup = self._journal.handoff, self._lookup
        views = [*await lookup.tasks_in(handoff.dispatched.get("context") or "", handoff, self._caller)]
        for task in references_of(handoff)[:BINDING_LOOKUPS_MAX]:
            views += filter(None, [await lookup.own_view(task, handoff, self._caller)])
        if self._earlier.before_ms:
            views = await lookup.begun_before(views, self._earlier.before_ms)
        tasks = {each.task_id: has_ended(each) for each in reversed(views) if each.task_id != handoff.task_id}
        may_continue = not handoff.has_own_context or RETRY in handoff.fork
        return Conversation([*tasks.items()], self._is_lost, self._agent.process.sessions, may_continue)

    def _is_lost(self, bound: Binding, is_own: bool) -> bool:
        process, earlier = self._agent.process, self._earlier
        if bound.process and process.id:
            return bound.process != process.id
        is_forgotten = bool(earlier.lost) and not (is_own or (earlier.is_inherited and bound.forgotten))
        return is_forgotten or bound.endpoint != self._agent.endpoint or bound.at < process.since

    # --- Reading the journals. -----------------------------------------------------------------------------------

    async def _conversation(self, context: str, before_ms: int) -> _Conversation:
        views = await self._lookup.tasks_in(context, self._journal.handoff, self._caller)
        idle, records = self._idle(views), list[TaskRecord]()
        for at in range(0, len(idle), _READ_AT_ONCE):
            batch = idle[at : at + _READ_AT_ONCE]
            records += await asyncio.gather(*(self._read_record(view.task_id, context) for view in batch))
        tasks, later = list[TaskRecord](), list[TaskRecord]()
        for record in sorted(records, key=lambda record: record.began_ms):
            self._note(record)
            if record.was_sent:
                (tasks if record.began_ms < before_ms else later).append(record)
        return _Conversation(tasks, later, len(views) < RESTORED_TASKS_MAX)

    def _idle(self, views: Sequence[TaskView]) -> list[TaskView]:
        idle = (view for view in reversed(views) if view.task_state in ENDS_STREAM or has_ended(view))
        return [view for view in idle if view.task_id != self._journal.task_id]

    async def _in_order(self, views: Sequence[TaskView]) -> list[tuple[int, TaskView]]:
        """Returns the other tasks that are not at work, each with the time of its start."""
        found = [(await self._lookup.accepted_at(each.task_id), each) for each in self._idle(views)]
        return sorted(found, key=lambda each: each[0])

    async def _record(self, task: str, context: str) -> TaskRecord:
        self._note(record := await self._read_record(task, context))
        return record

    async def _read_record(self, task: str, context: str) -> TaskRecord:
        record = TaskRecord(task, context, self._searched)
        async for entry in entries_of(self._store, task):
            record.apply(entry)
        if self._env.config.workspace.per_context:  # the sidecar has named the context to the agent
            record.opened_context = ""
        record.has_late_use = bool(await self._store.get_value(LATE_TASK_KEY + task))
        return record

    def _note(self, record: TaskRecord) -> None:
        self._has_read_own |= record.task_id == self._journal.task_id
        self._affected |= record.calls.affected
        for body in record.left:
            self._left.setdefault(body["after"], {})[body.get("sealed", "")] = body

    async def _script(self, task: TaskRecord) -> _Script:
        turns, entries, size = TaskTurns(task.task_id), list[Entry](), 0
        async for entry in entries_of(self._store, task.task_id):
            turns.apply(entry)
            size += len(entry.body or b"")
            if size <= _KEPT_BYTES_MAX:
                entries.append(entry)
        turns.end_turn()
        return _Script(task, turns, entries if size <= _KEPT_BYTES_MAX else ())
