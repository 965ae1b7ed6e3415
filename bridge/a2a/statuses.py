"""What a status says, apart from its ids and its time.

This file must not know who was shown it. The failure it prevents: a re-run's status that is taken for news because
its message has another id.
"""

from __future__ import annotations

from typing import Any

from bridge.a2a.content import Content
from bridge.a2a.dialect import SUBMITTED

Json = dict[str, Any]


def is_bare(status: Json) -> bool:
    """Whether a status says no more than that a task exists."""
    return status.get("state") in (None, SUBMITTED) and not status.get("message")


def same_status(one: Json, other: Json) -> bool:
    """Whether two statuses say the same: state and content; ids and timestamps do not count."""
    if one.get("state") != other.get("state"):
        return False
    return same_message(one.get("message"), other.get("message"))


def same_message(one: Json | None, other: Json | None) -> bool:
    """Whether two messages say the same, or there are none."""
    if not one or not other:
        return not one and not other
    if one.get("role") != other.get("role"):
        return False
    return Content(one.get("parts") or ()).same(Content(other.get("parts") or ()))
