"""A watchdog that fails pending writes when the writer thread hangs.

A write that never returns (a hung disk, a frozen file system) would block every caller while the sidecar still
reports ready. If no write completes for ``STUCK_S``, pending operations fail with an unknown outcome, and new ones
are refused until the thread makes progress. The failed operations may still be committed later.
"""

from __future__ import annotations

import asyncio
from collections import deque
from pathlib import Path
from typing import Any

from sidecar.errors import StoreUnavailable
from sidecar.sizes import QUEUE_CHARGE_MAX, SLOWEST_BYTES_PER_S

STUCK_S = 2.5
"""Longer than the longest bounded wait: the fair lock (0.4 s) plus SQLite's busy handler (2 s)."""

LOOK_S = 0.25


class Patience:
    """Tracks the operations pending in the writer thread. Use it only from the event loop.

    Args:
        path: the database, for error messages.

    Attributes:
        stuck: no operation has completed within the timeout.
    """

    def __init__(self, path: Path) -> None:
        self.stuck = False
        self._path = path
        self._loop = asyncio.get_running_loop()
        self._waiting: deque[asyncio.Future[Any]] = deque()
        self._moved_at = self._due_at = 0.0
        self._looking = False
        self._extra_s = 0.0
        self._last_large: asyncio.Future[Any] | None = None

    def wait_for(self, future: asyncio.Future[Any], size: int = 0) -> None:
        """Tracks a newly queued operation of ``size`` bytes. A large operation extends the timeout."""
        self._waiting.append(future)
        if size > QUEUE_CHARGE_MAX:
            self._extra_s += size / SLOWEST_BYTES_PER_S
            self._last_large = future
        if not self._looking:
            self._moved_at = self._loop.time()
            self._look_later()

    def came_back(self, count: int) -> None:
        """Records that the oldest ``count`` pending operations have completed."""
        if count:
            self.stuck, self._moved_at = False, self._loop.time()
        for _ in range(count):
            if self._waiting.popleft() is self._last_large:
                self._extra_s, self._last_large = 0.0, None

    def refusal(self) -> StoreUnavailable:
        """Returns the error for pending and new operations while the writer is stuck."""
        told = f"{self._path}: a write has not completed for {STUCK_S:g} s"
        return StoreUnavailable(
            told, "the disk may be hung; the outcome is unknown, so repeat the same request later"
        )

    def _look_later(self) -> None:
        self._looking = True
        self._due_at = self._loop.time() + LOOK_S
        self._loop.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        self._looking = False
        if not self._waiting:
            return
        now = self._loop.time()
        if now - self._due_at > LOOK_S:
            self._moved_at = now  # the whole process was paused, so results may still be on their way
        if now - self._moved_at > STUCK_S + self._extra_s:
            self.stuck = True
            for future in self._waiting:
                if not future.done():
                    future.set_exception(self.refusal())
        self._look_later()
