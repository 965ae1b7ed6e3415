"""Deadlines: moments of the world's clock, written one way.

A deadline is part of what is wanted, and so of the handoff's id: the same moment must always be the same text. The
failure this prevents: a deadline without a time zone, which is another moment on another host.
"""

from __future__ import annotations

import time
from datetime import UTC, datetime

from sidecar.errors import BadInput
from sidecar.worker.given import shown


def moment(given: datetime | str | None) -> str | None:
    """A deadline as it stands in a contract: UTC, to the millisecond.

    Args:
        given: a moment with its zone, or such a one as ISO 8601 text.

    Raises:
        BadInput: it is neither.
    """
    if given is None:
        return None
    try:
        when = given if isinstance(given, datetime) else datetime.fromisoformat(given)
        if when.utcoffset() is None:
            raise ValueError("it has no time zone")
        text = when.astimezone(UTC).isoformat(timespec="milliseconds")
    except (TypeError, ValueError, OverflowError) as error:
        raise BadInput(f"deadline: {shown(given)} is no moment: {error}", "say 2030-01-31T12:00:00Z") from None
    return text.removesuffix("+00:00") + "Z"


def passed(deadline: str | None) -> bool:
    """Whether a deadline is over."""
    return deadline is not None and datetime.fromisoformat(deadline).timestamp() < time.time()


def now_ms() -> int:
    """The world's clock, as journals have it."""
    return time.time_ns() // 1_000_000
