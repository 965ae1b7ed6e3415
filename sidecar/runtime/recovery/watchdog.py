"""Detection of hung agents, whose process and connections stay up but never answer.

While a run is silent, the sidecar probes its agent. An unanswered probe is no proof, since a healthy agent may be
in one long blocking call. Runs are therefore orphaned only after ``agent.hang_limit_s`` without an answer. When
the agent answers again, each orphaned run is cancelled so that it does not run twice.
"""

from __future__ import annotations

import asyncio
import logging

from sidecar.ports import Probe
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.node import Node
from sidecar.runtime.ownership.owner import Owner
from sidecar.runtime.ownership.registry import OwnerRegistry

log = logging.getLogger(__name__)

BACK_LOOK_S = 0.25


class AgentWatchdog:
    """Probes the local agent while runs are silent.

    Args:
        node: the sidecar's shared state.
        ownership: lists the runs.
    """

    def __init__(self, node: Node, ownership: OwnerRegistry) -> None:
        self._node, self._ownership = node, ownership
        self._background = BackgroundTasks()

    async def run_forever(self) -> None:
        """Probes the agent whenever a run has been silent for longer than the probe timeout, until cancelled."""
        node = self._node
        pause_s = node.config.agent.probe_timeout_s
        answered_at = node.clock.monotonic()
        while True:
            try:
                answered_at = await self._look(pause_s, answered_at)
            except Exception:
                log.exception("the check for hung runs failed; will retry")
                node.observer.count("recovery_failures")
            await asyncio.sleep(pause_s)

    async def _look(self, pause_s: float, answered_at: float) -> float:
        """Checks once. Returns the time at which the agent last counted as responsive."""
        node = self._node
        silent = not node.observes and any(owner.working and owner.silent_s > pause_s for owner in self._owners())
        # Refused and broken connections are handled by the code that uses them.
        if not silent or await node.link.probe() is not Probe.HANGING:
            return node.clock.monotonic()
        if node.clock.monotonic() - answered_at > node.config.agent.hang_limit_s:
            self._give_up()
            return node.clock.monotonic()
        return answered_at

    def _give_up(self) -> None:
        runs = [owner for owner in self._owners() if owner.working]
        log.error(
            "the agent at %s hangs: giving up its %d runs so that they can be taken over",
            self._node.link.endpoint,
            len(runs),
        )
        self._node.link.hung()
        for owner in runs:
            owner.agent_lost("agent_hangs")
            self._background.start(self._stop_when_back(owner))

    async def _stop_when_back(self, owner: Owner) -> None:
        while not self._node.link.ready:  # noqa: ASYNC110 - readiness has no event
            await asyncio.sleep(BACK_LOOK_S)
        await owner.cancel_last_run()

    def _owners(self) -> list[Owner]:
        return list(self._ownership.owners.values())
