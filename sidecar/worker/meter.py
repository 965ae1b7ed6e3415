"""An owner's clock beside the budget: how long it has worked, and whether a cap is passed.

Time that is still to be noted is what the clock says less what the journal says, so no entry can erase any. This
file must not write. The failure it prevents: a cap on working time that a busy worker never reaches.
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
"""Where working time is capped it is noted every twentieth of the cap: so much may be lost with an owner."""

RECEIPT_WAIT_S: Final = 60.0
"""So long the end by a cap waits for effects under way: twice an HTTP effect's timeout."""

DEADLINE: Final = "deadline"


class Meter:
    """Runs from the claim of a handoff on.

    Args:
        work: its fold, which the owner keeps up to date.

    Attributes:
        cap: at which it was stopped, "" before.
    """

    def __init__(self, work: Work) -> None:
        self._work, self._before_ms, self._since = work, work.used.ms, time.monotonic()
        self.cap, self._stopped_at = "", 0.0

    def stop(self, cap: str) -> None:
        """A cap is passed, and stays so."""
        if not self.cap:
            self.cap, self._stopped_at = cap, time.monotonic()

    def patient(self) -> bool:
        """Whether it was stopped, and receipts are still waited for."""
        return bool(self.cap) and time.monotonic() - self._stopped_at < RECEIPT_WAIT_S

    def ms(self) -> int:
        """Working time that no entry has noted yet."""
        return self._before_ms + int((time.monotonic() - self._since) * 1000) - self._work.used.ms

    def note(self) -> Draft:
        """The entry that notes it."""
        return Draft(Kind.SPEND, write({"ms": self.ms()}))

    def due(self) -> bool:
        """Whether that is more than may be lost with its owner."""
        cap_ms = self._work.budget.wallclock_ms
        return cap_ms is not None and self.ms() > max(NOTED_AT_LEAST_S * 1000, cap_ms / NOTED_PARTS)

    def passed(self) -> str:
        """The cap that is passed by now, "" if none."""
        if self.cap:
            return self.cap
        if passed(self._work.intent["contract"]["deadline"]):
            return DEADLINE
        return self._work.after({"ms": self.ms()}) if self._work.budget.wallclock_ms else ""


def used_up(cap: str) -> Json:
    """What the last entry of a handoff says that has passed a cap."""
    return {"reason": cap, "detail": "The deadline has passed." if cap == DEADLINE else f"{cap} is used up."}


def ended(work: Work, cap: str = "") -> Ended | BudgetExhausted:
    """What is told to who wants something new of a handoff that has ended, or is about to end by a ``cap``."""
    name, end = work.handoff.handoff_id[:12], used_up(cap) if cap else work.end
    if end.get("reason") in (*CAPS, DEADLINE):
        told = f"handoff {name} was given up: {end.get('detail') or end['reason']}"
        return BudgetExhausted(end["reason"], told, "it is kept whole as a dead letter")
    return Ended(f"handoff {name} is {work.handoff.state}", "dispatch it with another key= to have it done again")
