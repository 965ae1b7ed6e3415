"""The loop that fills this sidecar's free slots from the durable queue (``bridge.lifecycle.queue``).

It keeps nothing about the queued tasks in memory: each round reads the first few of the next lanes. A sidecar
without a limit runs it too, rarely, so that a queue drains after the limit is lifted.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Protocol

from bridge.lifecycle.queue import (
    CHILDREN,
    QueuedTask,
    QueueQuery,
    at_depth,
    is_of_children,
    label,
    lane_of,
    next_tasks,
)
from sidecar.base.errors import ConfigError, SidecarError, StoreError
from sidecar.base.ports import AgentLink, KeyValue, QueueIndex
from sidecar.base.telemetry.context import LogThrottle
from sidecar.base.util.background import wait_for_event
from sidecar.runtime.agent_state.cards import Predecessors
from sidecar.runtime.concurrency import BackgroundTasks
from sidecar.runtime.environment import Environment
from sidecar.runtime.recovery.survivors import Survivors
from sidecar.runtime.scheduling.backlog import COUNT_S, Backlog
from sidecar.runtime.sessions import OwnLease, PeerDirectory

log = logging.getLogger(__name__)

POLL_S = 0.25
"""Covers the changes of which no notice arrives: at other hosts, and the end of a ``Retry-After``."""
UNUSED_POLL_S = 60.0
AT_ONCE = 32
LANES = 16
SPARE = 8
"""How many more tasks of a lane are read than could be taken, so that each sidecar finds some of its own share."""
RETRY_S = 0.5


class QueueStore(QueueIndex, KeyValue, Protocol):
    """The store operations that ``Dequeuer`` uses."""


class Dequeuer:
    """Takes queued tasks, first those that the agent has left under another command.

    Args:
        survivors: the runs of an earlier process, which count before any task is taken.
        take: claims and starts a queued task, and returns whether it did.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, peers: PeerDirectory, link: AgentLink, store: QueueStore,
        backlog: Backlog, survivors: Survivors, take: Callable[[str], Awaitable[bool]],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._peers, self._link = env, lease, peers, link
        self._store, self._backlog, self._survivors, self._take = store, backlog, survivors, take
        self._slots, self._background = backlog.slots, BackgroundTasks()
        self._last_lanes: dict[int, str] = {}  # by the least depth of a round
        self._counting: asyncio.Task[None] | None = None
        self._taking: set[str] = set()
        self._retry_at: dict[str, float] = {}
        self._failure_log, self._wait_log, self._holder = LogThrottle(), LogThrottle(), ""
        self._has_filled_slots = False
        self._predecessors = Predecessors(env, lease, peers, link, store)
        self._inherited: list[str] | None = None  # those of them with queued tasks; None until that is known

    @property
    def is_starting(self) -> bool:
        """Whether a new task would be queued only because the slots and the queue have yet to be looked at."""
        return self._slots.is_limited and self._is_able and not self._has_filled_slots

    async def run_forever(self) -> None:
        """Takes tasks whenever a slot is free, until cancelled."""
        changed = self._slots.changed
        try:
            while True:
                changed.clear()
                failed = not await self._try_round()
                in_use = self._slots.is_limited or self._backlog.size.length or failed or self._inherited != []
                if failed or not in_use:
                    await asyncio.sleep(COUNT_S)
                await wait_for_event(changed, POLL_S if in_use else UNUSED_POLL_S)
        finally:
            await self._background.cancel()

    async def _try_round(self) -> bool:
        try:
            await self._round()
        except ConfigError:
            raise
        except StoreError as error:
            if self._slots.is_limited and self._failure_log.failed(str(error), self._env.clock.monotonic()):
                log.warning("the queue cannot be read; will retry: %s", error)
            return False
        except Exception:
            log.exception("taking tasks from the queue failed; will retry")
            return False
        return True

    async def _round(self) -> None:
        if not self._lease.group:
            return
        await self._count()
        if self._inherited != [] and (self._is_able or not self._env.config.command):
            sizes = {group: await self._store.queue_size(label(group)) for group in await self._predecessors.all()}
            self._inherited = [group for group, size in sizes.items() if size and size.length]
        if self._is_able and (self._slots.is_limited or self._backlog.size.length or self._inherited):
            await self._survivors.count(self._peers)
            self._warn_of_wait()
            await self._fill_slots()
            self._has_filled_slots = True

    @property
    def _is_able(self) -> bool:
        lease, config = self._lease, self._env.config
        return self._link.ready and not (lease.draining or lease.superseded or config.gateway or config.observes)

    async def _fill_slots(self) -> None:
        backlog, depth = self._backlog, self._slots.least_depth
        if depth or not self._room(depth):
            backlog.is_drained = backlog.is_drained and not backlog.size.length
        if not self._room(depth):
            return
        # If children only took turns, a batch of trees would leave ever more parents open at the agent.
        children_first = self._slots.has_many_parents
        additions, found = backlog.additions, await self._next_tasks(depth, children_first=children_first)
        if not depth:
            backlog.is_drained = (
                not (found or self._taking or backlog.adding or self._inherited) and additions == backlog.additions
            )
        for each in found:
            if not (children_first and is_of_children(each.lane)):
                self._last_lanes[depth] = each.lane
            self._taking.add(each.task)
            self._background.start(self._try_take(each.task, depth))

    def _warn_of_wait(self) -> None:
        """Logs a long wait for the workspace. It never ends if the holder waits for a queued task of its own."""
        holder = next(iter(self._slots.resource_holders), "") if self._backlog.size.length else ""
        if holder != self._holder:
            self._holder, self._wait_log = holder, LogThrottle(self._env.config.workspace.wait_s)
        if holder and (waited_s := self._wait_log.failed(holder, self._env.clock.monotonic())) is not None:
            log.warning(
                "task %s: holds its workspace, while others have been queued for %d s. If it waits for a task "
                "that needs the same directory, neither can end: cancel one, and give each its own {context}",
                holder, waited_s, extra={"task": holder, "fence": 0},
            )  # fmt: skip

    async def _count(self) -> None:
        """Counts the queue. That reads all of it, so no round waits for it while tasks are known to be there."""
        if not self._backlog.size.length:
            await self._backlog.count()
        elif self._backlog.needs_count() and (self._counting is None or self._counting.done()):
            self._counting = self._background.start(self._try_count())

    async def _try_count(self) -> None:
        with suppress(StoreError):  # the rounds report it
            await self._backlog.count()

    def _room(self, depth: int) -> int:
        reading = sum(not (self._slots.is_limited and self._slots.holds(task)) for task in self._taking)
        return max(0, min(self._slots.free_at(depth) - reading, AT_ONCE - len(self._taking)))

    async def _next_tasks(self, depth: int, *, children_first: bool) -> list[QueuedTask]:
        """Walks the lanes of this depth or more, from the one that was served last, until some have a task."""
        name, now = self._lease.name, self._env.clock.monotonic()
        self._retry_at = {task: at for task, at in self._retry_at.items() if at > now}
        others = [row.name for row in self._peers.available(await self._peers.recent())]
        skipped = {*self._taking, *self._retry_at, *self._backlog.paused_lanes}
        awaited = [each for each in self._slots.awaited_depths if children_first and each >= depth]
        also = [lane_of(at_depth(CHILDREN, each), home) for each in awaited for home in ("", name)]
        first, room = at_depth("", depth), self._room(depth)
        group = self._inherited[0] if self._inherited else self._lease.group
        query = QueueQuery(
            label(group), self._last_lanes.get(depth, first), min(room, LANES),
            also, room + len(skipped) + SPARE,
            self._env.clock.wall_ms(), [*map(label, self._slots.busy_contexts)],
        )  # fmt: skip
        has_wrapped = query.after == first
        while room := self._room(depth):
            page = await self._store.queue_page(query)
            count = min(room, self._room(depth))
            if found := next_tasks(page.tasks, count, name, others, skipped, children_first=children_first):
                return found
            is_last = len(page.lanes) < query.lanes or not page.lanes
            if is_last and has_wrapped:
                break
            has_wrapped = has_wrapped or is_last
            query = query._replace(after=first if is_last else page.lanes[-1], lanes=LANES)
        return []

    async def _try_take(self, task: str, depth: int) -> None:
        is_taken = False
        try:
            is_taken = await self._take(task)
        except SidecarError as error:
            log.info(
                "task %s: cannot be taken from the queue now: %s", task, error, extra={"task": task, "fence": 0}
            )
        except Exception:
            log.exception("task %s: taking it from the queue failed", task, extra={"task": task, "fence": 0})
        finally:
            self._taking.discard(task)
            if not is_taken and self._slots.free_at(depth):  # otherwise more urgent work has taken its slot
                self._retry_at[task] = self._env.clock.monotonic() + RETRY_S
            self._slots.changed.set()
