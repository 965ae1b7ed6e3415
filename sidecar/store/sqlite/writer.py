"""The single writer: it gathers writes into group commits and runs their transactions."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, TypeVar

from bridge.errors import InvariantViolation
from sidecar.base.errors import StoreCorrupt, StoreError, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.resources.limits import QUEUE_CHARGE_MAX, SLOWEST_BYTES_PER_S
from sidecar.base.util.background import failed_future
from sidecar.store.changes import Changes
from sidecar.store.grouping import OPERATION_BYTES, OperationBuffer, Outcome, Queued, take_batch
from sidecar.store.sqlite.batch import RowCache
from sidecar.store.sqlite.connection import FileIdentityGuard, auxiliary_path, connect, is_full, translate
from sidecar.store.sqlite.locks import TicketLock
from sidecar.store.sqlite.space import Space, with_reserve

# -----------------------------------------------------------------------------------------------------------------
# A watchdog that fails pending writes when the writer thread hangs.
#
# A write that never returns (a hung disk, a frozen file system) would block every caller while the sidecar still
# reports ready. If no write completes for ``STUCK_S``, pending operations fail with an unknown outcome, and new
# ones are refused until the thread makes progress. The failed operations may still be committed later.


STUCK_S = 2.5
"""Longer than the longest bounded wait: the fair lock (0.4 s) plus SQLite's busy handler (2 s)."""

POLL_S = 0.25


class PendingOperations:
    """Tracks the operations pending in the writer thread. Use it only from the event loop.

    Args:
        path: the database, for error messages.

    Attributes:
        stuck: no operation has completed within the timeout.
    """

    def __init__(self, path: Path) -> None:
        self.stuck = False
        self._path = path
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[asyncio.Future[Any]] = deque()
        self._moved_at = self._due_at = 0.0
        self._check_scheduled = False
        self._extra_s = 0.0
        self._last_large: asyncio.Future[Any] | None = None

    def wait_for(self, future: asyncio.Future[Any], size: int = 0) -> None:
        """Tracks a newly queued operation of ``size`` bytes. A large operation extends the timeout."""
        self._waiting.append(future)
        if size > QUEUE_CHARGE_MAX:
            self._extra_s += size / SLOWEST_BYTES_PER_S
            self._last_large = future
        if not self._check_scheduled:
            self._moved_at = self._loop.time()
            self._schedule_check()

    def on_completed(self, count: int) -> None:
        """Records that the oldest ``count`` pending operations have completed."""
        if count:
            self.stuck, self._moved_at = False, self._loop.time()
        for _ in range(count):
            if self._waiting.popleft() is self._last_large:
                self._extra_s, self._last_large = 0.0, None

    def refusal(self) -> StoreUnavailable:
        """Returns the error for pending and new operations while the writer is stuck."""
        message = f"{self._path}: a write has not completed for {STUCK_S:g} s"
        return StoreUnavailable(
            message, "the disk may be hung; the outcome is unknown, so repeat the same request later"
        )

    def _schedule_check(self) -> None:
        self._check_scheduled = True
        self._due_at = self._loop.time() + POLL_S
        self._loop.call_later(POLL_S, self._check)

    def _check(self) -> None:
        self._check_scheduled = False
        if not self._waiting:
            return
        now = self._loop.time()
        if now - self._due_at > POLL_S:
            self._moved_at = now  # the whole process was paused, so results may still be on their way
        if now - self._moved_at > STUCK_S + self._extra_s:
            self.stuck = True
            for future in self._waiting:
                if not future.done():
                    future.set_exception(self.refusal())
        self._schedule_check()


# -----------------------------------------------------------------------------------------------------------------
# Group commit on one connection: take the fair lock, run a batch of operations, commit, return each outcome.
#
# Both ``Writer`` and ``blocking`` write through ``Transactions``. A batch is atomic, and the connection is
# reopened after a failed commit. An operation that raises fails alone, without affecting the rest of its batch.


_MALFORMED = (sqlite3.DataError, sqlite3.InterfaceError, ValueError, OverflowError, TypeError, AttributeError)


T = TypeVar("T")

Operation = Callable[[RowCache], Any]
"""Changes rows inside a transaction and returns the result. If it raises, it must not have changed anything."""


