"""A buffer for task views and inbox deletions that wait until their entries are committed.

A voter in a cluster stores entries before it knows that they are committed. The task view must not show data that
a majority never had, and an inbox item must not be deleted for an entry that may still be truncated. So both wait
in memory until a later append reports the commit.

Buffered items belong to one fence; a later owner sends its own views and consumes the inbox itself. Losing the
buffer is safe: task views are rebuilt on demand, and the owner recognises inbox items that it has already
journalled.

Only the writer thread uses the buffer. Items added by a failed transaction may stay, because they are still valid
once their position is committed under that fence.
"""

from __future__ import annotations

from typing import NamedTuple

from bridge.journal import Fence
from sidecar.records import TaskView

TASKS_MAX = 4_000
BYTES_MAX = 64 << 20
EACH_MAX = 8


class Later(NamedTuple):
    """A task view or inbox deletion that waits for a journal position to be committed.

    Attributes:
        seq: the position to wait for.
        view: the task view at that position, or None if only inbox deletions wait.
        inbox: the ids of the inbox rows to delete.
    """

    seq: int
    view: TaskView | None
    inbox: tuple[int, ...] = ()


class HeldBack:
    """The buffered items of all tasks."""

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[Fence, list[Later]]] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, task: str, fence: Fence, later: Later) -> None:
        """Buffers an item that arrived under a fence.

        If a task's view changes faster than its entries commit, the buffer keeps the oldest views, which are due
        next, and the newest one.
        """
        self.under(task, fence)
        _, waiting = self._waiting.setdefault(task, (fence, []))
        if len(waiting) >= EACH_MAX:
            self._bytes -= _size(last := waiting.pop())
            later = later._replace(inbox=last.inbox + later.inbox)
        waiting.append(later)
        self._bytes += _size(later)
        while self._bytes > BYTES_MAX or len(self._waiting) > TASKS_MAX:
            self._drop(next(iter(self._waiting)))

    def under(self, task: str, fence: Fence) -> None:
        """Records an append under a fence, dropping the task's items from any other fence."""
        held = self._waiting.get(task)
        if held is not None and held[0] != fence:
            self._drop(task)

    def due(self, task: str, committed: int) -> list[Later]:
        """Returns the items whose position is committed, oldest first. They stay buffered until ``forget``."""
        held = self._waiting.get(task)
        return [later for later in held[1] if later.seq <= committed] if held else []

    def forget(self, task: str, committed: int) -> None:
        """Drops the items up to ``committed``, once they have been written to disk."""
        held = self._waiting.get(task)
        if held is None:
            return
        fence, waiting = held
        left = [later for later in waiting if later.seq > committed]
        self._bytes -= sum(_size(later) for later in waiting if later.seq <= committed)
        if left:
            self._waiting[task] = (fence, left)
        else:
            del self._waiting[task]

    def _drop(self, task: str) -> None:
        _, waiting = self._waiting.pop(task)
        self._bytes -= sum(_size(later) for later in waiting)


def _size(later: Later) -> int:
    view = later.view
    return 512 + (len(view.finished or b"") if view is not None else 0)
