"""The store of a sidecar or a command: ``sidecar.base.ports``' asynchronous protocols over the blocking parts."""

from __future__ import annotations

import asyncio
import logging
import time
from collections import deque
from collections.abc import Callable, Coroutine, Sequence
from typing import Any, TypeVar

from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry
from sidecar.base.errors import StoreUnavailable
from sidecar.base.ports import StoreOverview
from sidecar.base.records import (
    KeyRow,
    RenewalResult,
    Session,
    SessionRow,
    TaskView,
)
from sidecar.base.resources.limits import FAILOVER_S
from sidecar.base.util.background import awaited, failed_future, spawn
from sidecar.base.util.caches import BoundedDict
from sidecar.store.grouping import OperationBuffer, Queued, take_batch
from sidecar.store.placement import SingleVoterPlacement
from sidecar.store.postgres.commits import Blocks, Committer, Operation, append_op, claim_op, lost_error
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.maintenance import Maintenance
from sidecar.store.postgres.queue import QueueReads
from sidecar.store.postgres.reads import UNLIMITED, Reads
from sidecar.store.postgres.sessions import SessionTable
from sidecar.store.postgres.wakeups import Wakeups
from sidecar.store.threads import Threads

log = logging.getLogger(__name__)

T = TypeVar("T")

# -----------------------------------------------------------------------------------------------------------------
# Reads. The protocols in ``sidecar.base.ports`` describe the methods in this module.


READERS = 3


class PostgresInspector:
    """A ``ports.StoreInspector``, and the reads that a sidecar shares with it."""

    def __init__(self, database: Database) -> None:
        self._database, self._reads, self._maintenance = database, Reads(database), Maintenance(database)
        self._readers = Threads(READERS, "store-reader")
        threaded = self._readers.wrap
        self.entries = threaded(self._reads.entries)
        self.view = threaded(self._reads.view)
        self.handoff_row = threaded(self._reads.handoff_row)
        self.open_handoffs = threaded(self._reads.open_handoffs)
        self.handoffs_at_work = threaded(self._reads.handoffs_at_work)
        self.keys = self.all_keys = self.own_keys = threaded(self._reads.keys)
        self.list_tasks = threaded(self._reads.list_tasks)
        self.task_ids, self.named_keys = threaded(self._reads.task_ids), threaded(self._reads.named_keys)
        self.callers = threaded(self._reads.callers)
        self.ended_work = threaded(self._reads.ended_work)
        self.get_value = threaded(self._maintenance.get_value)
        self.value_names = threaded(self._maintenance.value_names)

    def overview(self) -> StoreOverview:
        from sidecar.store.postgres.overview import PostgresOverview  # noqa: PLC0415 - only the console needs it

        return PostgresOverview(self._database, self._readers)

    async def erased_entries(self, task: str) -> Sequence[Entry]:
        return await self.entries(task, 0, UNLIMITED, erased=True)

    async def close(self) -> None:
        self._database.close()
        await self._readers.close()


# -----------------------------------------------------------------------------------------------------------------
# The voter. One batch is under way at a time, and the operations that arrive meanwhile form the next.


BATCH_BYTES_MAX = 1 << 20


