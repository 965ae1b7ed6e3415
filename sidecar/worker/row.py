"""The row by which a worker's handoff is listed, written together with its entries.

This file must not know who writes them. The failure it prevents: a list that says something else than the journal.
"""

from __future__ import annotations

from collections.abc import Sequence

from bridge.gist import TELLING, Gist, folded
from bridge.handoff import Handoff
from bridge.journal import Entry
from bridge.work import PRINCIPAL
from sidecar.records import TaskView


def row_after(handoff: Handoff, entries: Sequence[Entry]) -> TaskView | None:
    """The row for reads after more entries, None where it stays as it is."""
    kinds = [entry.kind for entry in entries if entry.kind in TELLING]
    if not kinds:
        return None
    before = Gist(handoff.state, bool(handoff.due), handoff.cancel is not None)
    state = folded(before, kinds).word
    return TaskView(handoff.task_id, "", PRINCIPAL, "", state.value, "", entries[-1].at, listed=False)
