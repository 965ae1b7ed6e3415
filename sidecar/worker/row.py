"""The task-list row of a worker's handoff. It is written with the entries, so it always matches the journal."""

from __future__ import annotations

from collections.abc import Sequence

from bridge.gist import TELLING, Gist, folded
from bridge.handoff import Handoff
from bridge.journal import Entry
from bridge.work import PRINCIPAL
from sidecar.records import TaskView


def row_after(handoff: Handoff, entries: Sequence[Entry]) -> TaskView | None:
    """Returns the handoff's task-list row after ``entries``, or None if they do not change it."""
    kinds = [entry.kind for entry in entries if entry.kind in TELLING]
    if not kinds:
        return None
    before = Gist(handoff.state, bool(handoff.due), handoff.cancel is not None)
    state = folded(before, kinds).word
    return TaskView(handoff.task_id, "", PRINCIPAL, "", state.value, "", entries[-1].at, listed=False)
