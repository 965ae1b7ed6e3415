"""Group commit for any store: the operations that arrive during one commit share the next."""

from __future__ import annotations

import asyncio
import threading
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, NamedTuple, TypeVar

from bridge.consensus.quorum import Append
from sidecar.base.errors import StoreUnavailable
from sidecar.base.resources.limits import QUEUE_CHARGE_MAX

T = TypeVar("T")


class Outcome(NamedTuple):
    """The result of one operation, or the error that it raised."""

    answer: Any
    error: BaseException | None = None

    def result(self) -> Any:
        """Returns the answer, or raises the error."""
        if self.error is not None:
            raise self.error
        return self.answer


# -----------------------------------------------------------------------------------------------------------------
# Batching in the event loop, before operations go to a store's writer thread.
#
# Operations from one loop iteration stay together. An operation that may wait, such as an event in the middle of a
# stream, is delayed briefly if a batch was just sent. So many streams share commits, which saves CPU time for the
# agents, while a lone event is not delayed.


FLUSH_INTERVAL_S = 0.005
"""The minimum interval between batches that contain only operations that may wait."""

WAITING_BYTES_MAX = 64 << 10
"""A larger batch is sent at once, so that only the disk limits a dense stream."""

QUEUED_BYTES_MAX = 64 << 20
OPERATION_BYTES = 512


def size_of(append: Append) -> int:
    """Returns the approximate memory, in bytes, that a queued append occupies."""
    return OPERATION_BYTES + sum([256 + len(entry.body or b"") for entry in append.entries])


@dataclass(slots=True)
class Queued(Generic[T]):
    """An operation, the future of its answer, and the memory that it occupies, in bytes."""

    operation: T
    future: asyncio.Future[Any]
    size: int


def take_batch(backlog: deque[Queued[T]], bytes_max: int) -> list[Queued[T]]:
    """Removes and returns the oldest operations, until their size reaches ``bytes_max``."""
    batch: list[Queued[T]] = []
    size = 0
    while backlog and size < bytes_max:
        batch.append(backlog.popleft())
        size += batch[-1].size
    return batch


class OperationBuffer(Generic[T]):
    """The event loop's side of a writer: gathers operations and answers them. Use it only from that loop.

    Args:
        store: the store's location, for error messages.
        pass_on: receives each batch, in order.
    """

    def __init__(self, store: object, pass_on: Callable[[list[Queued[T]]], None]) -> None:
        self.closed = False
        self._loop = asyncio.get_running_loop()
        self._store, self._pass_on = store, pass_on
        self._gathered: list[Queued[T]] = []
        self._bytes = self._unanswered_bytes = 0
        self._timer: asyncio.Handle | None = None
        self._flush_scheduled = False
        self._passed_at = 0.0

    def refusal(self) -> StoreUnavailable | None:
        """Returns the error for a new operation, or None if it may be added."""
        if self.closed:
            return StoreUnavailable(f"{self._store}: the store is closed")
        if self._unanswered_bytes > QUEUED_BYTES_MAX:
            message = f"{self._store}: the write queue is full ({self._unanswered_bytes} bytes)"
            return StoreUnavailable(message, "try again in a moment")
        return None

    def add(self, operation: T, size: int, *, may_wait: bool) -> asyncio.Future[Any]:
        """Adds an operation to the end of the buffer, schedules a flush, and returns the future of its answer.

        Args:
            operation: the operation to buffer.
            size: the memory, in bytes, that it occupies while queued.
            may_wait: allow a delay of up to ``FLUSH_INTERVAL_S``. Otherwise the buffer is flushed in the next loop
                iteration.
        """
        future = self._loop.create_future()
        self._gathered.append(Queued(operation, future, size))
        self._bytes += size
        self._unanswered_bytes += min(size, QUEUE_CHARGE_MAX)
        if self._flush_scheduled:
            return future
        due_s = self._passed_at + FLUSH_INTERVAL_S - self._loop.time() if may_wait else 0.0
        if due_s <= 0 or self._bytes > WAITING_BYTES_MAX:
            self._forget_timer()
            self._flush_scheduled = True
            self._timer = self._loop.call_soon(self._flush)
        elif self._timer is None:
            self._timer = self._loop.call_later(due_s, self._flush)
        return future

    def resolve(self, batch: Sequence[Queued[T]], outcomes: Sequence[Outcome]) -> None:
        """Answers the operations of a batch whose commit has ended."""
        for queued, (answer, error) in zip(batch, outcomes, strict=True):
            self._unanswered_bytes -= min(queued.size, QUEUE_CHARGE_MAX)
            if queued.future.done():
                continue
            if error is None:
                queued.future.set_result(answer)
            else:
                queued.future.set_exception(error)

    def close(self) -> None:
        """Sends the buffered operations to the writer now, and refuses further ones."""
        self.closed = True
        self._flush()

    def _flush(self) -> None:
        self._forget_timer()
        self._flush_scheduled = False
        if self._gathered:
            gathered, self._gathered, self._bytes = self._gathered, [], 0
            self._passed_at = self._loop.time()
            self._pass_on(gathered)

    def _forget_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None


# -----------------------------------------------------------------------------------------------------------------
# Batching among blocking threads. The first thread to join a batch commits it, and each of the others sleeps once.


class _Batch(Generic[T]):
    def __init__(self) -> None:
        self.operations: list[T] = []
        self.outcomes: Sequence[Outcome] = ()
        self.pending = threading.Lock()


class GroupCommit(Generic[T]):
    """Commits the operations of several threads, one batch at a time.

    Args:
        commit: commits a batch, and returns one outcome for each operation.

    Attributes:
        committing: held during a commit.
    """

    def __init__(self, commit: Callable[[list[T]], Sequence[Outcome]]) -> None:
        self._commit = commit
        self._next: _Batch[T] | None = None
        self.committing, self._joining = threading.Lock(), threading.Lock()

    def run(self, operation: T) -> Any:
        """Returns an operation's answer once it is committed, or raises its error."""
        own: _Batch[T] = _Batch()
        with own.pending:
            with self._joining:
                if self._next is None or not self._next.pending.locked():  # the latter: its thread was interrupted
                    self._next = own
                batch, place = self._next, len(self._next.operations)
                batch.operations.append(operation)
            if batch is own:
                with self.committing:
                    with self._joining:
                        self._next = None
                    own.outcomes = self._commit(own.operations)
        with batch.pending:
            if not batch.outcomes:
                raise StoreUnavailable("the commit was interrupted; its outcome is unknown")
        return batch.outcomes[place].result()
