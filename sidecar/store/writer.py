"""The one writer of a process: everything queued becomes one transaction, one fsync, and answers in order.

Operations arrive from the event loop, gathered (``gather``). The writer thread waits for the store's turn,
takes what has piled up meanwhile, runs it inside BEGIN IMMEDIATE … COMMIT, and resolves all futures with one
wake-up of the loop. A commit that fails fails every operation of its batch and leaves nothing behind
(``transactions``), and writing goes on by itself once the disk allows it.

This file must not know what operations mean. The failures it prevents: an fsync per entry, an acknowledgement
before the commit, a half-written batch.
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
"""A batch ends when it reaches this: with eight saturating processes a turn still comes within half a second."""

OPERATION_BYTES, CLOSE_LOOK_S = 512, 0.005


class Operation(Protocol):
    """Something that changes rows inside a transaction.

    Attributes:
        future: gets the result after the commit.
        size: bytes it keeps in memory while queued.
    """

    future: asyncio.Future[Any]
    size: int

    def run(self, rows: Rows) -> Any:
        """Change ``rows`` and return the answer; an exception must have changed nothing."""
        ...


Committed = Callable[[Changes], None]
"""Called in the event loop after a commit."""


class Writer:
    """The writer thread of one store in this process.

    Args:
        path: the database.
        boot: the host's boot id.
        committed: told after every commit, and when a look finds another process's commit.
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
        """Transactions since the start."""
        return self._transactions.commits

    @property
    def longest_wait_s(self) -> float:
        """The longest that a turn was waited for."""
        return self._transactions.longest_wait_s

    def submit(self, operation: Operation, *, may_wait: bool = False) -> None:
        """Queue an operation, behind all that were queued before. From the loop's thread.

        Args:
            operation: to be committed.
            may_wait: nobody needs it at once; it may share a commit with what comes a little later.
        """
        refusal = self._refusal()
        if refusal is not None:
            operation.future.set_exception(refusal)
            return
        self._queued_bytes += min(operation.size, QUEUE_CHARGE_MAX)
        self._patience.wait_for(operation.future, operation.size)
        self._gathering.add(operation, may_wait=may_wait)

    def look(self) -> None:
        """Ask the writer to look for other processes' commits, when it comes to it."""
        if not self._closed:
            self._queue.put([])

    async def close(self) -> None:
        """Commit what is queued and stop the thread; one that hangs is left behind."""
        if not self._closed:
            self._closed = True
            self._gathering.pass_on()
            self._queue.put(None)
        while self._thread.is_alive() and not self._patience.stuck:  # noqa: ASYNC110 - a thread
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
                f"{self._path}: {self._queued_bytes} bytes wait to be written",
                "the same call may work in a moment",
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
            except Exception as error:  # noqa: BLE001  (the thread must outlive any fault; the operations get it)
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
        with suppress(RuntimeError):  # the loop is closed: nobody waits any more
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
