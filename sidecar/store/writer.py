"""The writer thread, which commits queued operations in batches with one fsync each (group commit).

Operations arrive from the event loop (``gather``). The thread waits for the store's fair lock, runs the
accumulated operations inside BEGIN IMMEDIATE … COMMIT, and then resolves their futures in order with one wake-up
of the loop. A failed commit fails its whole batch (``transactions``), and writing resumes when the disk recovers.
"""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from queue import SimpleQueue
from typing import Any, Protocol

from sidecar.errors import StoreCorrupt, StoreUnavailable
from sidecar.sizes import QUEUE_CHARGE_MAX
from sidecar.store.changes import Changes
from sidecar.store.gather import Gathering
from sidecar.store.patience import Patience
from sidecar.store.rows import Rows
from sidecar.store.transactions import Outcome, Transactions

QUEUED_BYTES_MAX = 64 << 20
BATCH_BYTES_MAX = 512 << 10
"""A batch ends at this size, so that each of eight saturating processes gets the lock within half a second."""

OPERATION_BYTES, CLOSE_LOOK_S = 512, 0.005


class Operation(Protocol):
    """A queued operation that changes rows inside a transaction.

    Attributes:
        future: receives the result after the commit.
        size: the memory, in bytes, that it occupies while queued.
    """

    future: asyncio.Future[Any]
    size: int

    def run(self, rows: Rows) -> Any:
        """Changes ``rows`` and returns the result. If it raises, it must not have changed anything."""
        ...


Committed = Callable[[Changes], None]
"""Called in the event loop after a commit."""


class Writer:
    """The writer thread of one store in this process.

    Args:
        path: the database.
        boot: the host's boot id.
        committed: called after every commit, and when a poll finds another process's commit.
        replaceable: see ``InPlace``.
    """

    def __init__(self, path: Path, boot: str, committed: Committed, *, replaceable: bool = True) -> None:
        self._path = path
        self._transactions = Transactions(path, boot, replaceable=replaceable)
        self._committed = committed
        self._loop = asyncio.get_running_loop()
        self._queue: SimpleQueue[list[Operation] | None] = SimpleQueue()
        self._gathering: Gathering[Operation] = Gathering(self._queue.put)
        self._queued_bytes = 0
        self._patience = Patience(path)
        self._closed = False
        self._backlog: deque[Operation] = deque()
        self._thread = threading.Thread(target=self._work, name="store-writer", daemon=True)
        self._thread.start()

    @property
    def commits(self) -> int:
        """The number of commits so far."""
        return self._transactions.commits

    @property
    def longest_wait_s(self) -> float:
        """The longest wait for the fair lock so far."""
        return self._transactions.longest_wait_s

    def submit(self, operation: Operation, *, may_wait: bool = False) -> None:
        """Queues an operation behind all earlier ones. Call it from the event loop's thread.

        Args:
            operation: the operation to commit.
            may_wait: allow a short delay, so that it can share a commit with later operations.
        """
        refusal = self._refusal()
        if refusal is not None:
            operation.future.set_exception(refusal)
            return
        self._queued_bytes += min(operation.size, QUEUE_CHARGE_MAX)
        self._patience.wait_for(operation.future, operation.size)
        self._gathering.add(operation, may_wait=may_wait)

    def look(self) -> None:
        """Asks the writer to check for other processes' commits when it is idle."""
        if not self._closed:
            self._queue.put([])

    async def close(self) -> None:
        """Commits the queued operations and stops the thread. A stuck thread is abandoned."""
        if not self._closed:
            self._closed = True
            self._gathering.pass_on()
            self._queue.put(None)
        while self._thread.is_alive() and not self._patience.stuck:  # noqa: ASYNC110 - waits for a thread
            await asyncio.sleep(CLOSE_LOOK_S)

    def _refusal(self) -> BaseException | None:
        if self._closed:
            return StoreUnavailable(f"{self._path}: the store is closed")
        if (halted := self._transactions.halted) is not None:
            return StoreCorrupt(f"{self._path}: this voter has halted: {halted}", "verify the store")
        if self._patience.stuck:
            return self._patience.refusal()
        if self._queued_bytes > QUEUED_BYTES_MAX:
            return StoreUnavailable(
                f"{self._path}: the write queue is full ({self._queued_bytes} bytes)",
                "try again in a moment",
            )
        return None

    def _work(self) -> None:
        open_for_more, transactions = True, self._transactions
        while open_for_more or self._backlog:
            if not self._backlog:
                open_for_more = self._collect(self._queue.get())
                if not self._backlog:
                    if transactions.others_wrote():
                        transactions.changes.foreign = True
                        self._answer([], [])
                    continue
            outcomes: list[Outcome] = []
            batch: list[Operation] = []
            try:
                with transactions.turn():
                    while open_for_more and not self._queue.empty():
                        open_for_more = self._collect(self._queue.get())
                    batch = self._next_batch()
                    outcomes = transactions.commit(batch)
            except Exception as error:  # noqa: BLE001 - the thread must survive; the operations receive the error
                batch = batch or self._next_batch()
                outcomes = transactions.failed(batch, error)
            self._answer(batch, outcomes)
        transactions.close()

    def _collect(self, operations: list[Operation] | None) -> bool:
        if operations is None:
            return False
        self._backlog.extend(operations)
        return True

    def _next_batch(self) -> list[Operation]:
        batch: list[Operation] = []
        size = 0
        while self._backlog and size < BATCH_BYTES_MAX:
            operation = self._backlog.popleft()
            size += operation.size
            batch.append(operation)
        return batch

    def _answer(self, batch: list[Operation], outcomes: list[Outcome]) -> None:
        changes, self._transactions.changes = self._transactions.changes, Changes()
        with suppress(RuntimeError):  # the loop is closed, so no caller is waiting
            self._loop.call_soon_threadsafe(self._resolve, batch, outcomes, changes)

    def _resolve(self, batch: list[Operation], outcomes: list[Outcome], changes: Changes) -> None:
        self._committed(changes)
        self._patience.came_back(len(batch))
        for operation, (answer, error) in zip(batch, outcomes, strict=True):
            self._queued_bytes -= min(operation.size, QUEUE_CHARGE_MAX)
            future = operation.future
            if future.done():
                continue
            if error is None:
                future.set_result(answer)
            else:
                future.set_exception(error)
