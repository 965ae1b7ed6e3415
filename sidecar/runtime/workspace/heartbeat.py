"""Advances a directory's ``Pulse`` while the sidecar waits on a connection to the run."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable

BEAT_S = 0.05
STALL_S, CATCH_UP_S = 1.0, 0.25
"""After a stall of this process, the connection may have been closed long ago. Reading that takes a moment."""


class Heartbeat:
    """A context manager that calls ``beat`` regularly and at its end, the last moment at which the run lived."""

    def __init__(self, beat: Callable[[], None]) -> None:
        self._beat = beat
        self._timer: asyncio.TimerHandle | None = None
        self._waits = 0
        self._looked_s = self._blind_until_s = 0.0

    def __enter__(self) -> None:
        self._waits += 1  # a wait that was cancelled may end after the next has begun
        if self._timer is None:
            self._looked_s = time.time()  # a monotonic clock would not show that the host has slept
            self._timer = asyncio.get_running_loop().call_later(BEAT_S, self._tick)

    def __exit__(self, *_: object) -> None:
        self._waits -= 1
        self._look()

    def _tick(self) -> None:
        self._timer = None
        if self._waits:
            self._look()
            self._timer = asyncio.get_running_loop().call_later(BEAT_S, self._tick)

    def _look(self) -> None:
        now = time.time()
        if now - self._looked_s > STALL_S:
            self._blind_until_s = now + CATCH_UP_S
        self._looked_s = now
        if now >= self._blind_until_s:
            self._beat()
