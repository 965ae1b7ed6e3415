"""What callers hand in, taken or refused: ids, names, numbers, JSON.

Whatever is wrong is told by a typed error before anything is written. This file must not know what an argument is
for. The failure it prevents: a raw ``TypeError`` from deep inside, after half of a call was carried out.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from inspect import iscoroutinefunction, signature
from typing import Any, Final

from bridge.budget import amount as checked_amount
from bridge.errors import BadBudget, MalformedJson
from bridge.jsontext import parse, write_given
from sidecar.errors import BadInput

BYTES_MAX: Final = 16 << 20
NAME_MAX: Final = 200
REASON_MAX: Final = 2000
SECONDS_MAX: Final = 10**9
"""Thirty years: sockets and locks refuse to wait much longer, and only when they are asked to."""

_ID: Final = re.compile(r"[0-9a-f]{64}")


def shown(value: object) -> str:
    """What was given, in short, for whoever has to mend it."""
    try:
        return f"{value!r:.80}"
    except Exception:  # noqa: BLE001  (a number of thousands of digits, or a class of somebody's own)
        return f"this {type(value).__name__}"


def identity(value: object) -> str:
    """The id of a handoff."""
    if not isinstance(value, str) or _ID.fullmatch(value) is None:
        raise BadInput(f"{shown(value)} is no id of a handoff", "give the 64 hex digits that dispatch returned")
    return value


def name(what: str, value: object) -> str:
    """A short text that people read."""
    if not isinstance(value, str) or not value or len(value) > NAME_MAX or not value.isprintable():
        raise BadInput(f"{what}: {shown(value)} is no name", f"give printable text of up to {NAME_MAX} characters")
    return value


def text(what: str, value: object, *, empty: bool = False) -> str:
    """A reason, in words."""
    if not isinstance(value, str) or not (value or empty) or len(value) > REASON_MAX:
        raise BadInput(f"{what}: {shown(value)} is no text of up to {REASON_MAX} characters")
    return str(parse(json(what, value)))


def seconds(what: str, value: object) -> float:
    """How long something may last."""
    if isinstance(value, bool) or not isinstance(value, int | float) or not 0 <= value <= SECONDS_MAX:
        raise BadInput(f"{what}: {shown(value)} is no number of seconds", f"give one from 0 to {SECONDS_MAX}")
    return float(value)


def claimant(worker_id: object, stall_s: object) -> None:
    """What a worker says of itself when it claims."""
    name("worker_id", worker_id)
    if stall_s is not None:
        seconds("stall_s", stall_s)


def failure(error: object) -> str:
    """What a worker has failed with, as a reason that can be written whatever it says."""
    try:
        said = f"{type(error).__name__}: {error}"
    except Exception:  # noqa: BLE001  (a class of somebody's own)
        said = type(error).__name__
    return said.encode(errors="backslashreplace").decode()[:REASON_MAX]


def amount(what: str, value: object, *, whole: bool = False) -> Any:
    """What something has cost."""
    try:
        return checked_amount(what, value, whole=whole)
    except BadBudget as error:
        raise BadInput(str(error)) from None


def function(what: str, value: object, *, awaited: bool = False) -> None:
    """What is called with one value. ``awaited``: it may be a coroutine function."""
    if not callable(value):
        raise BadInput(f"{what}: {shown(value)} cannot be called", "give a function of one argument")
    if not awaited and (iscoroutinefunction(value) or iscoroutinefunction(value.__call__)):
        raise BadInput(f"{what}: nobody here awaits a coroutine function", "use sidecar.worker.aio")
    try:
        taken = signature(value)
    except (TypeError, ValueError):  # some of Python's own have none
        return
    try:
        taken.bind("")
    except TypeError as error:
        raise BadInput(f"{what}: {shown(value)}: {error}", "it is called with one argument") from None


def checkpoint(value: object) -> bytes:
    """What a later worker needs, as text."""
    if value is None:
        raise BadInput("checkpoint: None says that there is none", "use {} or []")
    return json("checkpoint", value)


def mapping(what: str, value: object) -> dict[Any, Any]:
    """A JSON object."""
    if isinstance(value, dict):
        return value
    if not isinstance(value, Mapping):
        raise BadInput(f"{what}: {type(value).__name__} is no JSON object", "give a dict")
    return dict(value)


def names(what: str, value: object) -> list[str]:
    """Short texts, in order and each once."""
    if not isinstance(value, Sequence) or isinstance(value, str | bytes):
        raise BadInput(f"{what}: {shown(value)} is no list of names", "give one, [] for none")
    return sorted({name(what, each) for each in value})


def json(what: str, value: object) -> bytes:
    """A JSON value as text, every part of it as it was given."""
    try:
        written = write_given(value)
    except MalformedJson as error:
        raise BadInput(f"{what}: {error}", "give JSON: dicts with string keys, lists, strings, numbers") from None
    if len(written) > BYTES_MAX:
        told = f"{what}: {len(written)} bytes are more than {BYTES_MAX}"
        raise BadInput(told, "keep it elsewhere, and its name here")
    return written
