"""The process's one memory budget, on which requests, answers and the agent's events draw.

An operation reserves its estimated peak before it allocates, and waits if there is no room. Operations that grow
step by step, such as uploads, share only a quarter of the budget, or they could all end up waiting for each other.
One operation at a time, the *leader*, may take whatever it needs, so the largest permitted request is served.

Memory that outlives an operation, such as a running task's messages, is not estimated: it shows in the resident
size, which holds back new work and makes running tasks unload their output.
"""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from math import inf
from pathlib import Path
from time import monotonic
from typing import Self, TypeVar

from bridge.jsontext import value_marks
from sidecar.base.errors import Overloaded
from sidecar.base.responses import AgentResponse
from sidecar.base.util import host

T = TypeVar("T")

MIB = 1 << 20

FREE_BYTES = 128 << 10
"""Smaller reservations are granted without being counted; the limit on connections bounds them."""
SMALL_BYTES = 2 * MIB
"""Reservations up to this size may also use the last eighth of the budget."""
WAITING_BYTES = 320 << 10
"""The socket data that a waiting request may have buffered. It limits the length of the queue."""
LEAD_S = 10.0
"""A leader that has not grown for this long is waiting for something else, and loses its place."""
POLL_S = 0.05

REQUEST_COPIES, ANSWER_COPIES = 6, 4
"""The most copies of a text that exist at once while it is parsed and journalled, or read and encoded."""
VALUE_BYTES = 40
"""The size of one parsed number, or half that of a string, array or object, without its text."""

PROCESS_BYTES = 96 * MIB
"""The private memory that the interpreter, its libraries and small caches take besides the budget."""
BUDGET_MIN = 32 * MIB

_UNICODE_ESCAPE = re.compile(rb"\\u")  # three times as fast as ``in``


