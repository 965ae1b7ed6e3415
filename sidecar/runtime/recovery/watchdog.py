"""Detection of hung agents, whose process and connections stay up but never answer.

While a run is silent, the sidecar probes its agent. An unanswered probe is no proof, since synchronous code blocks
a healthy agent too. So its events, its calls and the commands that it runs count as answers, and runs are orphaned
only after ``agent.hang_limit_s`` without any. When the agent answers again, each orphaned run is cancelled so that
it does not run twice. A task that meets a second hang goes to review: it may only be slow, and would never end.
"""

from __future__ import annotations

import asyncio
import logging

from sidecar.ports import Probe
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.owner import Owner, OwnerTable
from sidecar.util.caches import BoundedDict

log = logging.getLogger(__name__)

RETURN_POLL_S = 0.25
HUNG_TASKS_MAX = 10_000
PROBES_PER_LIMIT = 8
"""How often an agent that shows life is probed within ``agent.hang_limit_s``. Each probe is in its access log."""


class AgentWatchdog:
    """Probes the local agent while runs are silent."""

    def __init__(self, env: Environment, agent: LocalAgent, owners: OwnerTable) -> None:
        self._env, self._link, self._activity = env, agent.link, agent.activity
        self._owners = owners
        self._background = BackgroundTasks()
        self._hung_tasks = BoundedDict[str, None](HUNG_TASKS_MAX)
        self._responsive_at = self._alive_at = self._probe_at = env.clock.monotonic()

    async def run_forever(self) -> None:
        """Probes the agent whenever a run has been silent for longer than the probe timeout, until cancelled."""
        pause_s = self._env.config.agent.probe_timeout_s
        while True:
            try:
                await self._check(pause_s)
            except Exception:
                log.exception("the check for hung runs failed; will retry")
                self._env.observer.count("recovery_failures")
            await asyncio.sleep(pause_s)

    async def _check(self, pause_s: float) -> None:
        now, owners = self._env.clock.monotonic, self._owners.values()
        began = now()
        if self._env.config.observes or not any(owner.silent_s > pause_s for owner in owners):
            self._alive_at = began
            if not any(owner.working for owner in owners):
                self._responsive_at = began
        elif began < self._probe_at:
            self._alive_at = began  # time without a probe never counts towards a hang
        else:
            await self._probe(began)
            if self._alive_at >= began:
                self._probe_at = began + self._env.config.agent.hang_limit_s / PROBES_PER_LIMIT

    async def _probe(self, began: float) -> None:
        now = self._env.clock.monotonic
        if await self._link.probe() is not Probe.HANGING:  # the code that uses a connection handles its loss
            self._responsive_at, self._alive_at = began, now()
        elif await self._link.runs_command(now() - self._responsive_at):
            self._alive_at = now()
        else:
            self._alive_at = max(self._alive_at, self._activity.last_at(self._responsive_at))
            # The probe says nothing about the time after it, and the search for a command may have been slow.
            if began - self._alive_at > self._env.config.agent.hang_limit_s:
                self._give_up()
                self._alive_at = now()

    def _give_up(self) -> None:
        runs = [owner for owner in self._owners.values() if owner.working]
        log.error(
            "the agent at %s hangs: giving up its %d runs so that they can be taken over",
            self._link.endpoint,
            len(runs),
        )
        self._link.hung()
        for owner in runs:
            owner.agent_hung(again=owner.task_id in self._hung_tasks)
            self._hung_tasks[owner.task_id] = None
            self._background.start(self._stop_when_back(owner))

    async def _stop_when_back(self, owner: Owner) -> None:
        while not self._link.ready:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(RETURN_POLL_S)
        await owner.cancel_run()
