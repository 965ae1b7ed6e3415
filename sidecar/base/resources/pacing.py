"""Shares the event loop among many tasks: bulk work takes turns, and busy streams are read in batches."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import NamedTuple
from weakref import WeakKeyDictionary

# -----------------------------------------------------------------------------------------------------------------
# Turns.
#
# One iteration of the loop runs everything that is ready, and a lease renewal or a health answer needs several
# iterations. So the tasks' work waits here, and only a little of it begins in each iteration. Renewals and health
# answers never wait here. They still need the loop, so a sidecar that is stuck loses its lease.


ITERATION_S = 0.1
"""After a longer iteration, the next one has half as many turns."""
TURNS_MIN, TURNS_MAX = 4, 32


class _Turns:
    def __init__(self) -> None:
        self._quota, self._taken = TURNS_MAX, 0
        self._waiting: deque[asyncio.Future[None]] = deque()

    async def take(self, loop: asyncio.AbstractEventLoop) -> None:
        if not self._taken:
            loop.call_soon(self._next_iteration, loop, loop.time())
        self._taken += 1
        if self._taken > self._quota:
            self._waiting.append(turn := loop.create_future())
            await turn

    def _next_iteration(self, loop: asyncio.AbstractEventLoop, began: float) -> None:
        is_slow = loop.time() - began > ITERATION_S
        self._quota = max(TURNS_MIN, self._quota // 2) if is_slow else min(TURNS_MAX, self._quota + 1)
        self._taken = self._quota if self._waiting else 0  # newcomers must not overtake those who are woken now
        for _ in range(min(self._quota, len(self._waiting))):
            _wake(self._waiting.popleft())
        if self._taken:
            loop.call_soon(self._next_iteration, loop, loop.time())


_turns: WeakKeyDictionary[asyncio.AbstractEventLoop, _Turns] = WeakKeyDictionary()


async def take_turn() -> None:
    """Returns at once, unless much other work has begun in this iteration. Callers go on in their order."""
    loop = asyncio.get_running_loop()
    await (_turns.get(loop) or _turns.setdefault(loop, _Turns())).take(loop)


def _wake(turn: asyncio.Future[None]) -> None:
    if not turn.done():
        turn.set_result(None)


# -----------------------------------------------------------------------------------------------------------------
# Batches.
#
# Models and agents send each token by itself. Handled one at a time, every event costs an append, a share of a
# commit, a write and the wake-ups between them, which is far more than parsing it. So while several streams are
# busy, they are read together at intervals. The end of a stream is never delayed.
#
# Hundreds of slow streams deliver about one event in the longest interval, which is no batch. So a stream whose
# unread events are few and not urgent skips intervals, until the reads of all streams are rare enough again.


INTERVAL_S, INTERVAL_MAX_S = 0.04, 0.2
WAIT_MAX_S = 2.0
READS_PER_S = 300
"""A stream's wait grows with the number of streams, so that all of them together are read about this often."""
BUSY_STREAMS = 4
DENSE_BYTES = 16 << 10
"""A read of this size is a batch already, and waiting would limit the stream's throughput."""


class _Reader(NamedTuple):
    """A stream that waits for its next read."""

    woken: asyncio.Future[None]
    read_at: float
    can_wait: Callable[[], bool]


class ReadPacer:
    """Paces a group of streams.

    Args:
        busy_streams: reads are batched while at least this many streams deliver events within one interval.
        wait_max_s: the longest wait of a stream that skips intervals.
    """

    def __init__(self, busy_streams: int = BUSY_STREAMS, wait_max_s: float = WAIT_MAX_S) -> None:
        self._busy_streams, self._wait_max_s = busy_streams, wait_max_s
        self._seen: set[int] = set()
        self._waiting: dict[int, _Reader] = {}
        self._busy_until = self._tick_at = 0.0
        self._interval_s = INTERVAL_S

    def note_read(self, stream: int, size: int) -> float:
        """Notes that a stream has delivered ``size`` bytes. Returns the seconds until its next read."""
        if size >= DENSE_BYTES:
            return 0
        now = asyncio.get_running_loop().time()
        if not self._seen:
            self._schedule_tick(now + (self._interval_s if now < self._busy_until else INTERVAL_S))
        self._seen.add(stream)
        if len(self._seen) >= self._busy_streams:
            self._busy_until = max(now, self._tick_at) + INTERVAL_S
        return max(0, self._tick_at - now) if now < self._busy_until else 0

    async def after_read(self, stream: int, size: int, can_wait: Callable[[], bool] = lambda: False) -> None:
        """Notes a read, and waits until the stream's next read is due.

        Args:
            stream: identifies the stream.
            size: the bytes that it has delivered.
            can_wait: returns whether the stream's unread bytes may wait for another interval. It is called at the
                end of each interval, and only if there are too many streams to read them all.
        """
        if self.note_read(stream, size):
            loop = asyncio.get_running_loop()
            reader = self._waiting[stream] = _Reader(loop.create_future(), loop.time(), can_wait)
            await reader.woken

    def wake(self, stream: int) -> None:
        """Ends a stream's wait, if it waits."""
        if (reader := self._waiting.pop(stream, None)) is not None:
            _wake(reader.woken)

    def _schedule_tick(self, at: float) -> None:
        self._tick_at = at
        asyncio.get_running_loop().call_at(at, self._tick)

    def _tick(self) -> None:
        wait_s = len(self._seen) / READS_PER_S
        self._interval_s = min(INTERVAL_MAX_S, max(INTERVAL_S, wait_s))
        next_tick_at = asyncio.get_running_loop().time() + self._interval_s
        due_if_read_by = next_tick_at - min(wait_s, self._wait_max_s)
        for stream, reader in [*self._waiting.items()]:
            if reader.read_at <= due_if_read_by or reader.woken.done() or not reader.can_wait():
                self.wake(stream)
        self._seen = set(self._waiting)  # a stream that skips an interval still counts as busy
        if self._waiting:
            self._busy_until = next_tick_at + INTERVAL_S
            self._schedule_tick(next_tick_at)
