"""Background asyncio tasks whose failures are logged and counted, timeouts, and the backoff of loops that retry.

asyncio reports an exception only when the task is garbage collected, which never happens while an object holds it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Awaitable, Collection, Coroutine, Iterator
from contextlib import asynccontextmanager, suppress
from typing import Any, TypeVar

from sidecar.base.errors import StoreError

log = logging.getLogger(__name__)

T = TypeVar("T")

_SLICES = 8

_failures = 0


def spawn(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task that no caller awaits. The caller must keep a reference to it."""
    task = asyncio.get_running_loop().create_task(work)
    task.add_done_callback(report)
    return task


def begin(work: Coroutine[Any, Any, T]) -> asyncio.Task[T]:
    """Starts a task whose caller awaits it later, and handles its exception."""
    return asyncio.get_running_loop().create_task(work)


async def awaited(future: asyncio.Future[T]) -> T:
    """Wraps a future in a coroutine. Unlike an ``async`` method's, its work is queued before the first await."""
    return await future


def completed_future(result: Any) -> asyncio.Future[Any]:
    """Returns a future that already has its result."""
    future = asyncio.get_running_loop().create_future()
    future.set_result(result)
    return future


def failed_future(error: BaseException) -> asyncio.Future[Any]:
    """Returns a future that has already failed."""
    future = asyncio.get_running_loop().create_future()
    future.set_exception(error)
    return future


async def wait_for_event(event: asyncio.Event, timeout_s: float | None) -> None:
    """Waits until an event is set or the timeout has passed."""
    with suppress(TimeoutError):
        async with asyncio.timeout(timeout_s):
            await event.wait()


@asynccontextmanager
async def fair_timeout(seconds: float | None) -> AsyncIterator[asyncio.Timeout]:
    """Like ``asyncio.timeout``, but the time in which this process stands still does not count.

    Use it to judge another process. A starved event loop meets an ordinary deadline before it has sent its
    request, or read the answer that is waiting.
    """
    loop, slice_s = asyncio.get_running_loop(), (seconds or 0) / _SLICES

    timer: asyncio.TimerHandle | None = None

    def measure(due: float) -> None:
        nonlocal timer
        late_s, deadline = loop.time() - due, limit.when()
        if deadline is not None and not limit.expired():
            # After a stall the loop may have only a moment until the next, so most of that slice is given back.
            limit.reschedule(deadline + late_s + (slice_s - slice_s / _SLICES) * (late_s > slice_s))
        timer = loop.call_later(slice_s, measure, loop.time() + slice_s)

    async with asyncio.timeout(seconds) as limit:
        if slice_s > 0:
            timer = loop.call_later(slice_s, measure, loop.time() + slice_s)
        try:
            yield limit
        finally:
            if timer is not None:
                timer.cancel()


async def cancel_and_wait(*tasks: asyncio.Future[Any] | None) -> None:
    """Cancels the unfinished tasks and waits for their cleanup. It raises none of their exceptions."""
    started = [each for each in tasks if each is not None]
    if pending := [each for each in started if each.cancel()]:
        await asyncio.wait(pending)
    for each in started:
        if not each.cancelled():
            each.exception()  # marks it as retrieved


async def cancel_all(tasks: Collection[asyncio.Future[Any]]) -> None:
    """Like ``cancel_and_wait``, but a cancellation of the caller is passed on to the tasks that it waits for."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


async def finishes_before(work: Awaitable[object], interruption: Awaitable[object]) -> bool:
    """Runs ``work`` and raises its exception. If ``interruption`` ends first, cancels it and returns False."""
    working, interrupting = asyncio.ensure_future(work), asyncio.ensure_future(interruption)
    try:
        await asyncio.wait((working, interrupting), return_when=asyncio.FIRST_COMPLETED)
    finally:
        await cancel_and_wait(working, interrupting)
    if not working.cancelled():
        working.result()
    return not working.cancelled()


def failures() -> int:
    """Returns how many background tasks of this process have ended with an exception."""
    return _failures


def report(task: asyncio.Future[Any], expected: tuple[type[BaseException], ...] = ()) -> None:
    """Logs and counts the failure of a finished task, unless it is ``expected``. Use it as a done callback."""
    global _failures  # noqa: PLW0603 - one count for the process
    if task.cancelled() or (error := task.exception()) is None or isinstance(error, expected):
        return
    _failures += 1
    name = getattr(task.get_coro(), "__qualname__", "") if isinstance(task, asyncio.Task) else ""
    if isinstance(error, StoreError):  # an outage, which needs no traceback
        log.warning("a background task failed: %s: %s", name, error)
    else:
        log.error("a background task failed: %s", name, exc_info=error)


def backoff(first_s: float, max_s: float) -> Iterator[float]:
    """Yields the pauses between retries, without end: ``first_s``, then twice the last one up to ``max_s``."""
    while True:
        yield first_s
        first_s = next_pause(first_s, first_s, max_s)


def next_pause(last_s: float, first_s: float, max_s: float) -> float:
    """Returns one step of ``backoff``, for a caller whose cap varies. ``last_s`` is 0 before the first retry."""
    return min(max(first_s, 2 * last_s), max_s)
