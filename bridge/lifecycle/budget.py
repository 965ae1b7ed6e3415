"""Budgets: caps on the attempts, steps, money and time that a handoff may use across all of its owners.

Caps are validated on input, so that a value such as ``NaN`` cannot disable one. Usage is folded from the journal,
so it does not restart with a new owner. A handoff that exhausts a cap becomes a dead letter: it fails and keeps
its whole journal.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from bridge.errors import BadBudget
from bridge.jsontext import LongDecimal
from bridge.lifecycle.recovery import ATTEMPTS_MAX

_INTEGER_CAPS: Final = ("max_attempts", "max_steps")
_ANY: Final = ("max_spend_usd", "max_wallclock_s")
CAPS: Final = (*_INTEGER_CAPS, *_ANY)
NUMBER_MAX: Final = 2**53

_CENT_PARTS: Final = 9
"""Decimal places to which dollar sums are rounded, so that three times 0.1 equals 0.3."""


@dataclass(frozen=True, slots=True)
class Budget:
    """The caps of a handoff; None means unlimited.

    Attributes:
        attempts: maximum number of attempts; a run that begins and a rejected result each count as one.
        steps: maximum number of steps, as reported by workers.
        usd: maximum spend in dollars, as reported by workers.
        wallclock_ms: maximum total time that workers may spend on the handoff.
    """

    attempts: int = ATTEMPTS_MAX
    steps: int | None = None
    usd: float | None = None
    wallclock_ms: int | None = None


@dataclass(frozen=True, slots=True)
class ResourceUsage:
    """The resources that a handoff has used so far.

    Attributes:
        steps, usd: totals reported by workers.
        ms: total working time up to the last report.
    """

    steps: int = 0
    usd: float = 0.0
    ms: int = 0

    def plus(self, noted: Mapping[str, Any]) -> ResourceUsage:
        """Returns this usage plus the ``steps``, ``usd`` and ``ms`` of an entry's body."""
        return ResourceUsage(
            steps=self.steps + noted.get("steps", 0),
            usd=round(self.usd + noted.get("usd", 0), _CENT_PARTS),
            ms=self.ms + noted.get("ms", 0),
        )


def amount(name: str, value: object, *, whole: bool = False) -> Any:
    """Validates a cap or a reported cost and returns it.

    Raises:
        BadBudget: the value is not a number from 0 to ``NUMBER_MAX``, or ``whole`` is set and it is not an int.
    """
    if type(value) is not int and (whole or type(value) not in (float, LongDecimal)):
        raise BadBudget(f"{name}: {value!r} is not a {'whole ' if whole else ''}number")
    assert isinstance(value, int | float)
    if not 0 <= value <= NUMBER_MAX:  # also rejects NaN; the message omits the value, which may be huge
        raise BadBudget(f"{name}: the value is not between 0 and {NUMBER_MAX}")
    return value


def read_budget(raw: object) -> Budget:
    """Parses the budget of a contract, a mapping whose keys are among ``CAPS``.

    Raises:
        BadBudget: ``raw`` is not a mapping, names an unknown cap, or has an invalid value.
    """
    if not isinstance(raw, Mapping):
        raise BadBudget(f"{raw!r} is not a budget: give a mapping with any of the caps {', '.join(CAPS)}")
    unknown = [str(name) for name in raw if name not in CAPS]
    if unknown:
        raise BadBudget(f"{', '.join(unknown)}: no such cap; the caps are {', '.join(CAPS)}")
    caps = {name: amount(name, value, whole=name in _INTEGER_CAPS) for name, value in raw.items()}
    if caps.get("max_attempts") == 0:
        raise BadBudget("max_attempts: must be at least 1, or the work could never begin")
    seconds = caps.get("max_wallclock_s")
    return Budget(
        caps.get("max_attempts", ATTEMPTS_MAX),
        caps.get("max_steps"),
        caps.get("max_spend_usd"),
        None if seconds is None else int(seconds * 1000),
    )


def exhausted_cap(budget: Budget, used: ResourceUsage) -> str:
    """Returns the name of the exhausted cap, or "". Steps and dollars may reach their caps exactly."""
    if budget.steps is not None and used.steps > budget.steps:
        return "max_steps"
    if budget.usd is not None and used.usd > budget.usd:
        return "max_spend_usd"
    if budget.wallclock_ms is not None and used.ms >= budget.wallclock_ms:
        return "max_wallclock_s"
    return ""
