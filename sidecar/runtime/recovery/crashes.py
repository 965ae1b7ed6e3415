"""Keeps a task that crashes a supervised agent from using up the attempts of the tasks beside it."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Sequence

from bridge.journal import Entry
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.recovery import DeadLetter, Decision, Resume, Wait
from bridge.lifecycle.restarts import Lifetime, crashes_suffered, may_rerun_beside
from sidecar.config import TakeoverOptions
from sidecar.runtime.environment import Environment

CRASHES_MAX = 1000
RECHECK_MS = 250


class CrashGuard:
    """Applies the rules in ``bridge.lifecycle.restarts`` to the re-runs at an agent with a keeper.

    Its memory ends with the sidecar; ``takeover.attempts_max`` counts in the journal and always holds.

    Args:
        at_work: returns whether a task is running here or is about to.
        waits_for_child: returns whether such a task waits for a child in this group.
    """

    def __init__(
        self, env: Environment, at_work: Callable[[str], bool], waits_for_child: Callable[[str], bool]
    ) -> None:
        self._env, self._at_work, self._waits_for_child = env, at_work, waits_for_child
        options = env.config.takeover if "takeover.attempts_max" in env.config.explicit else TakeoverOptions()
        self._crashes_max = options.attempts_max
        self._crashed: deque[Lifetime] = deque(maxlen=CRASHES_MAX)
        self._last_exit = env.clock.wall_ms()
        self._reruns: dict[str, int] = {}

    def agent_exited(self, crashed: bool) -> None:
        """Notes that the agent's process has ended, by its own failure or otherwise."""
        lifetime = Lifetime(self._last_exit, self._env.clock.wall_ms())
        self._last_exit = lifetime.until
        if crashed:
            self._crashed.append(lifetime)

    def review(self, decision: Decision, handoff: Handoff, entries: Sequence[Entry]) -> Decision:
        """Returns the decision, or what must happen instead of a re-run."""
        config, task = self._env.config, handoff.task_id
        if not (self._env.is_supervised and isinstance(decision, Resume) and handoff.charged):
            return decision
        crashes = crashes_suffered(entries, self._crashed)
        left = min(config.takeover.attempts_max - handoff.charged, self._crashes_max - crashes)
        if left <= 0:
            return DeadLetter("attempts")
        self._reruns = {each: n for each, n in self._reruns.items() if each != task and self._at_work(each)}
        # A waiting parent may need this task, or the slot that is kept for it, before it can end.
        if not may_rerun_beside(left, [n for each, n in self._reruns.items() if not self._waits_for_child(each)]):
            return Wait("last_attempt", RECHECK_MS)
        self._reruns[task] = left
        return decision
