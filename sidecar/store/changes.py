"""In-memory helpers for any store: change listeners and a cache of recent entries."""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Sequence
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from bridge.consensus.catchup import Bounds, chunk
from bridge.journal import Entry

# -----------------------------------------------------------------------------------------------------------------
# Change records that the writer publishes after a commit.
#
# They notify other processes that share the store, and local subscribers of tasks whose entries came from a peer.


class JournalChange(NamedTuple):
    """One change to a journal (``bridge.consensus.quorum.AppendPlan``) and the committed position after it."""

    cut_from: int | None
    added: Sequence[Entry]
    committed: int


@dataclass(slots=True)
class Changes:
    """The changes of one transaction.

    Attributes:
        tasks: the tasks that were written to.
        advanced: the tasks whose committed position a replicated append advanced. Local subscribers have not seen
            that yet.
        done: the journal changes, in order.
        foreign: another process has committed.
        urgent: a sidecar has to act, because a handoff was released or an inbox has a new item.
    """

    tasks: set[str] = field(default_factory=set)
    advanced: set[str] = field(default_factory=set)
    done: list[tuple[str, JournalChange]] = field(default_factory=list)
    foreign: bool = False
    urgent: bool = False


# -----------------------------------------------------------------------------------------------------------------
# A cache of recently appended entries, for tasks that have subscribers on this host.
#
# It saves a thread switch and two queries per streamed event. A journal is cached from its first lookup until it
# is evicted (least recently used first). The cache only mirrors the writer's changes, including the committed
# position.


BYTES_MAX, TASKS_MAX = 4 << 20, 1000
ENTRY_BYTES = 256


class _Journal:
    """The cached tail of one journal and its committed position."""

    __slots__ = ("committed", "entries", "size")

    def __init__(self) -> None:
        self.entries: deque[Entry] = deque()
        self.committed = self.size = 0

    def apply(self, done: JournalChange) -> int:
        """Applies one of the writer's changes and returns the change in size."""
        before, entries = self.size, self.entries
        while entries and done.cut_from is not None and entries[-1].seq >= done.cut_from:
            self.size -= _size(entries.pop())
        for entry in done.added:
            if entries and entry.seq != entries[-1].seq + 1:
                self.clear()
            entries.append(entry)
            self.size += _size(entry)
        self.committed = done.committed
        return self.size - before

    def clear(self) -> None:
        self.entries.clear()
        self.size = 0

    def since(self, after: int, limit: int) -> list[Entry] | None:
        entries = self.entries
        if not entries or not entries[0].seq - 1 <= after <= self.committed <= entries[-1].seq:
            return None
        first = entries[0].seq
        return list(islice(entries, after + 1 - first, min(self.committed, after + limit) + 1 - first))


class TailCache:
    """The cached tails of subscribed journals. Use it only from the store's event loop."""

    def __init__(self) -> None:
        self._journals: OrderedDict[str, _Journal] = OrderedDict()
        self._size = 0

    def since(self, task: str, after: int, limit: int) -> list[Entry] | None:
        """Returns committed entries after a position, or None on a cache miss. Starts caching the journal."""
        journal = self._journals.get(task)
        if journal is None:
            self._journals[task] = _Journal()
            self._make_room()
            return None
        self._journals.move_to_end(task)
        return journal.since(after, limit)

    def apply_commit(self, changes: Changes) -> None:
        """Applies a commit's changes. A commit by another process clears the cache."""
        if changes.foreign:
            self._journals.clear()
            self._size = 0
        for task, done in changes.done if self._journals else ():
            journal = self._journals.get(task)
            if journal is not None:
                self._size += journal.apply(done)
        self._make_room()

    def _make_room(self) -> None:
        while self._size > BYTES_MAX or len(self._journals) > TASKS_MAX:
            self._size -= self._journals.popitem(last=False)[1].size


def cut(entries: list[Entry], bytes_max: int | None) -> list[Entry]:
    """Returns the leading entries that fit in ``bytes_max``, and always the first one."""
    return entries if bytes_max is None else [*chunk(entries, 0, Bounds(len(entries) or 1, bytes_max))]


def _size(entry: Entry) -> int:
    return len(entry.body or b"") + ENTRY_BYTES
