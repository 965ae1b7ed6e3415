"""Decides whether a run that has outlived its sidecar may have had calls fail while that sidecar was down.

Without a keeper, an agent goes on while its proxy is down, and its calls fail. Its reaction to those failures
must not become the task's result, so such a run is given up, and the task runs again.
"""

from __future__ import annotations

import logging

from bridge.a2a.protocol.dialect import ENDS_STREAM, FAILED
from bridge.journal import Kind
from sidecar.base.ports import EntryReader
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import token_of_run
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal, entries_of

log = logging.getLogger(__name__)


class DowntimeCheck:
    """Adds a task's run to ``LocalAgent.refused_runs`` if its calls may have failed for want of a sidecar."""

    def __init__(self, env: Environment, agent: LocalAgent, store: EntryReader, journal: OwnedJournal) -> None:
        self._env, self._agent, self._store, self._journal = env, agent, store, journal
        self._was_down, self._doubted = False, ""

    @property
    def is_in_doubt(self) -> bool:
        """Whether the run goes on although one of its calls may have failed."""
        return self._doubted == self._token

    @property
    def _token(self) -> str:
        return token_of_run(self._journal.task_id, self._journal.handoff.attempts)

    async def before_attach(self) -> None:
        """Checks whether another sidecar process was the last to serve the run."""
        env, journal, self._was_down = self._env, self._journal, False
        if env.is_supervised or not env.config.recording or not env.may_repeat(journal.handoff):
            return
        async for entry in entries_of(self._store, journal.task_id):
            if entry.fence != journal.fence and entry.kind in (Kind.BOUND, Kind.CALL):
                self._was_down = entry.fence.session != journal.fence.session

    def before_accepting(self, state: str) -> None:
        """Completes the check, once the agent has shown its Task in this state."""
        was_down, self._was_down = self._was_down, False
        if not was_down:
            return
        handoff = self._journal.handoff
        # An agent that is not known to use the proxy would repeat unrecorded work, perhaps for no reason.
        uses_proxy = handoff.coverage.is_hooked or (handoff.calls is not None and handoff.calls.has_calls)
        if state in ENDS_STREAM if uses_proxy else state == FAILED:
            self._agent.refused_runs[self._token] = None
            self._log("is given up, because one of its calls may have failed while the sidecar was down")
        else:
            self._doubted = self._token
            self._log("goes on, although one of its calls may have failed while the sidecar was down")

    def _log(self, text: str) -> None:
        log.warning("task %s: its run %s", self._journal.task_id, text, extra=self._journal.log_extra())
