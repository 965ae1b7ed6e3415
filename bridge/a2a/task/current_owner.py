"""A task's current owner and attempt number, as reported to clients that activated the durability extension.

The values are derived from the journal, so the owner and every other sidecar report the same ones.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, NamedTuple

from bridge.entries import ClaimedBody, parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle.handoff import Handoff, attempts_delta


class Holder(NamedTuple):
    """The latest claim on a task.

    Attributes:
        attempt: the number of runs that agents were asked to start; 0 before the first.
        host: the name of the owning sidecar; "" before the first claim.
    """

    attempt: int = 0
    fence: int = 0
    host: str = ""

    def status(self) -> dict[str, Any]:
        """Returns the value of the ``/status`` metadata key."""
        return self._asdict()


NO_HOLDER = Holder()


def holder_of(handoff: Handoff) -> Holder:
    """Returns the holder of a handoff that is already loaded."""
    return Holder(handoff.attempts, handoff.fence.n, handoff.owner)


def advance(holder: Holder, entries: Iterable[Entry]) -> Holder:
    """Returns the holder after applying further journal entries."""
    for entry in entries:
        if entry.kind is Kind.CLAIMED and entry.body is not None:
            holder = holder._replace(fence=entry.fence.n, host=parse_entry(entry, ClaimedBody)["owner"])
        elif entry.kind in (Kind.BOUND, Kind.ORPHANED) and entry.body is not None:
            delta = attempts_delta(entry.kind, parse_entry(entry))
            holder = holder._replace(attempt=max(0, holder.attempt + delta))
    return holder
