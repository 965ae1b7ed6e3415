"""Deletion of finished tasks after ``journal.retention_days``, in small batches.

Every sidecar purges its own store. Sidecars that share a store need no coordination: the first to find a task
deletes it.
"""

from __future__ import annotations

import asyncio
import logging

from sidecar.errors import StoreError
from sidecar.runtime.node import Node

log = logging.getLogger(__name__)

DAY_MS = 86_400_000
LOOK_S = 600.0
AT_ONCE = 100


class Retention:
    """Purges old finished tasks."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._kept_ms = int(node.config.journal.retention_days * DAY_MS)

    async def run_forever(self) -> None:
        """Purges periodically until cancelled."""
        while True:
            try:
                gone = await self.look() if self._kept_ms else 0
            except StoreError as error:
                log.warning("could not delete finished tasks from the store; will retry: %s", error)
            else:
                if gone:
                    log.info("deleted %d finished tasks whose retention period had passed", gone)
            await asyncio.sleep(min(LOOK_S, max(1.0, self._kept_ms / 10_000)))

    async def look(self) -> int:
        """Deletes the finished tasks that are old enough, and returns their number."""
        node, gone = self._node, 0
        while tasks := await node.store.over(node.clock.wall_ms() - self._kept_ms, AT_ONCE):
            done = [task for task in tasks if await node.store.purge(task)]
            gone += len(done)
            node.observer.count("purged", len(done))
            if len(done) < len(tasks):
                break  # the others still have webhook events to deliver: retry in a later pass
        return gone
