"""Decides whether a run that has outlived its sidecar may have met a failure that only the sidecar's death caused.

Without a keeper, an agent goes on while its proxy is down, and its calls fail. What it makes of that must not
become the task's result, so such a run is given up, and the task runs again.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Final

from bridge.calls.stored.ledger import CallPhase
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind

COMMIT_LAG_MS: Final = 1_000
"""A call may have been on its way to the journal for this long when the run's last event was committed."""
HOOK_REPORT_VALID_MS: Final = 600_000
"""After a longer downtime the hook may not know of a failure, because the relay of an MCP server has given up."""


@dataclass(slots=True)
class Downtime:
    """The fold of a journal up to this sidecar's claim.

    Attributes:
        session: the one that has owned the run last.
        since_ms: every call that the run has begun before this time is in the journal.
        open_calls: the newest run's calls that have no outcome.
    """

    session: str = ""
    since_ms: int = 0
    open_calls: set[int] = field(default_factory=set)

    def apply(self, entry: Entry) -> None:
        """Applies the next entry."""
        if entry.kind is Kind.EVENT:
            self.since_ms = max(self.since_ms, entry.at - COMMIT_LAG_MS)
        if entry.kind not in (Kind.BOUND, Kind.CALL):
            return
        body, self.session = parse_entry(entry), entry.fence.session
        phase = body.get("phase")
        if body.get("fresh") is True:
            self.since_ms, self.open_calls = entry.at, set()
        elif phase in (CallPhase.INTENT, CallPhase.REPLAYED):
            self.since_ms = entry.at
            self.open_calls |= {body["call"]} if phase == CallPhase.INTENT else set()
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            self.open_calls.discard(body["call"])

    def has_failed_call(self, calls_ms: Sequence[int], until_ms: int) -> bool | None:
        """Judges by the hook's report. Returns None if that does not tell.

        Args:
            calls_ms: the times of the run's newest calls, oldest first.
            until_ms: when its proxy was back.
        """
        if self.open_calls or any(self.since_ms < each <= until_ms for each in calls_ms):
            return True
        return None if until_ms - self.since_ms > HOOK_REPORT_VALID_MS else False
