"""Deadlines as wall-clock times in a canonical format.

A deadline is hashed into the handoff's id, so one instant must always have the same text. A time zone is required,
because local time differs between hosts.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime

from sidecar.errors import BadInput
from sidecar.worker.given import shown


def moment(given: datetime | str | None) -> str | None:
    """Returns a deadline in the contract's format: UTC with millisecond precision.

    Args:
        given: a timezone-aware datetime, or ISO 8601 text with a time zone.

    Raises:
        BadInput: the value is neither.
    """
    if given is None:
        return None
    try:
        when = given if isinstance(given, datetime) else datetime.fromisoformat(given)
        if when.utcoffset() is None:
            raise ValueError("it has no time zone")
        text = when.astimezone(UTC).isoformat(timespec="milliseconds")
    except (TypeError, ValueError, OverflowError) as error:
        raise BadInput(
            f"deadline: {shown(given)} is not a valid timestamp: {error}", "use a form like 2030-01-31T12:00:00Z"
        ) from None
    return text.removesuffix("+00:00") + "Z"


def passed(deadline: str | None) -> bool:
    """Returns whether a deadline has passed."""
    return deadline is not None and datetime.fromisoformat(deadline).timestamp() < time.time()


def now_ms() -> int:
    """Returns the wall-clock time in Unix milliseconds, as used in journals."""
    return time.time_ns() // 1_000_000
