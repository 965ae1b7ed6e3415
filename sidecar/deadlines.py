"""Timeouts for calls whose answer may be a Task of any permitted size.

A fixed timeout would make a large Task unreadable however often it is asked for. So the deadline moves while the
answer arrives, and a call that timed out gets longer the next time, because the agent may need that long to
serialise its answer.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from contextvars import ContextVar
from typing import Final

SLOWEST_BYTES_PER_S: Final = 1 << 20
GROWTH_MAX: Final = 8
KEYS_MAX: Final = 1000

_running: ContextVar[tuple[asyncio.Timeout, ...]] = ContextVar("deadlines", default=())


def arrived(size: int) -> None:
    """Extend the deadlines around the caller by the time that receiving and parsing so many bytes may take."""
    for timeout in _running.get():
        with suppress(RuntimeError):  # it has expired, or belongs to the task that started this one and has ended
            timeout.reschedule((timeout.when() or 0.0) + size / SLOWEST_BYTES_PER_S)


class Deadlines:
    """Timeouts that double, per key, after each call that runs into one.

    Args:
        first_s: the timeout of a key that has not timed out yet.
    """

    def __init__(self, first_s: float) -> None:
        self._first_s = first_s
        self._longer: dict[str, float] = {}

    def seconds(self, key: str) -> float:
        """Return the timeout of the next call."""
        return self._longer.get(key, self._first_s)

    @asynccontextmanager
    async def of(self, key: str) -> AsyncIterator[None]:
        """Bound a call; raises TimeoutError."""
        seconds = self.seconds(key)
        try:
            async with asyncio.timeout(seconds) as timeout:
                token = _running.set((*_running.get(), timeout))
                try:
                    yield
                finally:
                    _running.reset(token)
        except TimeoutError:
            self._longer[key] = min(2 * seconds, GROWTH_MAX * self._first_s)
            if len(self._longer) > KEYS_MAX:
                del self._longer[next(iter(self._longer))]
            raise
