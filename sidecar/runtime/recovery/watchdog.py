"""Detection of hung agents, whose process and connections stay up but never answer.

While a run is silent, the sidecar probes its agent. An unanswered probe is no proof, since a healthy agent may be
in one long blocking call. Runs are therefore orphaned only after ``agent.hang_limit_s`` without an answer. When
the agent answers again, each orphaned run is cancelled so that it does not run twice.
"""

from __future__ import annotations

import asyncio
import logging

from sidecar.ports import AgentLink, Probe
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.owner import Owner, OwnerTable

log = logging.getLogger(__name__)

RETURN_POLL_S = 0.25


class AgentWatchdog:
    """Probes the local agent while runs are silent."""

    def __init__(self, env: Environment, link: AgentLink, owners: OwnerTable) -> None:
        self._env, self._link = env, link
        self._owners = owners
        self._background = BackgroundTasks()

    async def run_forever(self) -> None:
        """Probes the agent whenever a run has been silent for longer than the probe timeout, until cancelled."""
        pause_s = self._env.config.agent.probe_timeout_s
        answered_at = self._env.clock.monotonic()
        while True:
            try:
                answered_at = await self._check(pause_s, answered_at)
            except Exception:
                log.exception("the check for hung runs failed; will retry")
                self._env.observer.count("recovery_failures")
            await asyncio.sleep(pause_s)

    async def _check(self, pause_s: float, answered_at: float) -> float:
        """Checks once. Returns the time at which the agent last counted as responsive."""
        silent = not self._env.config.observes and any(owner.silent_s > pause_s for owner in self._owners.values())
        # Refused and broken connections are handled by the code that uses them.
        if not silent or await self._link.probe() is not Probe.HANGING:
            return self._env.clock.monotonic()
        if self._env.clock.monotonic() - answered_at > self._env.config.agent.hang_limit_s:
            self._give_up()
            return self._env.clock.monotonic()
        return answered_at

    def _give_up(self) -> None:
        runs = [owner for owner in self._owners.values() if owner.working]
        log.error(
            "the agent at %s hangs: giving up its %d runs so that they can be taken over",
            self._link.endpoint,
            len(runs),
        )
        self._link.hung()
        for owner in runs:
            owner.agent_hung()
            self._background.start(self._stop_when_back(owner))

    async def _stop_when_back(self, owner: Owner) -> None:
        while not self._link.ready:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(RETURN_POLL_S)
        await owner.cancel_run()
