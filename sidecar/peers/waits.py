"""The queue of appends that wait to be committed, ordered by journal position.

An append is acknowledged only when its last entry is committed. Otherwise it is refused, failed or expired.
"""

from __future__ import annotations

import asyncio
from bisect import insort
from typing import NamedTuple

from bridge.quorum import Appended, Refused

Answer = asyncio.Future[Appended | Refused]


class _Wait(NamedTuple):
    seq: int
    order: int
    since: float
    appended: Appended
    answer: Answer


class Waits:
    """The unanswered appends of one journal."""

    def __init__(self) -> None:
        self._waiting: list[_Wait] = []
        self._count = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, appended: Appended, answer: Answer, now: float) -> None:
        """Resolves ``answer`` with ``appended`` once that position is committed."""
        self._count += 1
        wait = _Wait(appended.seq, self._count, now, appended, answer)
        if self._waiting and self._waiting[-1].seq > wait.seq:
            insort(self._waiting, wait, key=lambda each: each.seq)  # a retry of an earlier append
        else:
            self._waiting.append(wait)

    def committed(self, seq: int) -> None:
        """Acknowledges all appends that end at or before ``seq``."""
        ready = 0
        for wait in self._waiting:
            if wait.seq > seq:
                break
            ready += 1
            if not wait.answer.done():
                wait.answer.set_result(wait.appended)
        del self._waiting[:ready]

    def refuse(self, refused: Refused) -> None:
        """Resolves all waiting appends with a refusal, because the fence has ended."""
        for wait in self._taken():
            wait.answer.set_result(refused)

    def fail(self, error: BaseException) -> None:
        """Fails all waiting appends with ``error``. Their outcome is unknown."""
        for wait in self._taken():
            wait.answer.set_exception(error)

    def expire(self, before: float, error: Exception) -> int:
        """Fails the appends that have waited since before ``before``. Their entries may still be committed.

        Returns:
            The number of expired appends.
        """
        late = [wait for wait in self._waiting if wait.since < before]
        self._waiting = [wait for wait in self._waiting if wait.since >= before] if late else self._waiting
        for wait in late:
            if not wait.answer.done():
                wait.answer.set_exception(error)
        return len(late)

    def _taken(self) -> list[_Wait]:
        waiting, self._waiting = self._waiting, []
        return [wait for wait in waiting if not wait.answer.done()]
