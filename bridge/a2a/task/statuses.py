"""Comparison of statuses and messages by content, because a re-run repeats them with new ids and timestamps."""

from __future__ import annotations

from bridge.a2a.protocol.dialect import SUBMITTED
from bridge.a2a.task.content import Content
from bridge.jsontext import Json


def is_bare(status: Json) -> bool:
    """Whether a status is submitted (or has no state) and has no message."""
    return status.get("state") in (None, SUBMITTED) and not status.get("message")


def same_status(one: Json, other: Json) -> bool:
    """Whether two statuses have the same state and message content. Ids and timestamps are ignored."""
    if one.get("state") != other.get("state"):
        return False
    return same_message(one.get("message"), other.get("message"))


def same_message(one: Json | None, other: Json | None) -> bool:
    """Whether two messages have the same role and content, or both are absent."""
    if not one or not other:
        return not one and not other
    if one.get("role") != other.get("role"):
        return False
    return Content(one.get("parts") or ()).equals(Content(other.get("parts") or ()))