class Transactions:
    """Runs write transactions on one connection. Only one thread may use it at a time.

    Args:
        path: the database.
        boot: the host's boot id.
        replaceable: see ``FileIdentityGuard``.

    Attributes:
        commits: the total since creation.
        changes: the ``Changes`` of each recent commit. The caller takes them and sends the notifications.
    """

    def __init__(self, path: Path, boot: str, *, replaceable: bool = True) -> None:
        self.commits = 0
        self._halted: BaseException | None = None
        self.changes: list[Changes] = []
        self._path, self._space = path, Space(path)
        self._rows = RowCache(boot, self._space)
        self._connection: sqlite3.Connection | None = None
        self._file_guard = FileIdentityGuard(path, replaceable=replaceable)
        self._lock: TicketLock | None = None
        self._seen_version: int | None = None

    def write_lock(self) -> TicketLock:
        """Checks the files, reconnects if necessary, and returns the fair lock between processes."""
        if self._lock is None:
            self._lock = TicketLock(auxiliary_path(self._path, "turns"))
        if self._file_guard.was_replaced():
            self.drop_connection()
        self._file_guard.check(self._connection)
        if self._connection is None:
            self._connection = with_reserve(self._path, lambda: connect(self._path, create=False))
            self._rows.forget()
            self._seen_version = None
            self._space.stale()
        return self._lock

    def commit(self, batch: Sequence[Operation]) -> list[Outcome]:
        """Runs and commits a batch. Call it while holding ``write_lock``.

        Returns:
            One outcome for each operation, in order.

        Raises:
            Exception: the write failed or its outcome is unknown. Pass the error to ``fail_all``.
        """
        try:
            return self._transaction(batch)
        except _MALFORMED:
            pass
        except (sqlite3.Error, OSError) as error:
            if not is_full(error):
                raise
            assert self._connection is not None
            self._space.make_room(self._connection)
        # Retry each operation separately, so that only a malformed one fails, or one that there is no room for.
        return [self._run_singly(operation) for operation in batch]

    def refusal(self) -> StoreCorrupt | None:
        """Returns the error for a new operation after an invariant violation, which ends all writing."""
        if self._halted is None:
            return None
        return StoreCorrupt(f"{self._path}: this voter has halted: {self._halted}", "verify the store")

    def fail_all(self, batch: Sequence[object], error: Exception) -> list[Outcome]:
        """Drops the connection after a failed commit and returns an error outcome for each operation."""
        self._rows.forget()
        self.drop_connection()
        fault = error if isinstance(error, StoreError) else translate(error, f"writing to {self._path}")
        return [Outcome(None, type(fault)(fault.message, fault.hint)) for _ in batch]

    def others_wrote(self) -> bool:
        """Returns whether another process has committed since the last call; False if the check fails."""
        try:
            self.write_lock()  # only for its connection
            assert self._connection is not None
            (version,) = self._connection.execute("PRAGMA data_version").fetchone()
        except (sqlite3.Error, OSError, StoreUnavailable):
            self.drop_connection()
            return False
        seen, self._seen_version = self._seen_version, version
        return bool(seen != version)

    def drop_connection(self) -> None:
        """Closes the connection. The next use opens a new one."""
        if self._connection is not None:
            with suppress(sqlite3.Error):
                self._connection.close()
            self._connection = None
            self._file_guard.on_close()

    def close(self) -> None:
        """Closes the connection and the fair lock."""
        with suppress(OSError):
            self._space.close()
        self.drop_connection()
        if self._lock is not None:
            self._lock.close()
            self._lock = None

    def _run_singly(self, operation: Operation) -> Outcome:
        try:
            return self._transaction([operation], retry=True)[0]
        except _MALFORMED as error:
            return Outcome(None, StoreError(f"{self._path}: cannot store the value: {error}"))
        except (sqlite3.Error, OSError) as error:
            if not is_full(error):
                raise
            self._space.stale()  # the next transaction takes back what this one was lent
            return Outcome(None, translate(error, f"writing to {self._path}"))

    def _transaction(self, batch: Sequence[Operation], *, retry: bool = False) -> list[Outcome]:
        connection, rows = self._connection, self._rows
        assert connection is not None
        outcomes: list[Outcome] = []
        reach("store.before_begin")
        connection.execute("BEGIN IMMEDIATE")
        try:
            self._file_guard.on_begin()
            self._space.on_begin(connection, self._file_guard.log)
            rows.begin(connection)
            for operation in batch:
                try:
                    outcomes.append(Outcome(operation(rows)))
                except (InvariantViolation, Exception) as error:
                    if isinstance(error, sqlite3.Error):
                        raise
                    outcomes.append(Outcome(None, error))
                    if isinstance(error, InvariantViolation):
                        self._halted = error
            rows.flush()
            self._space.before_commit(connection, rows.space_need, retry=retry)
            reach("store.before_commit")
            connection.execute("COMMIT")
        except BaseException:
            rows.forget()
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise
        reach("store.after_commit")
        self._file_guard.check(connection)  # never acknowledge a write that went to a removed WAL
        self.commits += 1
        self.changes.append(rows.changes)
        self._space.after_commit(connection, self._file_guard.log)
        return outcomes


