"""Threads on which an event loop runs the store's blocking calls."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any, ParamSpec, TypeVar

from sidecar.base.errors import StoreUnavailable

P = ParamSpec("P")
T = TypeVar("T")


class Threads:
    """A fixed number of threads. Each kind of work has its own, so that it never queues behind another."""

    def __init__(self, count: int, name: str) -> None:
        self._executor = ThreadPoolExecutor(count, thread_name_prefix=name)

    def run(self, work: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> asyncio.Future[T]:
        """Queues a call."""
        loop = asyncio.get_running_loop()
        try:
            return loop.run_in_executor(self._executor, partial(work, *args, **kwargs))
        except RuntimeError:
            raise StoreUnavailable("the store is closed") from None

    def wrap(self, work: Callable[P, T]) -> Callable[P, Coroutine[Any, Any, T]]:
        """Returns the coroutine function that runs a blocking function on these threads."""

        async def call(*args: P.args, **kwargs: P.kwargs) -> T:
            return await self.run(work, *args, **kwargs)

        return call

    async def close(self) -> None:
        """Waits for the queued calls."""
        await asyncio.to_thread(self._executor.shutdown)
