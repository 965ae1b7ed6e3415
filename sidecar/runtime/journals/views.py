"""The view row of a task, which reads and lists use.

The row is derived from the journal, and ``verify`` rebuilds and compares it. It is written only when it changes,
so a stream of artifact chunks causes no row writes.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.a2a.protocol.dialect import parse_timestamp
from bridge.a2a.task.fold import TaskFold, task_json
from bridge.a2a.task.journal_fold import refold
from bridge.journal import TERMINAL, Entry, Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import at_work
from sidecar.base.ports import Clock
from sidecar.base.records import Caller, Json, TaskView

_VIEW_KINDS = TERMINAL | {Kind.DISPATCHED, Kind.INPUT, Kind.EVENT, Kind.SUSPENDED}

FINISHED_BYTES_MAX = 64 << 20
"""Size limit of a finished Task in its row.

A larger one could exceed the limits of peer messages and SQLite, so readers rebuild it from the journal.
"""
COPIED_BYTES, COPIED_PER_ENTRY = 4 << 20, 4 << 10
"""Beyond this size, a row repeats a Task only to spare its readers many entries. A few large ones fold quickly."""
UNLOAD_BYTES = 32 << 10
"""Smaller output always stays in memory (see ``execution.output``).

A task with more may end while its output is unloaded. Readers then also rebuild its Task from the journal.
"""


def row_of(
    handoff: Handoff, fold: TaskFold, caller: Caller, context_id: str, at_ms: int, *, with_task: bool = True
) -> TaskView:
    """Builds the view row of a handoff.

    ``at_ms`` is the status time if the status has no timestamp. With ``with_task``, a finished Task goes into the
    row if it fits.
    """
    exists = fold.exists and handoff.terminal not in (Kind.REPLY, Kind.EXPIRED)
    status = fold.status if exists else {}
    has_ended = exists and handoff.terminal in TERMINAL
    finished = task_json(fold) if with_task and has_ended and not fold.unloaded else None
    bytes_max = min(FINISHED_BYTES_MAX, COPIED_BYTES + COPIED_PER_ENTRY * handoff.tip.seq)
    if finished is not None and len(finished) > bytes_max:
        finished = None
    return TaskView(
        handoff.task_id,
        caller.tenant,
        caller.principal,
        # A reply is not a task. It may name the agent's context, but its row keeps the dispatched one.
        context_id if exists else handoff.dispatched.get("context") or "",
        str(_at_work(handoff)),
        status.get("state", ""),
        _moment(status, at_ms),
        exists,
        finished,
    )


def _at_work(handoff: Handoff) -> State:
    return at_work(handoff.state, due=bool(handoff.due), cancel=handoff.cancel_pending)


def _moment(status: Json, otherwise: int) -> int:
    text = status.get("timestamp")
    try:
        return parse_timestamp(text) if isinstance(text, str) else otherwise
    except ValueError:
        return otherwise


def task_identity(handoff: Handoff, entries: Sequence[Entry]) -> tuple[Caller, str, TaskFold]:
    """Returns a journal's caller, its public context id, and the Task as clients see it."""
    fold = refold(entries)
    context = fold.task().get("contextId") if fold.exists else None
    return Caller.of(handoff.dispatched), context or handoff.dispatched.get("context") or "", fold


def last_activity_ms(entries: Sequence[Entry]) -> int:
    """Returns the time of the task's last activity in ms since 1970 UTC. Ownership changes do not count."""
    return next(each.at for each in reversed(entries) if each.kind in _VIEW_KINDS)


class ViewBuilder:
    """Tracks one task's view row and builds a new one when it changes.

    Args:
        reported_ms: the time of the fold's current status.

    Attributes:
        context_id: the public context id, "" until the agent has opened one.
        fold: the Task as clients see it, including uncommitted writes.
    """

    def __init__(self, fold: TaskFold, caller: Caller, context_id: str, clock: Clock, reported_ms: int) -> None:
        self.caller, self.context_id, self.fold = caller, context_id, fold
        self._clock = clock
        self._seen: tuple[object, ...] = ()
        self._status, self._reported_ms = fold.status, reported_ms

    @classmethod
    def from_journal(cls, handoff: Handoff, entries: Sequence[Entry], clock: Clock) -> ViewBuilder:
        """Returns the builder for a stored journal."""
        caller, context, fold = task_identity(handoff, entries)
        return cls(fold, caller, context, clock, last_activity_ms(entries))

    @property
    def in_memory(self) -> bool:
        """Whether the Task exists and is wholly in memory."""
        return self.fold.exists and not self.fold.unloaded

    def reload(self, fold: TaskFold) -> None:
        """Replaces an unloaded fold with the same Task, folded from the journal."""
        if self._status is self.fold.status:
            self._status = fold.status
        self.fold = fold

    def row(self, handoff: Handoff) -> TaskView | None:
        """Returns the new row, or None if it is unchanged."""
        key = (_at_work(handoff), self.context_id, self.fold.exists)
        if self.fold.status is not self._status:
            self._status, self._reported_ms = self.fold.status, self._clock.wall_ms()
        elif key == self._seen:
            return None
        self._seen = key
        return self.current_row(handoff)

    def current_row(self, handoff: Handoff) -> TaskView:
        """Returns the row, whether or not it has changed."""
        may_fit = handoff.output <= FINISHED_BYTES_MAX  # else its text would be a large copy, made for nothing
        return row_of(handoff, self.fold, self.caller, self.context_id, self._reported_ms, with_task=may_fit)
