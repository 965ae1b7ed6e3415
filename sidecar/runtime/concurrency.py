"""Asyncio helpers: background tasks, per-key locks, and writes that outlast a client's request."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Coroutine
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from sidecar.errors import StoreUnavailable

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Background asyncio tasks: keeps them safe from the garbage collector and logs their failures.


T = TypeVar("T")


class BackgroundTasks:
    """Holds references to background tasks until they finish."""

    def __init__(self) -> None:
        self._running: set[asyncio.Task[Any]] = set()

    def __len__(self) -> int:
        return len(self._running)

    def start(self, work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
        """Starts a background task and logs its exception if it fails."""
        task = asyncio.get_running_loop().create_task(work)
        self._running.add(task)
        task.add_done_callback(self._done)
        return task

    async def cancel(self) -> None:
        """Cancels all tasks and waits for them."""
        for task in self._running:
            task.cancel()
        await asyncio.gather(*self._running, return_exceptions=True)

    def _done(self, task: asyncio.Task[Any]) -> None:
        self._running.discard(task)
        if not task.cancelled() and task.exception() is not None:
            log.error("a background task failed", exc_info=task.exception())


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
            async with lock:
                yield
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
        self._working: dict[str, asyncio.Future[Any]] = {}

    async def do(self, what: str, work: Coroutine[Any, Any, T]) -> T:
        """Runs an operation and returns its result, unless an outage is declared first.

        Args:
            what: identifies the operation. A call with the same value joins the pending one.
            work: the operation.

        Raises:
            StoreUnavailable: the journal cannot be written. The operation continues, with unknown outcome.
        """
        working = self._working.get(what)
        if working is None:
            working = self._working[what] = asyncio.ensure_future(work)
            working.add_done_callback(lambda _: self._working.pop(what))
        else:
            work.close()
        outage_wait = asyncio.ensure_future(self.outage.wait())
        try:
            await asyncio.wait((working, outage_wait), return_when=asyncio.FIRST_COMPLETED)
        finally:
            outage_wait.cancel()
        if not working.done():
            text = "The journal cannot be written, the outcome is unknown"
            raise StoreUnavailable(text, "repeat the same request later")
        done: T = working.result()
        return done
