"""Validation of an operation's parameters, with errors that name the offending field.

The sidecar responds without asking the agent, so it must reject requests that the agent would reject. It checks
the fields that its rules read and those that §5.7 requires. All other fields, including unknown ones, reach the
agent unchanged. Missing fields are reported together, with their paths, as in the SDK's server.

Every function that reads a field raises the ``A2AFault`` InvalidParams if the field is invalid.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from bridge.a2a.protocol.dialect import PART_KINDS, ROLES, TASK_STATES, UNSPECIFIED, parse_timestamp
from bridge.a2a.protocol.faults import A2AFault
from bridge.jsontext import Json

PAGE_SIZE_MAX = 100
PAGE_SIZE = 50
_INT32_MAX = 2**31 - 1
_REQUIRED = "Field is required."
_TYPE_NAMES = {bool: "a boolean", int: "a number", float: "a number", str: "a string", list: "a list"}


def invalid(field: str, message: str) -> A2AFault:
    """Returns an InvalidParams error for one field."""
    return A2AFault("InvalidParams", f"{field}: {message}", {"errors": [{"field": field, "message": message}]})


def with_path(params: Json, variables: Mapping[str, str]) -> Json:
    """Merges the variables from the URL's path into the parameters. The path takes precedence.

    Stock clients send the tenant in both places. Different tenants are rejected, because choosing either one could
    expose another tenant's tasks.

    Raises:
        A2AFault: InvalidParams, if path and parameters name different tenants.
    """
    path_tenant, tenant = variables.get("tenant"), params.get("tenant")
    if path_tenant and tenant and path_tenant != tenant:
        raise invalid("tenant", f"the path names {path_tenant!r}, the request {tenant!r}")
    return {**params, **variables}


def required(params: Json, field: str) -> str:
    """Returns a required, non-empty string field."""
    value = optional(params, field)
    if value is None:
        raise invalid(field, _REQUIRED)
    return value


def optional(params: Json, field: str) -> str | None:
    """Returns a string field; None if it is absent or empty, which A2A treats alike."""
    value = params.get(field)
    if value is not None and not isinstance(value, str):
        raise invalid(field, f"must be a string, not {_name(value)}")
    return value or None


def integer(params: Json, field: str, low: int = 0, high: int = _INT32_MAX) -> int | None:
    """Returns an integer field; None if it is absent. ProtoJSON also allows ``5.0`` and ``"5"``."""
    value = params.get(field)
    if value is None:
        return None
    digits = value.removeprefix("-") if isinstance(value, str) and value.isascii() and len(value) < 12 else ""
    if digits.isdecimal() or (isinstance(value, float) and value.is_integer()):
        value = int(value)
    if not isinstance(value, int) or isinstance(value, bool):
        raise invalid(field, f"must be a whole number, not {_name(value)}")
    if not low <= value <= high:
        raise invalid(field, f"must be from {low} to {high}, not {value}" if high < _INT32_MAX else "is too small")
    return value


def flag(params: Json, field: str) -> bool:
    """Returns a boolean field; False if it is absent."""
    value = params.get(field)
    if value is not None and not isinstance(value, bool):
        raise invalid(field, f"must be true or false, not {_name(value)}")
    return bool(value)


def section(params: Json, field: str) -> Json:
    """Returns an object field; empty if it is absent."""
    value = params.get(field)
    if value is None:
        return {}
    if not isinstance(value, dict):
        raise invalid(field, f"must be an object, not {_name(value)}")
    return value


def history_length(params: Json) -> int | None:
    """Returns ``historyLength`` (§3.2.4); None if it is absent.

    Raises:
        A2AFault: InvalidParams, with the SDK's message if it is negative.
    """
    length = integer(params, "historyLength", low=-_INT32_MAX - 1)
    if length is not None and length < 0:
        raise A2AFault("InvalidParams", "history length must be non-negative")
    return length


def task_state(params: Json, field: str = "status") -> str | None:
    """Returns a task state given by name or number; None if it is absent or unspecified."""
    value = params.get(field)
    if isinstance(value, int) and not isinstance(value, bool) and 0 <= value < len(TASK_STATES):
        value = TASK_STATES[value]
    if value is None or value in ("", UNSPECIFIED):
        return None
    if value not in TASK_STATES:
        raise invalid(field, "must be a task state such as TASK_STATE_WORKING")
    return str(value)


def timestamp_ms(params: Json, field: str) -> int | None:
    """Returns a timestamp field as Unix milliseconds; None if it is absent."""
    text = optional(params, field)
    if params.get(field) is None:  # an empty timestamp is invalid, not absent
        return None
    try:
        return parse_timestamp(text or "")
    except ValueError:
        raise invalid(field, "must be an RFC 3339 timestamp such as 2026-11-29T12:00:00Z") from None


def check_send(params: Json) -> None:
    """Validates the parameters of SendMessage and SendStreamingMessage (§3.1.1, §4.1.4).

    Raises:
        A2AFault: InvalidParams, naming every field that is missing.
    """
    message = section(params, "message")
    section(params, "metadata")
    configuration = section(params, "configuration")
    history_length(configuration)
    flag(configuration, "returnImmediately")
    for field in ("taskId", "contextId"):
        optional(message, field)
    missing = _missing_in_message(message) if message else [("message", _REQUIRED)]
    if missing:
        errors = [{"field": field, "message": text} for field, text in missing]
        summary = "; ".join(f"{field}: {text}" for field, text in missing)
        raise A2AFault("InvalidParams", f"Validation failed: {summary}", {"errors": errors})


def _missing_in_message(message: Json) -> list[tuple[str, str]]:
    """Returns (path, error text) for each field that §5.7 requires and the message lacks."""
    missing = []
    if not isinstance(message.get("messageId"), str) or not message["messageId"]:
        missing.append(("message.messageId", _REQUIRED))
    role = message.get("role")
    if role not in ROLES[1:] and role not in (1, 2):
        missing.append(("message.role", f"{_REQUIRED} (ROLE_USER or ROLE_AGENT)"))
    parts = message.get("parts")
    if not isinstance(parts, list) or not parts:
        missing.append(("message.parts", f"{_REQUIRED} (a list with at least one part)"))
    else:
        missing += [
            (f"message.parts[{at}]", "must be an object with one of " + ", ".join(PART_KINDS))
            for at, part in enumerate(parts)
            if not isinstance(part, dict) or sum(part.get(kind) is not None for kind in PART_KINDS) > 1
        ]
    return missing


def _name(value: Any) -> str:
    """Returns the name of a JSON value's type for error messages. Never called with null."""
    return next((name for kind, name in _TYPE_NAMES.items() if isinstance(value, kind)), "an object")
