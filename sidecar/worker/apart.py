"""Blocking calls that may take long, for an event loop: each in a thread of its own, and told when to give up.

This file must not know what is called. The failures it prevents: standbys that fill the loop's few threads while
a checkpoint waits for one, and a cancelled standby that goes on to claim.
"""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Callable
from concurrent.futures import Future
from contextvars import ContextVar, copy_context
from typing import Final, TypeVar

T = TypeVar("T")

_CANCELLED: Final[ContextVar[threading.Event | None]] = ContextVar("cancelled", default=None)


def pause(seconds: float) -> None:
    """Sleep between two looks.

    Raises:
        CancelledError: the call runs ``apart``, and nobody waits for it any more.
    """
    cancelled = _CANCELLED.get()
    if cancelled is None:
        time.sleep(seconds)
    elif cancelled.wait(seconds):
        raise asyncio.CancelledError


async def apart(call: Callable[[], T], undo: Callable[[T], None] | None = None) -> T:
    """What a call returns or raises.

    Args:
        call: blocks.
        undo: gets what it returned although the caller was cancelled; may block too.
    """
    outcome, cancelled = Future[T](), threading.Event()
    outcome.set_running_or_notify_cancel()

    def run() -> None:
        _CANCELLED.set(cancelled)
        try:
            outcome.set_result(call())
        except BaseException as error:  # noqa: BLE001  (it is raised where it is awaited)
            outcome.set_exception(error)

    _start(run)
    try:
        return await asyncio.wrap_future(outcome)
    except asyncio.CancelledError:
        cancelled.set()
        if undo is not None:
            _start(lambda: outcome.exception() or undo(outcome.result()))
        raise


def _start(run: Callable[[], object]) -> None:
    threading.Thread(target=copy_context().run, args=(run,), name="dhp-apart").start()
