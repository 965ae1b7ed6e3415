"""The memo: a sidecar's state about an attached agent's process, which the keeper holds for the next sidecar."""

from __future__ import annotations

from collections.abc import Callable
from itertools import islice
from typing import NamedTuple

from bridge.a2a.turns.shared_history import Served
from sidecar.base.util.background import spawn
from sidecar.host.agent_side.workers import ServingProcess
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.agent_state.runs import Run, Runs
from sidecar.runtime.agent_state.workers import Pool

REPLAYS_MAX, TOKENS_MAX = 1000, 100
"""A memo is sent whenever the agent becomes idle, so it must stay small."""


class ProcessMemo(NamedTuple):
    """The members of an ``AgentProcess``, of its ``ProcessHistory`` and of its ``Pool``.

    Attributes:
        stopped: the tokens of its runs that were canceled, or wait for an answer. All others have finished.
    """

    since: int
    id: str
    is_hooked: bool
    rehearsed: dict[str, tuple[str, str]]
    failures: dict[str, tuple[str, str]]
    tokens: dict[str, str]
    served: Served
    history_name: str
    history_failure: str
    members: list[ServingProcess]
    has_several: bool
    stopped: list[str]


class MemoWriter:
    """Leaves a memo while the process is between turns, and takes it back before the process gets a message.

    Args:
        has_secrets: returns whether the process holds replayed secrets, which only this sidecar guards.

    Attributes:
        leave: hands the memo, or None, to the agent's keeper.
    """

    def __init__(self, agent: LocalAgent, runs: Runs, has_secrets: Callable[[], bool]) -> None:
        self._agent, self._runs, self._has_secrets = agent, runs, has_secrets
        self.leave: Callable[[ProcessMemo | None], None] = lambda _: None
        self._unsettled: set[Run] = set()
        self._interrupted = ""  # the id of a process that has half a turn in its memory
        runs.on_change = self._on_change

    def update(self) -> None:
        """Sends the keeper the current memo, or None if the next sidecar must restart the process."""
        process, history = self._agent.process, self._agent.process.history
        has_runs = self._runs.active or self._runs.between_turns or self._unsettled
        is_between_turns = not (has_runs or process.id == self._interrupted)
        is_small = len(process.rehearsed) + len(process.failures) + len(process.stopped) <= REPLAYS_MAX
        if not (is_between_turns and is_small) or self._has_secrets():
            self.leave(None)
            return
        tokens = dict(islice(reversed(process.tokens.items()), TOKENS_MAX))
        self.leave(
            ProcessMemo(
                process.since, process.id, process.is_hooked, {**process.rehearsed}, {**process.failures}, tokens,
                history.served, history.name, history.failure, [*process.pool.members.values()],
                process.pool.has_several, [*process.stopped],
            )
        )  # fmt: skip

    def resume(self, memo: ProcessMemo) -> None:
        """Restores the state about the agent's process from an earlier sidecar's memo."""
        self._agent.link.refused_at = memo.since
        process, history = self._agent.process, self._agent.process.history
        process.id, process.is_hooked = memo.id, memo.is_hooked
        process.rehearsed.update(memo.rehearsed)
        process.stopped, process.is_inherited = {*memo.stopped}, True
        process.failures.update(memo.failures)
        process.tokens.update(reversed(memo.tokens.items()))
        history.served, history.name, history.failure = memo.served, memo.history_name, memo.history_failure
        process.pool = Pool({each.pid: each for each in memo.members}, memo.has_several)  # some may have ended

    def _on_change(self, run: Run) -> None:
        if run.detached.is_set():
            self._unsettled.add(run)
            spawn(self._settle(run))
        else:
            self.leave(None)

    async def _settle(self, run: Run) -> None:
        """A turn whose end is not committed would run again."""
        process, is_over = self._agent.process, run.has_finished or run.token in self._runs.closed
        process.stopped.discard(run.token)
        is_own = process.tokens.get(run.task, run.token if process.is_inherited else "") == run.token
        if is_own and (run.token in self._runs.waiting or not run.has_finished):
            process.stopped.add(run.token)
        is_committed = run.journal is None or await run.journal.written()
        if is_own and not (is_over and is_committed):
            self._interrupted = process.id
        self._unsettled.discard(run)
        self.update()