# -----------------------------------------------------------------------------------------------------------------
# The writer thread, which commits queued operations in batches with one fsync each (group commit).
#
# Operations arrive from the event loop (``OperationBuffer``). The thread waits for the store's fair lock, runs the
# accumulated operations inside BEGIN IMMEDIATE … COMMIT, and then resolves their futures in order with one wake-up
# of the loop. A failed commit fails its whole batch (``Transactions``), and writing resumes when the disk
# recovers.


BATCH_BYTES_MAX = 512 << 10
"""A batch ends at this size, so that each of eight saturating processes gets the lock within half a second."""

CLOSE_POLL_S = 0.005

_Queued = Queued[Operation]

Committed = Callable[[Changes], None]
"""Called in the event loop after a commit."""


class Writer:
    """The writer thread of one store in this process.

    Args:
        path: the database.
        boot: the host's boot id.
        committed: called after every commit, and when a poll finds another process's commit.
        replaceable: see ``FileIdentityGuard``.
    """

    def __init__(self, path: Path, boot: str, committed: Committed, *, replaceable: bool = True) -> None:
        self._transactions = Transactions(path, boot, replaceable=replaceable)
        self._committed = committed
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[list[_Queued] | None] = SimpleQueue()
        self._buffer: OperationBuffer[Operation] = OperationBuffer(path, self._queue.put)
        self._pending = PendingOperations(path)
        self._backlog: deque[_Queued] = deque()
        self._thread = threading.Thread(target=self._work, name="store-writer", daemon=True)
        self._thread.start()

    @property
    def commits(self) -> int:
        """The number of commits so far."""
        return self._transactions.commits

    def submit(
        self, operation: Callable[[RowCache], T], size: int = OPERATION_BYTES, *, may_wait: bool = False
    ) -> asyncio.Future[T]:
        """Queues an operation behind all earlier ones. Call it from the event loop's thread.

        Args:
            operation: the ``Operation`` to commit.
            size: the memory, in bytes, that it occupies while queued.
            may_wait: allow a short delay, so that it can share a commit with later operations.

        Returns:
            A future for the committed result. It raises StoreError if the write failed or its outcome is unknown.
        """
        if (refusal := self._refusal()) is not None:
            return failed_future(refusal)
        future = self._buffer.add(operation, size, may_wait=may_wait)
        self._pending.wait_for(future, size)
        return future

    def request_poll(self) -> None:
        """Asks the writer to check for other processes' commits when it is idle."""
        if not self._buffer.closed:
            self._queue.put([])

    async def close(self) -> None:
        """Commits the queued operations and stops the thread. A stuck thread is abandoned."""
        if not self._buffer.closed:
            self._buffer.close()
            self._queue.put(None)
        while self._thread.is_alive() and not self._pending.stuck:  # noqa: ASYNC110 - waits for a thread
            await asyncio.sleep(CLOSE_POLL_S)

    def _refusal(self) -> BaseException | None:
        if self._pending.stuck:
            return self._pending.refusal()
        return self._transactions.refusal() or self._buffer.refusal()

    def _work(self) -> None:
        accepting, transactions = True, self._transactions
        while accepting or self._backlog:
            if not self._backlog:
                accepting = self._collect(self._queue.get())
                if not self._backlog:
                    if transactions.others_wrote():
                        transactions.changes.append(Changes(foreign=True))
                        self._answer([], [])
                    continue
            outcomes: list[Outcome] = []
            batch: list[_Queued] = []
            try:
                with transactions.write_lock():
                    while accepting and not self._queue.empty():
                        accepting = self._collect(self._queue.get())
                    batch = take_batch(self._backlog, BATCH_BYTES_MAX)
                    outcomes = transactions.commit([each.operation for each in batch])
            except Exception as error:  # noqa: BLE001 - the thread must survive; the operations receive the error
                batch = batch or take_batch(self._backlog, BATCH_BYTES_MAX)
                outcomes = transactions.fail_all(batch, error)
            self._answer(batch, outcomes)
        transactions.close()

    def _collect(self, operations: list[_Queued] | None) -> bool:
        if operations is None:
            return False
        self._backlog.extend(operations)
        return True

    def _answer(self, batch: list[_Queued], outcomes: list[Outcome]) -> None:
        changes, self._transactions.changes = self._transactions.changes, []
        with suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            self._loop.call_soon_threadsafe(self._resolve, batch, outcomes, changes)

    def _resolve(self, batch: list[_Queued], outcomes: list[Outcome], changes: list[Changes]) -> None:
        for each in changes:
            self._committed(each)
        self._pending.on_completed(len(batch))
        self._buffer.resolve(batch, outcomes)
