"""Asyncio helpers: background tasks, per-key locks, and writes that outlast a client's request."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from contextlib import asynccontextmanager, nullcontext, suppress
from functools import partial
from typing import Any, TypeVar

from bridge.a2a.protocol.faults import A2AFault
from sidecar.base.errors import StoreUnavailable
from sidecar.base.resources import memory
from sidecar.base.util.background import cancel_all, report, spawn

# -----------------------------------------------------------------------------------------------------------------
# Background asyncio tasks: keeps them safe from the garbage collector and logs their failures.


T = TypeVar("T")

READ_TRIES = 5


class BackgroundTasks:
    """Holds references to background tasks until they finish."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._running)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a background task and logs its exception if it fails."""
        return self.add(spawn(work))

    def add(self, task: asyncio.Task[T]) -> asyncio.Task[T]:
        """Holds a task that was started elsewhere."""
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return task

    async def cancel(self) -> None:
        """Cancels all tasks and waits for them."""
        await cancel_all(self._running)


async def read_with_retry(read: Callable[[], Awaitable[T]]) -> T:
    """Repeats a read that finds the store unavailable. It is for the start, which one failure would end."""
    for _ in range(READ_TRIES - 1):
        with suppress(StoreUnavailable):
            return await read()
    return await read()


# -----------------------------------------------------------------------------------------------------------------
# Per-key asyncio locks.
#
# A lock is discarded only when no task holds or awaits it. Otherwise a third task could create a new lock and run
# alongside the second, giving one handoff two owners in one process.


class KeyedLock:
    """A set of locks by key, each kept only while in use."""

    def __init__(self) -> None:
        self._locks: dict[str, tuple[asyncio.Lock, int]] = {}

    @asynccontextmanager
    async def __call__(self, key: str) -> AsyncIterator[None]:
        """Holds the key's lock."""
        lock, wanted = self._locks.get(key) or (asyncio.Lock(), 0)
        self._locks[key] = (lock, wanted + 1)
        try:
            # The holder may wait for memory, which must not depend on the reservations that wait for it.
            reservation = memory.current()
            with memory.budget.blocked(reservation) if wanted else nullcontext():
                await lock.acquire()
            reservation.locks += 1
            try:
                yield
            finally:
                reservation.locks -= 1
                lock.release()
        finally:
            _, wanted = self._locks.pop(key)
            if wanted > 1:
                self._locks[key] = (lock, wanted - 1)


# -----------------------------------------------------------------------------------------------------------------
# Journal writes on behalf of a client.
#
# During a store outage the request fails early and the write continues in the background. A retry joins the
# pending write, so the operation is carried out once.


class ClientWrites:
    """The client operations that are waiting for one journal.

    Attributes:
        outage: set while the journal has been unwritable for longer than a client should wait.
    """

    def __init__(self) -> None:
        self.outage = asyncio.Event()
        self._pending: dict[str, asyncio.Future[Any]] = {}

    @property
    def is_empty(self) -> bool:
        """Whether no operation is pending."""
        return not self._pending

    async def run(self, key: str, work: Coroutine[Any, Any, T]) -> T:
        """Runs an operation and returns its result, unless an outage is declared first.

        A call with the same ``key`` joins the pending one.

        Raises:
            StoreUnavailable: the journal cannot be written. The operation continues, with unknown outcome.
        """
        working = self._pending.get(key)
        if working is None:
            working = self._pending[key] = asyncio.ensure_future(work)
            working.add_done_callback(lambda _: self._pending.pop(key))
        else:
            work.close()
        outage_wait = asyncio.ensure_future(self.outage.wait())
        try:
            await asyncio.wait((working, outage_wait), return_when=asyncio.FIRST_COMPLETED)
        finally:
            outage_wait.cancel()
            if not working.done():  # no client may be left to learn of a failure
                working.remove_done_callback(_report_unless_refused)
                working.add_done_callback(_report_unless_refused)
        if not working.done():
            text = "The journal cannot be written, the outcome is unknown"
            raise StoreUnavailable(text, "repeat the same request later")
        done: T = working.result()
        return done


_report_unless_refused = partial(report, expected=(A2AFault,))
