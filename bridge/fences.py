"""Which fences a session may not claim again: voters grant a fence a second time to the session that has it.

A fence of which every voter has everything needs no memory: whoever is granted it again adopts a journal that ends
under it, and so finds out. The others are remembered; beyond ``FENCES_KEPT`` one number stands for them, and new
handoffs begin above it. The failures this prevents: two journals under one fence, and memory that grows with every
task.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from bridge.journal import Entry, Fence, Kind
from bridge.quorum import Granted, Refusal, Refused

FENCES_KEPT: Final = 50_000


def beyond_doubt(log: Sequence[Entry], committed: int, acked: Iterable[int]) -> bool:
    """Whether everybody who was sent something under a fence has all of it.

    A majority is not enough: an operator may declare it lost. Nor are the newest voters, where they have changed.

    Args:
        log: the journal as its owner holds it.
        committed: position up to which the owner knows it to be committed.
        acked: up to where each of its voters has acknowledged it under this fence.
    """
    everywhere = 0 < committed == len(log) and all(each >= len(log) for each in acked)
    return everywhere and all(entry.kind is not Kind.VOTERS for entry in log)


def used_before(fence: Fence, granted: Granted) -> Refused | None:
    """The refusal of a fence that was used and forgotten: the journal that it was granted ends under it."""
    if granted.tip.fence < fence:
        return None
    return Refused(Refusal.FENCED, granted.tip.fence, granted.tip, granted.committed)


class UsedFences:
    """One session's, by their numbers.

    Args:
        in_use: the tasks that it wants or owns; it changes.
    """

    def __init__(self, in_use: Collection[str]) -> None:
        self._in_use = in_use
        self._highest: dict[str, int] = {}
        self._floor = 0

    def highest(self, task: str) -> int:
        """What a claim has to exceed."""
        return self._highest.get(task, self._floor)

    def use(self, task: str, n: int) -> None:
        """Never claim this again, nor anything below it."""
        self._highest[task] = max(n, self.highest(task))
        if len(self._highest) > FENCES_KEPT:
            kept = {each: self._highest[each] for each in self._in_use if each in self._highest}
            forgotten = (n for each, n in self._highest.items() if each not in kept)
            self._highest, self._floor = kept, max([self._floor, *forgotten])

    def forget(self, task: str) -> None:
        """Its newest fence is ``beyond_doubt``."""
        self._highest.pop(task, None)
