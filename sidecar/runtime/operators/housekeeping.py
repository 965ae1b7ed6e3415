"""Periodic jobs: purging finished tasks and reporting idle ones."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Collection
from typing import Protocol

from sidecar.base.errors import StoreError
from sidecar.base.ports import Cleanup, EntryReader, Gauge, Placement
from sidecar.host.workspace.marker import displaced_places
from sidecar.runtime.agent_state.task_ids import public_of
from sidecar.runtime.environment import Environment
from sidecar.runtime.ownership.owner import OwnerTable
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Deletion of finished tasks after ``journal.retention_days``, in small batches.
#
# Every sidecar purges its own store. Sidecars that share a store need no coordination: the first to find a task
# deletes it.


DAY_MS = 86_400_000
PURGE_INTERVAL_S = 600.0
PURGE_BATCH = 100


class Retention:
    """Purges old finished tasks."""

    def __init__(self, env: Environment, store: Cleanup) -> None:
        self._env, self._store = env, store
        self._retention_ms = int(env.config.journal.retention_days * DAY_MS)

    async def run_forever(self) -> None:
        """Purges periodically until cancelled."""
        while True:
            try:
                deleted = await self.purge_expired() if self._retention_ms else 0
            except StoreError as error:
                log.warning("could not delete finished tasks from the store; will retry: %s", error)
            else:
                if deleted:
                    log.info("deleted %d finished tasks whose retention period had passed", deleted)
            await asyncio.sleep(min(PURGE_INTERVAL_S, max(1.0, self._retention_ms / 10_000)))

    async def purge_expired(self) -> int:
        """Deletes the finished tasks that are old enough, and returns their number."""
        deleted = 0
        while tasks := await self._store.purgeable_tasks(
            self._env.clock.wall_ms() - self._retention_ms, PURGE_BATCH
        ):
            done = [task for task in tasks if await self._store.purge(task)]
            deleted += len(done)
            if self._env.config.saves_files:
                await asyncio.to_thread(self._log_displaced, done)
            self._env.observer.count("purged", len(done))
            if len(done) < len(tasks):
                break  # the others still have webhook events to deliver: retry in a later pass
        return deleted

    def _log_displaced(self, tasks: Collection[str]) -> None:
        for task in tasks:
            if kept := displaced_places(self._env.config.workspace.state_path, task):
                template = "task %s: deleted, but the files that its restores displaced stay in %s"
                log.info(template, task, ", ".join(kept), extra={"task": task, "fence": 0})


# -----------------------------------------------------------------------------------------------------------------
# Reporting of tasks that have waited too long for their client.
#
# Some clients start a new task with every message and never answer a question. Such a task looks the same as one
# whose user is merely slow, so it is reported once and never ended.


IDLE_INTERVAL_S, IDLE_INTERVAL_MIN_S = 60.0, 0.5
IDLE_BATCH = 100


class IdleStore(Cleanup, EntryReader, Placement, Protocol):
    """The store operations that ``IdleTaskMonitor`` uses."""


class IdleTaskMonitor:
    """Counts and logs idle tasks.

    Args:
        owners: supply fence numbers for the log.
    """

    def __init__(
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, store: IdleStore, owners: OwnerTable
    ) -> None:
        self._env, self._lease, self._peers, self._store = env, lease, peers, store
        self._owners = owners
        self._limit_s = env.config.front.idle_limit_s
        self._count = 0

    def gauges(self) -> list[Gauge]:
        """Returns the ``tasks_idle`` gauge."""
        description = (
            "tasks in this sidecar's store that have waited for their client longer than front.idle_limit_s"
        )
        return [Gauge("tasks_idle", description, lambda: self._count)]

    async def run_forever(self) -> None:
        """Checks periodically until cancelled."""
        while True:
            try:
                if self._limit_s:
                    await self.scan()
            except StoreError as error:
                log.warning("could not check for idle tasks; will retry: %s", error)
            await asyncio.sleep(
                min(IDLE_INTERVAL_S, max(IDLE_INTERVAL_MIN_S, self._limit_s / 10 or IDLE_INTERVAL_S))
            )

    async def scan(self) -> None:
        """Counts the idle tasks and logs those that have not been reported yet."""
        before_ms = self._env.clock.wall_ms() - int(self._limit_s * 1000)
        self._count, found = await self._store.idle_tasks(before_ms, IDLE_BATCH)
        while found:
            live_names = {row.name for row in await self._peers.live_sessions()}
            to_report = {each.task for each in found if self._should_log(each.task, live_names)}
            for each in await self._store.report_idle(found):
                if each.task in to_report:
                    await self._log_idle(
                        each.task, each.context_id, (self._env.clock.wall_ms() - each.since) // 1000
                    )
            _, found = await self._store.idle_tasks(before_ms, IDLE_BATCH)

    def _should_log(self, task: str, live: Collection[str]) -> bool:
        """Returns whether this sidecar logs the task: of the live hosts that store it, the first by name does."""
        name = self._lease.name
        return name == min({name, *live} & {*self._store.replica_names(task, all_too=True)}, default=name)

    async def _log_idle(self, task: str, context: str, seconds: int) -> None:
        template = (
            "task %s: idle, its client has not answered for %d s; it keeps waiting; see dhp-sidecar tasks --idle"
        )
        fence, public = self._owners.fence_of(task), await public_of(self._store, task)
        log.warning(template, public, seconds, extra={"task": task, "fence": fence, "context": context})
