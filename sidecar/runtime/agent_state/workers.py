"""Tracks the agent's worker processes, so that a new worker gets no message before its conversation.

A worker's hook holds each message back until the sidecar has admitted it. The agent counts as restarted once all
processes that have received a message have ended. A message that was prepared before that is refused, and is sent
again after its conversation has been restored.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto
from functools import partial
from typing import Protocol

from sidecar.base.util.background import spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side import workers
from sidecar.host.agent_side.workers import ServingProcess
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment

log = logging.getLogger(__name__)

SEVERAL_WORKERS = "the agent has several workers, and the sidecar cannot choose the one that gets a message"
CONTEXTS_MAX, DELIVERIES_MAX = 100_000, 10_000
FUTILE_MAX = 3
"""After so many workers in a row have ended during a replay, the next is not given one."""


@dataclass(eq=False, slots=True)
class Pool:
    """The processes that hold the memory of one ``AgentProcess``.

    Attributes:
        members: by id, those that have received a message and are not known to have ended.
        has_several: two messages may reach different workers.
        holders: by public context id, the worker that had its last turn.
    """

    members: dict[int, ServingProcess] = field(default_factory=dict)
    has_several: bool = False
    holders: dict[str, ServingProcess] = field(default_factory=lambda: BoundedDict(CONTEXTS_MAX))

    @property
    def has_workers(self) -> bool:
        """Whether a member can end while the agent's port stays open."""
        return any(each.is_worker for each in self.members.values())


@dataclass(eq=False, slots=True)
class Delivery:
    """One message on its way to the agent.

    Attributes:
        pool: the pool that it was prepared for.
        detached: set when its run is no longer active.
        worker: the worker that has taken it, if any.
        is_refused: the hook has dropped it before the agent's code saw it.
    """

    pool: Pool
    detached: asyncio.Event
    is_rehearsal: bool
    worker: ServingProcess | None = None
    is_refused: bool = False

    def changes_worker(self, context: str) -> bool:
        """Notes its worker as a conversation's holder. Returns whether another may have had the turn before."""
        if self.worker is None:
            return False
        before, self.pool.holders[context] = self.pool.holders.get(context), self.worker
        return self.pool.has_several and before != self.worker


class Admission(Enum):
    """The answer to a process that has received a message."""

    ALWAYS = auto()  # it need not ask again
    ONCE = auto()
    REFUSED = auto()


class Supervisor(Protocol):
    """Controls the agent's command."""

    async def worker_ended(self) -> None:
        """Begins a new ``AgentProcess``, although the command goes on."""
        ...

    def restart(self) -> None:
        """Treats the agent as dead: what is left of it is killed, and its command is started again."""
        ...


class WorkerWatch:
    """Admits messages to the agent's processes, and notices the ends of its workers.

    Args:
        pool: returns that of the present ``AgentProcess``.

    Attributes:
        supervisor: None until a keeper has the agent.
    """

    def __init__(self, env: Environment, pool: Callable[[], Pool]) -> None:
        self._env, self._pool = env, pool
        self.supervisor: Supervisor | None = None
        self._deliveries = BoundedDict[str, Delivery](DELIVERIES_MAX)
        self._lock = asyncio.Lock()
        self._last_used, self._futile = Pool(), 0

    @property
    def _watched(self) -> Pool:
        """A cluster of Node closes its port with its last worker, which may begin a new pool before any check."""
        return self._pool() if self._pool().members else self._last_used

    def command_ended(self) -> None:
        """Forgets the workers, which are about to be killed."""
        self._last_used = Pool()

    def expect(self, run: Run) -> Delivery:
        """Notes that a run's next message is about to be sent."""
        delivery = self._deliveries[run.token] = Delivery(self._pool(), run.detached, run.journal is None)
        run.processes.has_lost_worker = partial(self._has_lost_worker, delivery)
        run.processes.restart_agent = partial(self._restart_if_alone, delivery)
        return delivery

    def _restart_if_alone(self, delivery: Delivery) -> bool:
        served = [
            each for each in self._deliveries.values() if each.pool is self._pool() and not each.is_rehearsal
        ]
        if self.supervisor is None or served != [delivery]:
            return False
        self.supervisor.restart()
        return True

    async def admit(self, token: str, pid: int) -> Admission:
        """Decides whether a process may work on the message that it has received for a run."""
        delivery, side = self._deliveries.get(token), self._env.agent_side
        if delivery is None or delivery.worker is not None:  # the agent has passed the message on within itself
            return Admission.ONCE
        async with self._lock:
            await self._forget_ended()
            process = self._pool().members.get(pid) or await side.ask_or(None, workers.inspect, side.tree, pid)
            admission = self._decide(delivery, process)
        delivery.is_refused = admission is Admission.REFUSED
        return admission

    def _decide(self, delivery: Delivery, process: ServingProcess | None) -> Admission:
        pool = self._pool()
        if delivery.pool is not pool:
            return Admission.REFUSED
        if process is None or (pool.members and not pool.has_workers):
            return Admission.ALWAYS  # it is hidden, or is behind the process that has taken the message
        if not pool.has_several and (process.has_siblings or pool.members.keys() - {process.pid}):
            pool.has_several = True
            log.warning("%s; so a lost conversation is flagged, and not replayed", SEVERAL_WORKERS)
        if delivery.detached.is_set() or (delivery.is_rehearsal and pool.has_several):
            return Admission.REFUSED
        pool.members[process.pid], self._last_used = process, pool
        if not delivery.is_rehearsal:
            self._futile = 0
        if not pool.has_workers:
            return Admission.ALWAYS
        delivery.worker = process
        return Admission.ONCE

    async def check(self) -> None:
        """Asks the keeper whether the workers live. A caller that is cancelled leaves no check half done."""

        async def locked() -> None:
            async with self._lock:
                await self._forget_ended()

        if self._watched.has_workers or self._lock.locked():
            await asyncio.shield(spawn(locked()))

    async def _has_lost_worker(self, delivery: Delivery) -> bool:
        if delivery.worker is None:
            return False
        await self.check()
        return delivery.worker not in self._watched.members.values()

    async def _forget_ended(self) -> None:
        pool, side = self._watched, self._env.agent_side
        if not pool.members or self.supervisor is None:
            return
        ended = await side.ask_or([], workers.ended, [*pool.members.values()])
        if survivors := {pid: each for pid, each in pool.members.items() if pid not in ended}:
            pool.members = survivors
            return
        needs_restart = await self._needs_restart(pool)
        if pool is not self._watched:  # the whole agent has ended meanwhile
            return
        pool.members = {}
        if needs_restart:
            self.supervisor.restart()
        elif pool is self._pool():
            log.info("the agent's worker has ended, and its conversations with it", extra={"agent_pid": ended[0]})
            await self.supervisor.worker_ended()
            self._futile += 1
            self._pool().has_several = self._futile > FUTILE_MAX

    async def _needs_restart(self, pool: Pool) -> bool:
        """Returns whether a dead worker has left programs or half-changed files, which its master ignores."""
        if pool.has_several or not pool.has_workers:
            return False
        at_work = (each for each in self._deliveries.values() if each.worker and not each.detached.is_set())
        if self._env.config.saves_files and any(each.pool is pool for each in at_work):
            return True
        side = self._env.agent_side
        return await side.ask_or(False, workers.has_commands, side.tree)
