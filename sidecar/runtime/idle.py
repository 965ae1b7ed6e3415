"""Reporting of tasks that have waited too long for their client.

Some clients start a new task with every message and never answer a question. Such a task looks the same as one
whose user is merely slow, so it is reported once and never ended.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection

from sidecar.errors import StoreError
from sidecar.ports import Gauge
from sidecar.runtime.node import Node
from sidecar.runtime.ownership import Ownership

log = logging.getLogger(__name__)

LOOK_S, LOOK_LEAST_S = 60.0, 0.5
AT_ONCE = 100


class Idle:
    """Counts and logs idle tasks.

    Args:
        node: the sidecar's shared state.
        ownership: supplies fence numbers for the log.
    """

    def __init__(self, node: Node, ownership: Ownership) -> None:
        self._node, self._ownership = node, ownership
        self._limit_s = node.config.front.idle_limit_s
        self._count = 0

    def gauges(self) -> list[Gauge]:
        """Returns the ``tasks_idle`` gauge."""
        told = "tasks in this sidecar's store that have waited for their client longer than front.idle_limit_s"
        return [Gauge("tasks_idle", told, lambda: self._count)]

    async def run_forever(self) -> None:
        """Checks periodically until cancelled."""
        while True:
            try:
                if self._limit_s:
                    await self.look()
            except StoreError as error:
                log.warning("could not check for idle tasks; will retry: %s", error)
            await asyncio.sleep(min(LOOK_S, max(LOOK_LEAST_S, self._limit_s / 10 or LOOK_S)))

    async def look(self) -> None:
        """Counts the idle tasks and logs those that have not been reported yet."""
        node = self._node
        before_ms = node.clock.wall_ms() - int(self._limit_s * 1000)
        self._count, found = await node.store.idling(before_ms, AT_ONCE)
        while found:
            living = {row.name for row in await node.living()}
            mine = {each.task for each in found if self._tells(each.task, living)}
            for each in await node.store.report_idle(found):
                if each.task in mine:
                    self._tell(each.task, each.context_id, (node.clock.wall_ms() - each.since) // 1000)
            _, found = await node.store.idling(before_ms, AT_ONCE)

    def _tells(self, task: str, living: Collection[str]) -> bool:
        """Returns whether this sidecar logs the task: of the live hosts that store it, the first by name does."""
        name = self._node.name
        return name == min({name, *living} & {*self._node.store.keepers(task, all_too=True)}, default=name)

    def _tell(self, task: str, context: str, seconds: int) -> None:
        owner = self._ownership.owners.get(task)
        told = (
            "task %s: idle, its client has not answered for %d s; it keeps waiting; see dhp-sidecar tasks --idle"
        )
        log.warning(
            told,
            task,
            seconds,
            extra={"task": task, "fence": owner.journal.fence.n if owner else 0, "context": context},
        )
