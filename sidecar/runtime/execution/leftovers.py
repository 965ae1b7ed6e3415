"""Keeps a re-run from meeting what a stopped run of its task has left in the memory of a process that lives on.

A restart clears everything, but other conversations must then be restored. So beside those, the re-run gets a new
context at the agent. If it needs the old context, it waits until the agent can restart without a loss.
"""

from __future__ import annotations

import asyncio
import logging

from bridge.a2a.turns.repeats import unreplayable_uses
from sidecar.base.errors import AgentUnavailable
from sidecar.runtime.agent_state.local_agent import AgentProcess, LocalAgent
from sidecar.runtime.agent_state.runs import Run, Runs
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal

log = logging.getLogger(__name__)

PATIENCE_S = 60.0
"""How long a restart waits for a moment without other runs. Then it moves them, as a drain does."""
POLL_S = 0.05


class Leftovers:
    """Notes what one task leaves in the agent's process, and restarts the agent for it."""

    def __init__(self, env: Environment, agent: LocalAgent, runs: Runs, journal: OwnedJournal) -> None:
        self._env, self._agent, self._runs, self._journal = env, agent, runs, journal

    def note(self, run: Run, *, was_sent_here: bool) -> None:
        """Notes a run that is no longer followed. With ``was_sent_here``, this process was sent its message."""
        process, handoff = self._agent.process, self._journal.handoff
        is_accepted = handoff.binding.process == process.id
        if run.was_turned_away or not (process.id and (is_accepted or (was_sent_here and run.steps is not None))):
            return
        if handoff.terminal is None:
            process.unfinished[run.task] = None
        else:
            process.unfinished.pop(run.task, None)
        if not self._is_restorable():
            process.note_irreplaceable(run.task)

    def _is_restorable(self) -> bool:
        """Returns whether the agent's next process could be given the task's turns."""
        handoff, config = self._journal.handoff, self._env.config
        bound, calls = handoff.bound or {}, handoff.calls
        if calls is not None and calls.has_lasting_session:
            return True
        has_uses = unreplayable_uses(calls, config.record.rules().repeatable, is_hooked=True)
        has_obstacle = has_uses or handoff.coverage.unreplayable or handoff.cancel or "forgotten" in bound
        return config.restores and self._agent.process.is_hooked and not has_obstacle

    @property
    def exist(self) -> bool:
        """Whether a new run would meet them. A stored session is set back, and a checkpoint replaces memory."""
        process, calls = self._agent.process, self._journal.handoff.calls
        if self._journal.task_id not in process.unfinished or self._env.config.offline:
            return False
        is_stored = calls is not None and (calls.has_lasting_session or bool(calls.coding_agents))
        return not (is_stored or self._agent.link.durable or process.pool.has_several)

    @property
    def is_alone(self) -> bool:
        """Whether the process has served only this task, so that a restart concerns nobody else."""
        process = self._agent.process
        served = process.tokens.keys() - process.rehearsed.keys()
        return served <= {self._journal.task_id} and self._may_restart(process)

    async def restart(self) -> None:
        """Restarts the agent when no other run is at work. Returns if another task would lose something by that.

        Raises:
            AgentUnavailable: the agent is being restarted.
        """
        process, task, now = self._agent.process, self._journal.task_id, self._env.clock.monotonic
        deadline = now() + PATIENCE_S
        try:
            while process is self._agent.process:
                others, supervisor = [*self._runs.active.values()], self._agent.workers.supervisor
                is_due = now() > deadline
                # A child may need this process before its parent can stop.
                is_blocked = is_due and any(each.calls.child_waits for each in others)
                if supervisor is None or is_blocked or not self._may_restart(process):
                    return
                if not others:
                    template = "task %s: restarting the agent, which may remember a part of its stopped run"
                    log.info(template, task, extra=self._journal.log_extra())
                    supervisor.restart()
                    break
                if is_due:
                    process.restarts_for.add(task)
                    for each in others:
                        each.owner.hand_over()
                await asyncio.sleep(POLL_S)
        finally:
            process.restarts_for.discard(task)
        raise AgentUnavailable("it is being restarted")

    def _may_restart(self, process: AgentProcess) -> bool:
        """Returns whether every other task and conversation would survive a restart whole."""
        if process.is_inherited or process.irreplaceable - {self._journal.task_id} or self._runs.between_turns:
            return False
        journals = (each.journal for each in self._runs.active.values())
        return all(each is None or self._env.may_move(each.handoff) for each in journals)

    async def await_restart(self) -> None:
        """Keeps a new run from a process whose runs are being moved for another task's restart."""
        process = self._agent.process
        while process.restarts_for and process is self._agent.process:  # noqa: ASYNC110 - it has no event
            await asyncio.sleep(POLL_S)
        if process is not self._agent.process:
            raise AgentUnavailable("it is being restarted")
