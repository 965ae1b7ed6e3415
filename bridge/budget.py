"""What reaching a result may cost, counted over everybody who ever worked on it.

A cap that restarts with each owner, or that a ``NaN`` slips past, is none. So caps are checked when they are
given, what was used is folded from the journal, and a handoff that has used up one of them is a dead letter: it
has failed and stays whole. This file must not know who counts the time or how a cap's end is written.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from bridge.errors import BadBudget
from bridge.jsontext import LongDecimal
from bridge.recovery import ATTEMPTS_MAX

_WHOLE: Final = ("max_attempts", "max_steps")
_ANY: Final = ("max_spend_usd", "max_wallclock_s")
CAPS: Final = (*_WHOLE, *_ANY)
NUMBER_MAX: Final = 2**53

_CENT_PARTS: Final = 9
"""Sums of dollars are compared to a billionth: three times 0.1 is 0.3 here."""


@dataclass(frozen=True, slots=True)
class Budget:
    """Caps of a handoff; None where there is none.

    Attributes:
        attempts: runs begun, and results refused.
        steps: as its workers count them.
        usd: as its workers note them.
        wallclock_ms: for how long somebody worked on it.
    """

    attempts: int = ATTEMPTS_MAX
    steps: int | None = None
    usd: float | None = None
    wallclock_ms: int | None = None


@dataclass(frozen=True, slots=True)
class Used:
    """What a handoff has cost so far.

    Attributes:
        steps, usd: as noted.
        ms: for how long somebody worked on it, up to what was last noted.
    """

    steps: int = 0
    usd: float = 0.0
    ms: int = 0

    def plus(self, noted: Mapping[str, Any]) -> Used:
        """With what the body of an entry says was used: ``steps``, ``usd``, ``ms``."""
        return Used(
            steps=self.steps + noted.get("steps", 0),
            usd=round(self.usd + noted.get("usd", 0), _CENT_PARTS),
            ms=self.ms + noted.get("ms", 0),
        )


def amount(name: str, value: object, *, whole: bool = False) -> Any:
    """Check a number that something may cost, or has cost.

    Raises:
        BadBudget: no number, negative, not finite, beyond what JSON carries, or in parts where it has to be whole.
    """
    if type(value) is not int and (whole or type(value) not in (float, LongDecimal)):
        raise BadBudget(f"{name}: {value!r} is no {'whole ' if whole else ''}number")
    assert isinstance(value, int | float)
    if not 0 <= value <= NUMBER_MAX:  # which NaN is not; and a number may be too long to be told
        raise BadBudget(f"{name}: it is not between 0 and {NUMBER_MAX}")
    return value


def read_budget(given: object) -> Budget:
    """The caps that a contract names.

    Args:
        given: an object with any of ``CAPS``.

    Raises:
        BadBudget: it is none, has another name, or a value that is no cap.
    """
    if not isinstance(given, Mapping):
        raise BadBudget(f"{given!r} is no budget: name caps, of {', '.join(CAPS)}")
    strange = [str(name) for name in given if name not in CAPS]
    if strange:
        raise BadBudget(f"{', '.join(strange)}: no such cap; there are {', '.join(CAPS)}")
    caps = {name: amount(name, value, whole=name in _WHOLE) for name, value in given.items()}
    if caps.get("max_attempts") == 0:
        raise BadBudget("max_attempts: with 0 it could never begin")
    seconds = caps.get("max_wallclock_s")
    return Budget(
        caps.get("max_attempts", ATTEMPTS_MAX),
        caps.get("max_steps"),
        caps.get("max_spend_usd"),
        None if seconds is None else int(seconds * 1000),
    )


def exhausted(budget: Budget, used: Used) -> str:
    """The cap that is passed, "" while there is none. What is spent to the last cent, or step, is not passed."""
    if budget.steps is not None and used.steps > budget.steps:
        return "max_steps"
    if budget.usd is not None and used.usd > budget.usd:
        return "max_spend_usd"
    if budget.wallclock_ms is not None and used.ms >= budget.wallclock_ms:
        return "max_wallclock_s"
    return ""
