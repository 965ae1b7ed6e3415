"""The signs that an agent is at work although it answers no probe: its events, and its calls through the proxy."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from contextlib import contextmanager


class AgentActivity:
    """Notes when the local agent last showed that it is at work.

    Args:
        now: returns the monotonic time in seconds.
    """

    def __init__(self, now: Callable[[], float]) -> None:
        self._now, self._last_at = now, float("-inf")
        self._calls: dict[object, tuple[float, asyncio.Event]] = {}

    def note(self) -> None:
        """Notes an event of the agent."""
        self._last_at = self._now()

    @contextmanager
    def call(self, hung_up: asyncio.Event) -> Iterator[None]:
        """Counts a call as open, until it ends or the agent hangs up."""
        self._calls[key := object()] = self._now(), hung_up
        self.note()
        try:
            yield
        finally:
            del self._calls[key]
            if not hung_up.is_set():
                self.note()

    def last_at(self, responsive_at: float) -> float:
        """Returns the time of the last sign, which is now while the agent may be blocked in a call.

        Args:
            responsive_at: when the agent was last known not to be blocked. An older call does not explain it.
        """
        waits = any(began >= responsive_at and not hung_up.is_set() for began, hung_up in self._calls.values())
        return self._now() if waits else self._last_at