def json_cost(text: bytes | bytearray, copies: int) -> int:
    """Estimates the peak memory for processing a JSON text, including what its values take once parsed."""
    if len(text) * copies * VALUE_BYTES <= FREE_BYTES:
        return len(text) * copies
    marks = value_marks(text)
    values = len(marks) - (marks.count(b'"') + 1) // 2  # a string has two quotes
    # One wide character makes Python store its whole string at two or four bytes a character.
    is_narrow = text.isascii() and not _has_unicode_escape(text)
    width = 1 if is_narrow else 4 if b"\xf0" in text or b"\\ud8" in text else 2
    return copies * (len(text) + values * VALUE_BYTES // 2) + (width - 1) * len(text) * copies // 3


def _has_unicode_escape(text: bytes | bytearray) -> bool:
    """Skips the stretches without a backslash, which ``find`` tells ten times as fast."""
    starts = (at for at in range(0, len(text), FREE_BYTES) if text.find(b"\\", at, at + FREE_BYTES) >= 0)
    return any(_UNICODE_ESCAPE.search(text, at, at + FREE_BYTES + 1) for at in starts)


class Budget:
    """Grants reservations. It is unlimited until ``configure`` is called.

    Attributes:
        limit: its size in bytes.
        reserved: the sum of all reservations.
    """

    def __init__(self) -> None:
        self.limit, self.reserved = 1 << 60, 0
        self._wait_s = inf
        self._resident: Callable[[], int] = int
        self._idle: Callable[[], bool] = lambda: True
        self._refused: Callable[[], None] = lambda: None
        self._waiting: dict[asyncio.Future[None], tuple[Reservation, int]] = {}
        self._blocked: list[Reservation] = []
        self._newest_first = False
        self._leader: Reservation | None = None
        self._led_at, self._leader_waits = 0.0, False
        self._poll: asyncio.TimerHandle | None = None

    def configure(
        self,
        limit: int,
        wait_s: float,
        resident: Callable[[], int],
        idle: Callable[[], bool],
        refused: Callable[[], None],
    ) -> None:
        """Sets the budget's size.

        Args:
            limit: in bytes.
            wait_s: how long new work waits for room before it is refused.
            resident: returns the process's resident size, less that of an idle process.
            idle: returns whether no task runs. Resident memory is then free for reuse, and holds nothing back.
            refused: called for each refusal.
        """
        self.limit, self._wait_s = limit, wait_s
        self._resident, self._idle, self._refused = resident, idle, refused

    @property
    def waiting(self) -> int:
        """The number of operations that wait for room."""
        return len(self._waiting)

    @property
    def used(self) -> int:
        """The bytes that are reserved or resident, whichever is more."""
        return max(self.reserved, self._resident())

    @property
    def exhausted(self) -> bool:
        """Whether memory that no operation has reserved fills the whole budget."""
        return self._resident() - self.reserved > self.limit

    @property
    def crowded(self) -> bool:
        """Whether a quarter of the budget is in use. What can be read again should then be dropped."""
        return self.used > self.limit // 4

    @property
    def contended(self) -> bool:
        """Whether other work needs memory now: an operation waits for it, or the budget is ``exhausted``."""
        return bool(self._waiting) or self.exhausted

    def refusal(self) -> Overloaded:
        """Counts a refusal and returns its error, which every binding encodes as status 503."""
        self._refused()
        text = f"the sidecar's memory budget of {self.limit // MIB} MiB (memory.bytes_max) is in use; try again"
        return Overloaded(text).with_response(AgentResponse(503, (("retry-after", "1"),)))

    async def admit(self) -> None:
        """Waits while running tasks fill the budget. Call it before a task is started.

        Raises:
            Overloaded: they still do after ``wait_s``.
        """
        deadline = monotonic() + self._wait_s
        while self.exhausted and not self._idle():
            if monotonic() >= deadline:
                raise self.refusal()
            await asyncio.sleep(POLL_S)

    def try_grant(self, requester: Reservation, size: int) -> bool:
        """Enlarges a reservation if there is room, and returns whether it did."""
        if self._leader is not None and monotonic() - self._led_at > LEAD_S:
            self.resign(self._leader)
        more, small = size - requester.size, size <= SMALL_BYTES and not requester.large
        if not (small or requester.accepted or requester.urgent or self._has_room(requester, more)):
            return False
        if requester is self._leader or not (requester.urgent or self._fits(requester, more, small=small)):
            if self._leader not in (None, requester):
                return False
            self._leader, self._led_at = requester, monotonic()
            self._leader_waits = not self._leader_fits(requester, more)
            if self._leader_waits:
                return False
        self.reserved, requester.size = self.reserved + more, size
        return True

    async def grant(self, requester: Reservation, size: int) -> None:
        """Waits until a reservation can be enlarged.

        Raises:
            Overloaded: it is for new work, and the queue is full or ``wait_s`` has passed.
        """
        queue_full = len(self._waiting) * WAITING_BYTES > self.limit // 8
        if queue_full and not requester.accepted and (requester.large or size > SMALL_BYTES):
            raise self.refusal()
        granted = asyncio.get_running_loop().create_future()
        self._waiting[granted] = requester, size
        self._wake_soon()
        try:
            async with asyncio.timeout(None if requester.accepted else self._wait_s):
                await granted
        except TimeoutError:
            raise self.refusal() from None
        finally:
            del self._waiting[granted]

    def shrink(self, holder: Reservation, size: int) -> None:
        """Reduces a reservation, and gives the freed room to waiting operations."""
        self.reserved, holder.size = self.reserved - holder.size + size, size
        if not size or self.reserved <= self.limit * 3 // 4:
            self.resign(holder)
        self._wake()

    @contextmanager
    def blocked(self, holder: Reservation) -> Iterator[None]:
        """Marks an operation as waiting for a lock, so that the holder of a lock does not wait for its memory."""
        self.resign(holder)
        self._blocked.append(holder)
        try:
            yield
        finally:
            self._blocked.remove(holder)

    def resign(self, holder: Reservation) -> None:
        """Ends a reservation's turn as the leader, if it has one."""
        if holder is self._leader:
            self._leader, self._leader_waits = None, False

    def _fits(self, requester: Reservation, more: int, *, small: bool) -> bool:
        """Whether an operation that is not the leader may grow."""
        total = self.reserved + more
        shared = total - (self._leader.size if self._leader else 0)
        if small:
            return total <= self.limit or shared <= self.limit * 3 // 8
        at_once = not (requester.size or requester.large or self._leader_waits)
        # ``used`` includes memory that nothing has reserved, such as unfinished request heads.
        return shared <= self.limit // 4 or (at_once and self.used + more <= self.limit * 3 // 4)

    def _leader_fits(self, leader: Reservation, more: int) -> bool:
        """Whether the leader may grow: there is room, or waiting for the others would not make much more."""
        if self.used + more <= self.limit * 7 // 8:
            return True
        requesters = {leader, *(requester for requester, _ in self._waiting.values())}
        if leader.locks or (leader.outer and leader.outer.locks):
            requesters.update(self._blocked)
        held_up = sum(
            each.size for each in requesters | {requester.outer for requester in requesters if requester.outer}
        )
        return self.reserved - held_up <= self.limit // 4

    def _has_room(self, requester: Reservation, more: int) -> bool:
        """Whether the resident size permits a large operation. Estimates are high, so half the budget will do."""
        fits = self._resident() + min(more, self.limit // 2) <= self.limit
        return fits or (self.reserved == requester.size and self._idle())

    def _wake(self) -> None:
        # The two ends of the queue take turns: nothing starves, and a crowd of stalled clients does not delay a
        # later one for long.
        queue, newest_first = [*self._waiting.items()], self._newest_first
        for granted, (requester, size) in reversed(queue) if newest_first else queue:
            if not granted.done() and requester.try_grow(size):
                granted.set_result(None)
                self._newest_first = not newest_first

    def _wake_soon(self) -> None:
        """Polls while anything waits, because the resident size and the leader's turn change without an event."""

        def poll() -> None:
            self._poll = None
            self._wake()
            self._wake_soon()

        if self._waiting and self._poll is None:
            self._poll = asyncio.get_running_loop().call_later(POLL_S, poll)


budget = Budget()
"""The process's budget. Like the memory that it stands for, it is global; ``main`` configures it."""


class Reservation:
    """One operation's part of the budget. As a context manager it is ``current()``, and is released at the end.

    Attributes:
        size: the bytes reserved.
        accepted: the operation belongs to accepted work, so it waits as long as it must and is never refused.
        urgent: it must not wait, because a timeout would mistake the wait for a silent agent.
        large: it is known to grow beyond ``SMALL_BYTES``.
        locks: the number of locks that it holds, for which other operations may be ``blocked``.
        outer: the reservation of the enclosing operation, which waits for this one.
    """

    __slots__ = ("_open", "_token", "accepted", "large", "locks", "outer", "size", "urgent")

    def __init__(self, *, accepted: bool = False) -> None:
        self.size, self.locks, self.accepted, self._open = 0, 0, accepted, True
        self.urgent = self.large = False
        self.outer: Reservation | None = None

    def __enter__(self) -> Self:
        self.outer = current()
        budget.resign(self.outer)
        self._token = _current.set(self)
        return self

    def __exit__(self, *_: object) -> None:
        _current.reset(self._token)
        self.close()

    def try_grow(self, size: int) -> bool:
        """Reserves at least ``size`` bytes in all if that needs no wait, and returns whether it did."""
        return size <= FREE_BYTES or size <= self.size or not self._open or budget.try_grant(self, size)

    async def grow(self, size: int) -> None:
        """Reserves at least ``size`` bytes in all.

        Raises:
            Overloaded: no room came free in time.
        """
        if not self.try_grow(size):
            await budget.grant(self, size)

    async def load(self, read: Callable[[], Awaitable[T]], cost: Callable[[T], int]) -> T:
        """Reads a value of unknown size and reserves its cost. If it must wait, it drops and rereads the value.

        Raises:
            Overloaded: no room came free in time.
        """
        value = await read()
        if self.try_grow(size := cost(value)):
            return value
        del value
        await budget.grant(self, size)
        return await read()

    def release(self, keep: int = 0) -> None:
        """Gives back all but ``keep`` bytes."""
        self.large = False
        if self.size > keep:
            budget.shrink(self, keep)

    def close(self) -> None:
        """Releases it for good. Tasks that have inherited it as their ``current()`` are no longer counted."""
        self._open, self.outer = False, None
        budget.resign(self)
        self.release()


_NONE = Reservation()
_NONE.close()
_current: ContextVar[Reservation] = ContextVar("reservation", default=_NONE)
current = _current.get
"""Returns the reservation of the request that is being served."""


async def reserve(size: int) -> None:
    """Grows the current request's reservation to at least ``size`` bytes; see ``Reservation.grow``."""
    await current().grow(size)


# -----------------------------------------------------------------------------------------------------------------
# The process's memory, as the operating system sees it.


def resident_meter() -> Callable[[], int]:
    """Returns a function that measures the process's private memory beyond ``PROCESS_BYTES``."""
    measure = host.private_memory_meter()
    return lambda: max(0, measure() - PROCESS_BYTES)


def effective_limit(wanted: int, proc: Path | None = None) -> int:
    """Returns the budget's size: ``wanted``, or less if the process's cgroup or one above it has a lower limit."""
    allowed = (max(BUDGET_MIN, (limit - PROCESS_BYTES) * 4 // 5) for limit in host.memory_limits(proc))
    return min([wanted, *allowed])
