"""Before a new run: has its resume planned, and notes which turns its model requests must have mended."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence

from bridge.a2a.protocol.dialect import ENDS_STREAM
from bridge.a2a.turns.shared_history import Served
from bridge.resume.losses import changes_memory
from bridge.resume.requests import with_loss, with_tasks
from sidecar.base.errors import StoreError
from sidecar.base.records import Caller, Json, TaskView
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.lookups import ContextLookup, has_ended
from sidecar.runtime.agent_state.runs import POLL_S, ResumePlanner, Runs
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journals.journal import OwnedJournal

log = logging.getLogger(__name__)

ORDER_WAIT_S = 30.0
"""How long a task waits for earlier ones in a shared history. Those may be in review, or at another agent."""


class ConversationSplices:
    """Does that for one task. Only stored requests can be spliced."""

    def __init__(
        self, env: Environment, agent: LocalAgent, runs: Runs, lookup: ContextLookup, journal: OwnedJournal,
        caller: Caller,
    ) -> None:  # fmt: skip
        self._config, self._clock, self._agent = env.config, env.clock, agent
        self._runs, self._lookup, self._journal, self._caller = runs, lookup, journal, caller
        self._resumes = runs.resumes if env.config.recording else None
        self._is_compared = env.compares_prompts(journal.handoff)

    async def plan(self, relay: Relay) -> bool:
        """Plans a re-run, and warns of what it repeats. Returns False if the journal asks for a review first.

        Raises:
            StoreError: the journal cannot be read.
        """
        handoff = self._journal.handoff
        if handoff.attempts > 1 and self._resumes is not None and not await self._resumes.plan(self._journal):
            return False
        calls = handoff.calls
        if self._resumes and calls and "skipped" in (calls.resumed or {}) and relay.run.shown.artifacts:
            await self._journal.written()
            relay.run.narrations.answers = await self._resumes.answers(handoff.task_id)
        skips_all = calls is not None and calls.resumed is not None and "repeats" not in calls.resumed
        if not skips_all or (calls is not None and calls.has_command):
            relay.note_local_changes()
        if not skips_all or handoff.coverage.has_gap:
            relay.note_repeats(self._config)
        return True

    async def may_begin(self, relay: Relay) -> bool:
        """See ``ResumePlanner.may_begin``."""
        from_turn = relay.run.shown.from_turn
        return self._resumes is None or await self._resumes.may_begin(self._journal, from_turn=from_turn)

    async def conditions(self, *, from_answer: bool, from_turn: bool) -> list[Json]:
        """See ``ResumePlanner.conditions``."""
        if self._resumes is None:
            return []
        return await self._resumes.conditions(self._journal, from_answer=from_answer, from_turn=from_turn)

    async def may_mend(self, tasks: Sequence[str]) -> bool:
        """Returns whether a splice may make up for the loss of some earlier tasks, given oldest first."""
        if self._resumes is None or self._is_compared or not self._config.stores_requests:
            return False
        return await self._resumes.has_loops(tasks[-1]) and not await self._kept_memory(self._resumes, tasks)

    async def _kept_memory(self, resumes: ResumePlanner, tasks: Sequence[str]) -> bool:
        """Returns whether a tool of some tasks has kept something only in the agent's memory."""
        for task in tasks:
            if changes_memory(await resumes.untraced_tools(task, is_open=task == self._journal.task_id)):
                return True
        return False

    async def plan_from_answer(self) -> bool:
        """Like ``plan``, once it is known that the run is sent only the client's last answer."""
        return self._resumes is None or await self._resumes.plan(self._journal, from_answer=True)

    async def asks_by_answering(self, task: str, *, is_waiting: bool) -> tuple[bool, bool]:
        """See ``ResumePlanner.asks_by_answering``."""
        if self._resumes is None or self._is_compared:
            return False, False
        return await self._resumes.asks_by_answering(task, is_waiting=is_waiting)

    async def share(self, lost: Served) -> bool:
        """Has the model given a history that all conversations have shared, if it is all the caller's.

        Returns:
            Whether it will be given.

        Raises:
            StoreError: the journals cannot be read.
        """
        process, handoff = self._agent.process, self._journal.handoff
        history, ended, at_work = process.history, list[str](), list[str]()
        if self._resumes is None or not lost.is_whole or history.splices:
            return await self._shared() is not None
        for task in lost.tasks:
            if (view := await self._lookup.own_view(task, handoff, self._caller)) is None:
                return False
            has_turn = (view.task_state in ENDS_STREAM or has_ended(view)) and task not in history.served.tasks
            (ended if has_turn else at_work).append(task)
        if not (ended and await self._resumes.has_loops(ended[-1])):
            return False
        first = next(iter(history.served.tasks), handoff.task_id)
        loss = {"task": first, "turn": 0, "before": ended[-1], "is_shared": True}
        history.splices = with_tasks(with_loss({}, loss), at_work)
        if not history.name:
            history.note_shared(process.id, self._clock.wall_ms())
        return True

    async def _shared(self) -> Json | None:
        """Returns the member ``splices`` of the agent's process, if it is about the caller's tasks."""
        if member := self._agent.process.history.splices:
            view = await self._lookup.own_view(member["lost"][0]["before"], self._journal.handoff, self._caller)
            return None if view is None else member
        return None

    async def await_earlier(self, tasks: Sequence[str]) -> None:
        """Lets the tasks that were before this one in a shared history reach their model first."""
        task, served, now = self._journal.task_id, self._agent.process.history.served, self._clock.monotonic
        deadline, earlier = now() + ORDER_WAIT_S, tasks[: tasks.index(task)] if task in tasks else ()
        for other in earlier:
            while now() < deadline:
                runs = (run for run in self._runs.active.values() if run.task == other)
                if other in served.tasks and all(run.conversation.has_called_model for run in runs):
                    break
                await asyncio.sleep(POLL_S)

    async def note(
        self, relay: Relay, earlier: Sequence[TaskView], rehearsed: Sequence[str], unproved: str, *,
        is_new_loss: bool,
    ) -> None:  # fmt: skip
        """Gives a new run its member ``splices``.

        Args:
            relay: that of the run.
            earlier: the caller's other tasks in the context, newest first.
            rehearsed: the tasks that the agent has just run again with other prompts.
            unproved: see ``EarlierTasks``. A request is searched for that task's answer, but never given it.
            is_new_loss: the agent's process has had no turn of the conversation.
        """
        handoff, resumes = self._journal.handoff, self._resumes
        if resumes is None or self._is_compared or not self._config.stores_requests:
            return
        member, may_get_turns = relay.splices, not is_new_loss
        try:
            if (shared := await self._shared()) is not None:
                member, is_new_loss, may_get_turns = shared, False, True
                await self.await_earlier(member.get("tasks", []))
            elif earlier and not member:
                member = (await self._lookup.bindings.of(earlier[0].task_id, ended=has_ended(earlier[0]))).splices
            has_calls = handoff.attempts > 1 and handoff.calls is not None and handoff.calls.has_calls
            member = with_tasks(member, [*rehearsed, *[handoff.task_id] * has_calls])
            loss = self._loss(relay, earlier) if is_new_loss and relay.has_forgotten else None
            foreign = {"task": handoff.task_id, "turn": 0, "before": unproved, "is_unproved": True}
            for lost in filter(None, [loss, foreign if unproved else None]):
                if may_get_turns := await resumes.has_loops(lost["before"]):
                    member = with_loss(member, lost)
            if relay.has_forgotten and may_get_turns and "lost" in member:
                await self._doubt_loss(relay, resumes)
        except StoreError as error:
            text = "task %s: cannot read its earlier turns: %s"
            log.warning(text, handoff.task_id, error, extra=self._journal.log_extra())
        relay.note_splices(member)

    async def _doubt_loss(self, relay: Relay, resumes: ResumePlanner) -> None:
        """Lets the run's first prompt decide on the loss, unless a tool has kept something in the lost memory."""
        own, shown = self._journal.task_id, relay.run.shown
        views = await self._lookup.all_in(self._journal.handoff.dispatched.get("context") or "", self._caller)
        others = [view.task_id for view in views if view.task_id != own]
        if not await self._kept_memory(resumes, [*others, own] if shown.from_turn else others):
            relay.doubt_loss(len(others) + sum(bool(question.answer) for question in shown.questions))

    def _loss(self, relay: Relay, earlier: Sequence[TaskView]) -> Json | None:
        task, shown = self._journal.task_id, relay.run.shown
        if shown.from_turn:
            return {"task": task, "turn": sum(bool(each.answer) for each in shown.questions), "before": task}
        if not earlier:
            return None
        return {"task": task, "turn": 0, "before": earlier[0].task_id, "is_later": len(earlier) > 1}