class PostgresVoter:
    """A ``ports.Voter``.

    Args:
        reads: reads committed entries.
        blocks: judges the owner's lease for a claim.
        wakeups: receives the hints after each commit.
    """

    def __init__(self, database: Database, reads: PostgresInspector, blocks: Blocks, wakeups: Wakeups) -> None:
        self.committer = Committer(database)
        self.read, self._blocks, self._wakeups = reads.entries, blocks, wakeups
        self._thread = Threads(1, "store-writer")
        self._buffer: OperationBuffer[Operation] = OperationBuffer(database.url, self._enqueue)
        self._backlog: deque[Queued[Operation]] = deque()
        self._writing: asyncio.Task[None] | None = None

    def claim(self, claim: Claim, known: Sequence[Entry] = ()) -> Coroutine[Any, Any, Granted | Refused]:  # noqa: ARG002
        return awaited(self.submit(claim_op(claim, self._blocks)))

    def dispatch(
        self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()
    ) -> Coroutine[Any, Any, Appended | Refused]:
        return awaited(self.submit(append_op(append, view, keys, dispatch=True)))

    def append_soon(
        self, append: Append, view: TaskView | None = None, keys: Sequence[KeyRow] = (), inbox: Sequence[int] = (),
        *, may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:  # fmt: skip
        return self.submit(append_op(append, view, keys, inbox), may_wait=may_wait)

    def submit(self, operation: Operation, *, may_wait: bool = False) -> asyncio.Future[Any]:
        """Queues an operation behind all earlier ones, and returns the future of its answer."""
        if (refusal := self._buffer.refusal()) is not None:
            return failed_future(refusal)
        return self._buffer.add(operation, operation.size, may_wait=may_wait)

    async def close(self) -> None:
        """Commits the queued operations."""
        self._buffer.close()
        if self._writing is not None:
            await self._writing
        await self._thread.close()

    def _enqueue(self, queued: list[Queued[Operation]]) -> None:
        self._backlog += queued
        if self._writing is None:
            self._writing = spawn(self._write_backlog())

    async def _write_backlog(self) -> None:
        while self._backlog:
            batch = take_batch(self._backlog, BATCH_BYTES_MAX)
            hints = await self._thread.run(self.committer.commit, [each.operation for each in batch])
            self._wakeups.on_commit(*hints)
            self._buffer.resolve(batch, [each.operation.outcome for each in batch])
        self._writing = None


# -----------------------------------------------------------------------------------------------------------------
# Sessions.


class PostgresLeases:
    """A ``ports.Leases``."""

    def __init__(self, table: SessionTable, wakeups: Wakeups) -> None:
        self._table, self._wakeups, self.on_death = table, wakeups, wakeups.on_death
        self._thread = Threads(1, "store-sessions")

    async def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        session = await self._thread.run(self._table.register, name, group=group, role=role, url=url)
        if session.boot > 1:
            self._wakeups.session_ended()
        return session

    async def renew(
        self, session: Session, *, ready: bool = True, draining: bool = False, capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:  # fmt: skip
        return await self._thread.run(
            self._table.renew, session.session, ready=ready, draining=draining, capacity=capacity, group=group
        )

    async def list(self) -> list[SessionRow]:
        return [row for row, _ in await self._thread.run(self._table.rows)]

    async def release(self, session: Session) -> None:
        await self._thread.run(self._table.release, session.session)
        self._wakeups.session_ended()

    async def close(self) -> None:
        await self._thread.close()


# -----------------------------------------------------------------------------------------------------------------
# The store.


SERVED_MAX = 10_000
TAIL_RETRY_S = 0.2


class PostgresStore(PostgresInspector, SingleVoterPlacement):
    """A ``ports.Store``.

    Args:
        database: a database that ``setup.prepare`` has accepted.
        voter_id: the id that it returned.
    """

    def __init__(self, database: Database, voter_id: str, table: SessionTable) -> None:
        super().__init__(database)
        self._wakeups = Wakeups(database)
        self._served = BoundedDict[tuple[str, int], str](SERVED_MAX)
        self.voter_id = voter_id
        self.voter = PostgresVoter(database, self, table.blocks, self._wakeups)
        self.sessions = PostgresLeases(table, self._wakeups)
        self.on_change, self.watch = self._wakeups.on_change, self._wakeups.watch
        threaded, queue = self._readers.wrap, QueueReads(database)
        self.inbox_take = threaded(self._reads.inbox_take)
        self.inbox_waiting = threaded(self._reads.inbox_waiting)
        self.queue_page = threaded(queue.page)
        self.queue_size = threaded(queue.size)
        self.put_value = threaded(self._maintenance.put_value)
        self.purgeable_tasks = threaded(self._maintenance.ended_tasks)
        self.purge = threaded(self._maintenance.purge)
        self.open_reviews = threaded(self._maintenance.open_reviews)
        self.open_dead_letters = threaded(self._maintenance.open_dead_letters)
        self.idle_tasks = threaded(self._maintenance.idle_tasks)
        self.report_idle = threaded(self._maintenance.report_idle)

    @property
    def commits(self) -> int:
        return self.voter.committer.commits

    @property
    def rewinds(self) -> int:
        return self.voter.committer.rewinds

    async def cached_entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        """Reads for a follower: waits out a failover, and never continues a stream with another history."""
        found, end = await self._read_with_retry(lambda: self._reads.chunk(task, after, limit, bytes_max))
        served = self._served.get((task, after))
        diverged = found[0].prev != served if found else end.terminal_seq > 0 and end.seq < after
        if end.lost or (served is not None and diverged):
            log.error("%s", lost_error(task), extra={"task": task})
            raise lost_error(task)
        if found:
            self._served[task, found[-1].seq] = found[-1].hash
        return found

    async def _read_with_retry(self, read: Callable[[], T]) -> T:
        give_up_at = time.monotonic() + FAILOVER_S
        while True:
            try:
                return await self._readers.run(read)
            except StoreUnavailable:
                self._database.check_usable()
                if time.monotonic() > give_up_at:
                    raise
                await asyncio.sleep(TAIL_RETRY_S)

    async def inbox_put(self, task: str, kind: str, body: bytes) -> int:
        await self._readers.run(self._maintenance.inbox_put, task, kind, body)
        self._wakeups.on_commit(urgent=[task])
        return 0

    async def check_writable(self) -> None:
        await self.voter.submit(Operation())

    async def erase(self, tombstone: Tombstone) -> Sequence[str]:
        await self._readers.run(self._maintenance.erase, tombstone.task)
        return ()

    async def close(self) -> None:
        await self.voter.close()
        await self._wakeups.close()
        await super().close()
        await self.sessions.close()
