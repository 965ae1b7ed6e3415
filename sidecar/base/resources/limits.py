"""Size limits for an agent's answers and events, and the timeouts that follow from them."""

from __future__ import annotations

import asyncio
import re
from collections.abc import AsyncIterator, Iterable, Iterator
from contextlib import asynccontextmanager, contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass
from typing import Final

from sidecar.base.util.background import fair_timeout
from sidecar.base.util.caches import BoundedDict

# -----------------------------------------------------------------------------------------------------------------
# Size limits for an agent's responses and streamed events, and the queue and timeout allowances for them.
#
# A whole Task holds the task's output and repeats the client's messages, so its bound follows from the limits on
# those two. Every other event is also bounded by ``agent.event_bytes_max``.


ANSWER_BYTES_CEILING: Final = 512 << 20
"""The cap on both size limits: a response may become one journal entry, and SQLite stores at most 1 GB."""

SLOWEST_BYTES_PER_S: Final = 4 << 20
"""Timeouts for storing or replicating journal entries grow with their size at this rate."""

FAILOVER_S: Final = 60.0
"""How long clients' streams stay open while a database server restarts or fails over."""

QUEUE_CHARGE_MAX: Final = 8 << 20
"""The most bytes that one entry counts for in a bounded queue, so it cannot block renewals and other tasks."""

_HEAD_BYTES: Final = 64 << 10
# Members that only a Task has, in any version and binding. Quotes inside JSON strings are escaped: no match.
_TASK: Final = re.compile(rb'"(?:task|history|artifacts)"\s*:\s*[\[{]|"kind"\s*:\s*"task"')


def answer_bytes_max(task_bytes_max: int, request_bytes_max: int) -> int:
    """Returns the limit for a whole Task. The request counts twice, because JSON encoding may lengthen it."""
    return min(task_bytes_max + 2 * request_bytes_max, ANSWER_BYTES_CEILING)


@dataclass(frozen=True, slots=True)
class SizeLimits:
    """The size limits, in bytes, for an agent's streamed events and for its whole responses.

    Attributes:
        event: of a streamed event that is not a Task.
        task: of a Task, and of any answer that is not streamed.
    """

    event: int
    task: int

    @property
    def least(self) -> int:
        """The smaller of the two limits: any event or response up to this size is accepted."""
        return min(self.event, self.task)

    @property
    def event_excess(self) -> str:
        """The error text for an event that exceeds the event size limit."""
        return f"an event larger than {self.event} bytes (agent.event_bytes_max)"

    @property
    def task_excess(self) -> str:
        """The error text for a response that exceeds the Task size limit."""
        origin = "journal.task_bytes_max + 2 x front.request_bytes_max, at most 512MiB"
        return f"a response larger than {self.task} bytes ({origin})"

    def excess(self, size: int, pieces: Iterable[bytes | bytearray]) -> str:
        """Describes the limit that a frame exceeds; returns "" if it exceeds none.

        Args:
            size: bytes of the frame so far; it need not be complete.
            pieces: the frame, in order. Only its beginning is read, to tell a Task from other events.
        """
        if size > self.event and not _TASK.search(_head(pieces)):
            return self.event_excess
        return self.task_excess if size > self.task else ""


def _head(pieces: Iterable[bytes | bytearray]) -> bytearray:
    head = bytearray()
    for piece in pieces:
        head += piece[: _HEAD_BYTES - len(head)]
        if len(head) == _HEAD_BYTES:
            break
    return head


# -----------------------------------------------------------------------------------------------------------------
# Timeouts for calls whose response may be a Task of any permitted size.
#
# With a fixed timeout, every retry for a large Task would fail. The deadline is therefore extended while data
# arrives. A call that timed out also gets longer next time, because the agent may need that long to serialise.


SLOWEST_ANSWER_BYTES_PER_S: Final = 1 << 20
GROWTH_MAX: Final = 8
KEYS_MAX: Final = 1000

_running: ContextVar[tuple[asyncio.Timeout, ...]] = ContextVar("deadlines", default=())


def extend_deadlines(size: int) -> None:
    """Extends the enclosing deadlines by the time allowed for receiving and parsing this many bytes."""
    for timeout in _running.get():
        with suppress(RuntimeError):  # already expired, or inherited from a parent task that has ended
            timeout.reschedule((timeout.when() or 0.0) + size / SLOWEST_ANSWER_BYTES_PER_S)


@contextmanager
def deadlines_paused() -> Iterator[None]:
    """Stops the clock of the enclosing deadlines, for a wait that is not the agent's fault."""
    loop = asyncio.get_running_loop()
    began, paused = loop.time(), list[tuple[asyncio.Timeout, float]]()
    for timeout in _running.get():
        if (when := timeout.when()) is not None:
            with suppress(RuntimeError):
                timeout.reschedule(None)
                paused.append((timeout, when))
    try:
        yield
    finally:
        for timeout, when in paused:
            with suppress(RuntimeError):
                timeout.reschedule(when + loop.time() - began)


class AdaptiveTimeouts:
    """Timeouts, one per key, that double each time a call with that key times out.

    Args:
        first_s: the timeout of a key that has not timed out yet.
    """

    def __init__(self, first_s: float) -> None:
        self._first_s = first_s
        self._longer = BoundedDict[str, float](KEYS_MAX)

    def seconds(self, key: str) -> float:
        """Returns the timeout, in seconds, of the next call with this key."""
        return self._longer.get(key, self._first_s)

    @asynccontextmanager
    async def timeout_for(self, key: str) -> AsyncIterator[None]:
        """Applies the key's timeout to the block; raises TimeoutError."""
        seconds = self.seconds(key)
        try:
            async with fair_timeout(seconds) as timeout:
                token = _running.set((*_running.get(), timeout))
                try:
                    yield
                finally:
                    _running.reset(token)
        except TimeoutError:
            self._longer[key] = min(2 * seconds, GROWTH_MAX * self._first_s)
            raise
