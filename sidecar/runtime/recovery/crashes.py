"""Keeps a task that crashes a supervised agent, or has it killed, from using up the other tasks' attempts."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import replace

from bridge.journal import Entry
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import DeadLetter, Decision, Resume, Wait
from bridge.lifecycle.restarts import Lifetime, Rerun, crashes_suffered, must_run_alone
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.environment import Environment

CRASHES_MAX, WAITING_MAX = 1000, 10_000
RECHECK_MS = 250
FORGET_S = 5.0
"""A waiting task that no sweep has met for this long has ended, or has gone to another sidecar."""


class CrashGuard:
    """Applies the rules in ``bridge.lifecycle.restarts`` to the re-runs at an agent with a keeper.

    Its memory of crashes ends with the sidecar. The other counts are in the journal.

    Args:
        at_work: returns whether a task is running here or is about to.
        waits_for_child: returns whether such a task waits for a child in this group.
    """

    def __init__(
        self, env: Environment, at_work: Callable[[str], bool], waits_for_child: Callable[[str], bool]
    ) -> None:
        self._env, self._at_work, self._waits_for_child = env, at_work, waits_for_child
        self._crashed: deque[Lifetime] = deque(maxlen=CRASHES_MAX)
        self._last_exit = env.clock.wall_ms()
        self._running: dict[str, Rerun] = {}
        self._waiting = BoundedDict[str, Rerun](WAITING_MAX)

    def agent_exited(self, crashed: bool) -> None:
        """Notes that the agent's process has ended, by its own failure or otherwise."""
        lifetime = Lifetime(self._last_exit, self._env.clock.wall_ms())
        self._last_exit = lifetime.until
        if crashed:
            self._crashed.append(lifetime)

    def review(self, decision: Decision, handoff: Handoff, entries: Sequence[Entry]) -> Decision:
        """Returns the decision, or what must happen instead of a re-run."""
        task, now = handoff.task_id, self._env.clock.monotonic()
        self._waiting.pop(task, None)
        self._running.pop(task, None)
        is_due = isinstance(decision, Resume) or decision == Wait("no_agent")
        if not (self._env.is_supervised and is_due and handoff.charged):
            return decision
        crashes = crashes_suffered(entries, self._crashed)
        if (left := self._env.attempts_left(handoff, crashes)) <= 0:
            return DeadLetter("attempts")
        is_alone, is_at_risk = must_run_alone(left, max(crashes, handoff.stalled)), must_run_alone(left, crashes)
        self._waiting[task] = Rerun((entries[0].at, task), is_alone, is_at_risk, now)
        if not isinstance(decision, Resume):  # it keeps its place until the agent is back
            return decision
        if self.holds_back(task):
            return Wait("last_attempt", RECHECK_MS)
        self._running[task] = self._waiting.pop(task)
        return decision

    def holds_back(self, task: str) -> bool:
        """Returns whether a task is known to wait for another re-run. It then keeps its place."""
        if (rerun := self._waiting.get(task)) is None:
            return False
        now = self._env.clock.monotonic()
        self._running = {name: other for name, other in self._running.items() if self._at_work(name)}
        waiting = (other for other in self._waiting.values() if now - other.at_s < FORGET_S)
        # A waiting parent may need this task, or the slot that is kept for it, before it can end.
        running = (other for name, other in self._running.items() if not self._waits_for_child(name))
        is_held = any(map(rerun.yields_to, waiting)) or any(rerun.waits_for(other, now) for other in running)
        if is_held:
            self._waiting[task] = replace(rerun, at_s=now)
        return is_held
