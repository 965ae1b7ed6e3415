"""The appends that an owner's callers wait for: their deduplication, and their replies."""

from __future__ import annotations

import asyncio
from bisect import insort
from collections.abc import Sequence
from typing import NamedTuple

from bridge.consensus.quorum import Append, Appended, Refused
from bridge.journal import Entry, genesis

# -----------------------------------------------------------------------------------------------------------------
# Deduplication of retried appends.
#
# A caller that got no reply offers the same entries again, possibly followed by new ones. No entry may be written
# twice or replaced.


def missing_entries(task: str, log: Sequence[Entry], append: Append) -> Sequence[Entry] | None:
    """Returns the append's entries that the journal lacks, or None if the append does not continue it."""
    after, entries = append.after_seq, append.entries
    if after > len(log) or (log[after - 1].hash if after else genesis(task).hash) != append.after_hash:
        return None
    existing = log[after : after + len(entries)]
    if any(own.hash != other.hash for own, other in zip(existing, entries, strict=False)):
        return None
    return entries[len(existing) :]


def commit_reply(append: Append) -> Appended:
    """Returns the reply to give once the append is committed."""
    end = append.after_seq + len(append.entries)
    return Appended(append.fence, end, append.entries[-1].hash if append.entries else append.after_hash, end)


# -----------------------------------------------------------------------------------------------------------------
# The queue of appends that wait to be committed, ordered by journal position.
#
# An append is acknowledged only when its last entry is committed. Otherwise it is refused, failed or expired.


Answer = asyncio.Future[Appended | Refused]


class _PendingAppend(NamedTuple):
    seq: int
    since: float
    appended: Appended
    answer: Answer


class PendingAppends:
    """The unanswered appends of one journal."""

    def __init__(self) -> None:
        self._waiting: list[_PendingAppend] = []

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, appended: Appended, answer: Answer, now: float) -> None:
        """Resolves ``answer`` with ``appended`` once that position is committed."""
        wait = _PendingAppend(appended.seq, now, appended, answer)
        insort(self._waiting, wait, key=lambda each: each.seq)  # it may be a retry of an earlier append

    def acknowledge_through(self, seq: int) -> None:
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
        for wait in self._pop_all():
            wait.answer.set_result(refused)

    def fail(self, error: BaseException) -> None:
        """Fails all waiting appends with ``error``. Their outcome is unknown."""
        for wait in self._pop_all():
            wait.answer.set_exception(error)

    def expire(self, before: float, error: Exception) -> None:
        """Fails the appends that have waited since before ``before``. Their entries may still be committed."""
        late = [wait for wait in self._waiting if wait.since < before]
        self._waiting = [wait for wait in self._waiting if wait.since >= before] if late else self._waiting
        for wait in late:
            if not wait.answer.done():
                wait.answer.set_exception(error)

    def _pop_all(self) -> list[_PendingAppend]:
        waiting, self._waiting = self._waiting, []
        return [wait for wait in waiting if not wait.answer.done()]
