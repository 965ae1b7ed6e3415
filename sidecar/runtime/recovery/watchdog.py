"""Detection of hung agents, whose process and connections stay up but never answer.

While a run is silent, the sidecar probes its agent. An unanswered probe is no proof, since synchronous code blocks
a healthy agent too. So its events, its calls and the commands that it runs count as answers, and runs are orphaned
only after ``agent.hang_limit_s`` without any. When the agent answers again, each orphaned run is cancelled so that
it does not run twice. A task that meets a second hang goes to review: it may only be slow, and would never end.

Unless that limit is set, computing and sleeping count as answers too. They stop counting when a task is canceled
that may have blocked the agent, because only a new process ends an endless loop.
"""

from __future__ import annotations

import asyncio
import logging

from sidecar.base.ports import Probe
from sidecar.base.util.caches import BoundedDict
from sidecar.runtime.agent_state.local_agent import LocalAgent
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.owner import Owner, OwnerTable

log = logging.getLogger(__name__)

RETURN_POLL_S = 0.25
HUNG_TASKS_MAX = 10_000
PROBES_PER_LIMIT = 8
"""How often an agent that shows life is probed within ``agent.hang_limit_s``. Each probe is in its access log."""
BUSY_SHARE = 0.002
"""The share of a core, over ``agent.hang_limit_s``, that shows work. Timer threads beside a deadlock use less."""


class AgentWatchdog:
    """Probes the local agent while runs are silent."""

    def __init__(self, env: Environment, agent: LocalAgent, owners: OwnerTable) -> None:
        self._env, self._link, self._activity = env, agent.link, agent.activity
        self._agent, self._owners = agent, owners
        self._background = BackgroundTasks()
        self._hung_tasks = BoundedDict[str, None](HUNG_TASKS_MAX)
        self._responsive_at = self._alive_at = self._probe_at = env.clock.monotonic()
        self._suspects: set[Owner] = set()  # the tasks that were at work when the agent stopped answering
        self._is_blocked = self._has_warned = False
        self._cpu_s: float | None = None  # the agent's CPU time at its last sign of work in this block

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
        if not self._is_blocked:
            self._suspects = {
                each for each in (*self._suspects, *owners) if each.working or each.cancel_is_unanswered
            }
        is_silent = any(owner.silent_s > pause_s for owner in owners) or self._has_canceled_suspect
        if self._env.config.observes or not is_silent:
            self._alive_at = began
            if not any(owner.working for owner in owners):
                self._responsive_at = began
            self._is_blocked, self._cpu_s = False, None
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
            self._end_block()
            return
        self._is_blocked = True
        if await self._link.runs_command(now() - self._responsive_at) or await self._is_busy():
            self._alive_at = now()
        else:
            self._alive_at = max(self._alive_at, self._activity.last_at(self._responsive_at))
            # The probe says nothing about the time after it, and the search for a command may have been slow.
            if began - self._alive_at > self._env.config.agent.hang_limit_s:
                self._give_up()
                self._alive_at = now()

    @property
    def _has_canceled_suspect(self) -> bool:
        return any(each.cancel_is_unanswered for each in self._suspects)

    async def _is_busy(self) -> bool:
        """Returns whether an agent that answers no probe is still computing or sleeping for a task."""
        config = self._env.config
        if "agent.hang_limit_s" in config.explicit or self._has_canceled_suspect:
            return False
        cpu_s, sleeps = await self._link.effort(self._agent.process.pool.members)
        self._cpu_s = cpu_s if self._cpu_s is None else min(self._cpu_s, cpu_s)  # a process may have ended
        if not sleeps and cpu_s - self._cpu_s < BUSY_SHARE * config.agent.hang_limit_s:
            return False
        self._cpu_s, blocked_s = cpu_s, self._env.clock.monotonic() - self._responsive_at
        if blocked_s > config.agent.hang_limit_s and not self._has_warned:
            self._has_warned = True
            log.warning(
                "the agent at %s has answered no request for %.0f s, but is busy and is left to work. If it is "
                "stuck, cancel its task; to have such an agent replaced, set agent.hang_limit_s",
                self._link.endpoint, blocked_s,
            )  # fmt: skip
        return True

    def _end_block(self) -> None:
        self._suspects.clear()
        self._is_blocked, self._has_warned, self._cpu_s = False, False, None

    def _give_up(self) -> None:
        runs = [owner for owner in self._owners.values() if owner.working]
        log.error(
            "the agent at %s hangs: giving up its %d runs so that they can be taken over",
            self._link.endpoint,
            len(runs),
        )
        self._link.hung()
        self._end_block()
        for owner in runs:
            owner.agent_hung(again=owner.task_id in self._hung_tasks)
            self._hung_tasks[owner.task_id] = None
            self._background.start(self._stop_when_back(owner))

    async def _stop_when_back(self, owner: Owner) -> None:
        while not self._link.ready:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(RETURN_POLL_S)
        await owner.cancel_run()
