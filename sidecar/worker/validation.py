"""Validation of the worker API's arguments: ids, names, numbers and JSON.

An invalid argument raises ``BadInput`` before anything is written.
"""

from __future__ import annotations

import re
import time
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from inspect import iscoroutinefunction, signature
from typing import Any, Final

from bridge.errors import BadBudget, MalformedJson
from bridge.jsontext import parse, write_checked
from bridge.lifecycle.budget import amount as checked_amount
from sidecar.base.errors import BadInput

# -----------------------------------------------------------------------------------------------------------------
# Checks of single arguments.


BYTES_MAX: Final = 16 << 20
NAME_MAX: Final = 200
REASON_MAX: Final = 2000
SECONDS_MAX: Final = 10**9
"""About thirty years. Sockets and locks reject much longer timeouts, but only at the moment of waiting."""

_ID: Final = re.compile(r"[0-9a-f]{64}")


def short_repr(value: object) -> str:
    """Returns a short representation of a value for an error message."""
    try:
        return f"{value!r:.80}"
    except Exception:  # noqa: BLE001 - an integer with thousands of digits, or a broken __repr__
        return f"this {type(value).__name__}"


def identity(value: object) -> str:
    """Validates a handoff id."""
    if not isinstance(value, str) or _ID.fullmatch(value) is None:
        raise BadInput(f"{short_repr(value)} is not a handoff id", "give the 64 hex digits that dispatch returned")
    return value


def name(label: str, value: object) -> str:
    """Validates a short, printable, non-empty name."""
    if not isinstance(value, str) or not value or len(value) > NAME_MAX or not value.isprintable():
        raise BadInput(
            f"{label}: {short_repr(value)} is not a valid name",
            f"give printable text of up to {NAME_MAX} characters",
        )
    return value


def text(label: str, value: object, *, empty: bool = False) -> str:
    """Validates free text, such as a reason."""
    if not isinstance(value, str) or not (value or empty) or len(value) > REASON_MAX:
        raise BadInput(f"{label}: {short_repr(value)} is not a string of up to {REASON_MAX} characters")
    return str(parse(json(label, value)))


def seconds(label: str, value: object) -> float:
    """Validates a duration in seconds."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= SECONDS_MAX:
        raise BadInput(
            f"{label}: {short_repr(value)} is not a valid number of seconds",
            f"give a number from 0 to {SECONDS_MAX}",
        )
    return float(value)


def claimant(worker_id: object, stall_s: object) -> None:
    """Validates the worker's arguments to a claim."""
    name("worker_id", worker_id)
    if stall_s is not None:
        seconds("stall_s", stall_s)


def failure(error: object) -> str:
    """Formats a worker's exception as a reason that can always be journaled."""
    try:
        reason = f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001 - a broken __str__
        reason = type(error).__name__
    return reason.encode(errors="backslashreplace").decode()[:REASON_MAX]


def amount(label: str, value: object, *, whole: bool = False) -> Any:
    """Validates a step count or a spend that is counted against a budget."""
    try:
        return checked_amount(label, value, whole=whole)
    except BadBudget as error:
        raise BadInput(str(error)) from None


def function(label: str, value: object, *, awaited: bool = False) -> None:
    """Validates a callback of one argument. With ``awaited``, it may be a coroutine function."""
    if not callable(value):
        raise BadInput(f"{label}: {short_repr(value)} cannot be called", "give a function of one argument")
    if not awaited and (iscoroutinefunction(value) or iscoroutinefunction(value.__call__)):
        raise BadInput(f"{label}: the synchronous API cannot await a coroutine function", "use sidecar.worker.aio")
    try:
        taken = signature(value)
    except (TypeError, ValueError):  # some built-ins have no signature
        return
    try:
        taken.bind("")
    except TypeError as error:
        raise BadInput(f"{label}: {short_repr(value)}: {error}", "the function must accept one argument") from None


def checkpoint(value: object) -> bytes:
    """Validates a checkpoint and returns it serialized."""
    if value is None:
        raise BadInput("checkpoint: None is reserved for 'no checkpoint'", "use {} or [] for an empty state")
    return json("checkpoint", value)


def mapping(label: str, value: object) -> dict[Any, Any]:
    """Validates a mapping and returns it as a dict."""
    if isinstance(value, dict):
        return value
    if not isinstance(value, Mapping):
        raise BadInput(f"{label}: a {type(value).__name__} is not a JSON object", "give a dict")
    return dict(value)


def names(label: str, value: object) -> list[str]:
    """Validates a list of names and returns it sorted and deduplicated."""
    if not isinstance(value, Sequence) or isinstance(value, str | bytes):
        raise BadInput(
            f"{label}: {short_repr(value)} is not a list of names", "give a list of strings, or [] for none"
        )
    return sorted({name(label, each) for each in value})


def json(label: str, value: object) -> bytes:
    """Serializes a JSON value without coercing any part of it, and enforces the size limit."""
    try:
        written = write_checked(value)
    except MalformedJson as error:
        raise BadInput(f"{label}: {error}", "give JSON: dicts with string keys, lists, strings, numbers") from None
    if len(written) > BYTES_MAX:
        message = f"{label}: {len(written)} bytes exceed the limit of {BYTES_MAX}"
        raise BadInput(message, "store the data elsewhere and pass a reference to it")
    return written


# -----------------------------------------------------------------------------------------------------------------
# Deadlines as wall-clock times in a canonical format.
#
# A deadline is hashed into the handoff's id, so one instant must always have the same text. A time zone is
# required, because local time differs between hosts.


def moment(value: datetime | str | None) -> str | None:
    """Returns a deadline in the contract's format: UTC with millisecond precision.

    Args:
        value: a timezone-aware datetime, or ISO 8601 text with a time zone.

    Raises:
        BadInput: the value is neither.
    """
    if value is None:
        return None
    try:
        when = value if isinstance(value, datetime) else datetime.fromisoformat(value)
        if when.utcoffset() is None:
            raise ValueError("it has no time zone")
        text = when.astimezone(UTC).isoformat(timespec="milliseconds")
    except (TypeError, ValueError, OverflowError) as error:
        raise BadInput(
            f"deadline: {short_repr(value)} is not a valid timestamp: {error}",
            "use a form like 2030-01-31T12:00:00Z",
        ) from None
    return text.removesuffix("+00:00") + "Z"


def has_passed(deadline: str | None) -> bool:
    """Returns whether a deadline has passed."""
    return deadline is not None and datetime.fromisoformat(deadline).timestamp() < time.time()


def now_ms() -> int:
    """Returns the wall-clock time in Unix milliseconds, as used in journals."""
    return time.time_ns() // 1_000_000
