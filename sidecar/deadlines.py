"""Timeouts for calls whose response may be a Task of any permitted size.

With a fixed timeout, every retry for a large Task would fail. The deadline is therefore extended while data
arrives. A call that timed out also gets longer next time, because the agent may need that long to serialise.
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
    """Extends the enclosing deadlines by the time allowed for receiving and parsing this many bytes."""
    for timeout in _running.get():
        with suppress(RuntimeError):  # already expired, or inherited from a parent task that has ended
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
        """Returns the timeout of the next call."""
        return self._longer.get(key, self._first_s)

    @asynccontextmanager
    async def of(self, key: str) -> AsyncIterator[None]:
        """Applies the key's timeout to the block; raises TimeoutError."""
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
