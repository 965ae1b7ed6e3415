"""Measurement of an owner's working time, and checks of the time budget and the deadline.

Unrecorded time is computed as elapsed time minus journaled time, so writing other entries never loses any.
"""

from __future__ import annotations

import time
from typing import Any, Final

from bridge.budget import CAPS
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.work import Work
from sidecar.errors import BudgetExhausted, Ended
from sidecar.worker.moment import passed

Json = dict[str, Any]

NOTED_AT_LEAST_S: Final = 1.0
NOTED_PARTS: Final = 20
"""Capped working time is journaled every twentieth of the cap; an owner's crash can lose that much of it."""

RECEIPT_WAIT_S: Final = 60.0
"""How long an exceeded cap waits for effects in progress before it ends the handoff: twice the HTTP timeout."""

DEADLINE: Final = "deadline"


class Meter:
    """The working-time clock of one ownership, started at the claim.

    Args:
        work: the folded journal, which the owner keeps up to date.

    Attributes:
        cap: the cap that stopped the meter, or "" while it runs.
    """

    def __init__(self, work: Work) -> None:
        self._work, self._before_ms, self._since = work, work.used.ms, time.monotonic()
        self.cap, self._stopped_at = "", 0.0

    def stop(self, cap: str) -> None:
        """Records that a cap was exceeded. Only the first call counts."""
        if not self.cap:
            self.cap, self._stopped_at = cap, time.monotonic()

    def patient(self) -> bool:
        """Returns whether the meter has stopped and the grace period for receipts is still running."""
        return bool(self.cap) and time.monotonic() - self._stopped_at < RECEIPT_WAIT_S

    def ms(self) -> int:
        """Returns the working time, in milliseconds, that is not yet in the journal."""
        return self._before_ms + int((time.monotonic() - self._since) * 1000) - self._work.used.ms

    def note(self) -> Draft:
        """Returns a spend entry for the unrecorded working time."""
        return Draft(Kind.SPEND, write({"ms": self.ms()}))

    def due(self) -> bool:
        """Returns whether enough unrecorded time has accumulated that it should be journaled."""
        cap_ms = self._work.budget.wallclock_ms
        return cap_ms is not None and self.ms() > max(NOTED_AT_LEAST_S * 1000, cap_ms / NOTED_PARTS)

    def passed(self) -> str:
        """Returns the name of the exceeded cap, or "" if there is none."""
        if self.cap:
            return self.cap
        if passed(self._work.intent["contract"]["deadline"]):
            return DEADLINE
        return self._work.after({"ms": self.ms()}) if self._work.budget.wallclock_ms else ""


def used_up(cap: str) -> Json:
    """Returns the body of the final entry for a handoff that exceeded a cap."""
    return {"reason": cap, "detail": "The deadline has passed." if cap == DEADLINE else f"{cap} is used up."}


def ended(work: Work, cap: str = "") -> Ended | BudgetExhausted:
    """Returns the error for a call on a handoff that has ended, or that ``cap`` is about to end."""
    name, end = work.handoff.handoff_id[:12], used_up(cap) if cap else work.end
    if end.get("reason") in (*CAPS, DEADLINE):
        told = f"handoff {name} was given up: {end.get('detail') or end['reason']}"
        return BudgetExhausted(end["reason"], told, "it is kept as a dead letter")
    return Ended(f"handoff {name} is {work.handoff.state}", "dispatch it with another key= to run it again")
