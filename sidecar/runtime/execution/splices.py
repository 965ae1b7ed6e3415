"""Before a new run: has its resume planned, and notes which turns its model requests must have mended."""

from __future__ import annotations

import logging
from collections.abc import Sequence

from bridge.resume.requests import with_loss, with_tasks
from sidecar.errors import StoreError
from sidecar.records import Json, TaskView
from sidecar.runtime.agent_state.lookups import ContextLookup, has_ended
from sidecar.runtime.agent_state.runs import Runs
from sidecar.runtime.environment import Environment
from sidecar.runtime.execution.relay import Relay
from sidecar.runtime.journals.journal import OwnedJournal

log = logging.getLogger(__name__)


class ConversationSplices:
    """Does that for one task. Only stored requests can be spliced."""

    def __init__(self, env: Environment, runs: Runs, lookup: ContextLookup, journal: OwnedJournal) -> None:
        self._config, self._lookup, self._journal = env.config, lookup, journal
        self._resumes = runs.resumes if env.config.recording else None

    async def plan(self, relay: Relay) -> bool:
        """Plans a re-run, and warns of what it repeats. Returns False if the journal asks for a review first.

        Raises:
            StoreError: the journal cannot be read.
        """
        handoff = self._journal.handoff
        if handoff.attempts > 1 and self._resumes is not None and not await self._resumes.plan(self._journal):
            return False
        calls = handoff.calls
        skips_all = calls is not None and calls.resumed is not None and "repeats" not in calls.resumed
        if not skips_all or (calls is not None and calls.has_command):
            relay.note_local_changes()
        if not skips_all or handoff.coverage.has_gap:
            relay.note_repeats(self._config)
        return True

    async def asks_by_answering(self, task: str, *, is_waiting: bool) -> tuple[bool, bool]:
        """See ``ResumePlanner.asks_by_answering``."""
        if self._resumes is None or self._journal.handoff.fork:
            return False, False
        return await self._resumes.asks_by_answering(task, is_waiting=is_waiting)

    async def note(
        self, relay: Relay, earlier: Sequence[TaskView], rehearsed: Sequence[str], *, is_new_loss: bool
    ) -> None:
        """Gives a new run its member ``splices``.

        Args:
            relay: that of the run.
            earlier: the caller's other tasks in the context, newest first.
            rehearsed: the tasks that the agent has just run again with other prompts.
            is_new_loss: the agent's process has had no turn of the conversation.
        """
        handoff, resumes = self._journal.handoff, self._resumes
        if resumes is None or handoff.fork or not self._config.stores_requests:
            return
        member = relay.splices
        try:
            if earlier and not member:
                member = (await self._lookup.bindings.of(earlier[0].task_id, ended=has_ended(earlier[0]))).splices
            has_calls = handoff.attempts > 1 and handoff.calls is not None and handoff.calls.has_calls
            member = with_tasks(member, [*rehearsed, *[handoff.task_id] * has_calls])
            loss = self._loss(relay, earlier) if is_new_loss and relay.has_forgotten else None
            if loss is not None and await resumes.has_loops(loss["before"]):
                member = with_loss(member, loss)
                relay.doubt_loss()
        except StoreError as error:
            text = "task %s: cannot read its earlier turns: %s"
            log.warning(text, handoff.task_id, error, extra=self._journal.log_extra())
        relay.note_splices(member)

    def _loss(self, relay: Relay, earlier: Sequence[TaskView]) -> Json | None:
        task, shown = self._journal.task_id, relay.run.shown
        if shown.from_turn:
            return {"task": task, "turn": sum(bool(each.answer) for each in shown.questions), "before": task}
        if not earlier:
            return None
        return {"task": task, "turn": 0, "before": earlier[0].task_id, "is_later": len(earlier) > 1}
