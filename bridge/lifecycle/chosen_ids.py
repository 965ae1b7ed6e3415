"""Task ids that clients choose, and the ids of their journals.

A journal can be created only once, so naming it after the chosen id decides a race for that id. Usually the two
ids are equal. The journal's is escaped and numbered (``_a:2Fb.try0``) if the chosen one is unfit for paths and
keys, or if an earlier task or message has had that id. Clients always see the id that they chose.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, unquote

JOURNAL_ID_LONGEST = 200

_PLAIN = re.compile(r"[A-Za-z0-9][\w.-]*", re.ASCII)
#: The member list's journal, and the UUIDs of version 8 that sidecars derive for later tasks.
_RESERVED = re.compile(r"members|[0-9a-f]{8}-[0-9a-f]{4}-8[0-9a-f-]{21}")
_NUMBERED = re.compile(r"_([\w.:-]+)\.try\d+", re.ASCII)
_UUID_DIGITS = re.compile(r"[0-9a-f]{32}")
_UUID_DECORATION = re.compile(r"urn:|uuid:|[{}-]")


def chosen_id(dispatched: Mapping[str, Any]) -> str:
    """Returns the task id that a first message names, or "". An adopted task's id is its agent's choice."""
    intent = dispatched["intent"]
    return intent["inputs"]["message"].get("taskId") or "" if intent.get("kind") == "a2a.message" else ""


def is_reserved(task: str) -> bool:
    """Returns whether an id has a form that sidecars give to journals."""
    return bool(_RESERVED.fullmatch(task) or _NUMBERED.fullmatch(task))


def journal_id(chosen: str, number: int = 0) -> str:
    """Returns the id of the journal for a chosen id, after ``number`` messages that did not become a task."""
    if not number and _PLAIN.fullmatch(chosen) and not _RESERVED.fullmatch(chosen):
        return chosen
    escaped = quote(chosen, safe="").replace("~", "%7E").replace("%", ":")  # peers accept no percent sign
    return f"_{escaped}.try{number}"


def public_id(journal: str) -> str:
    """Returns the task id that clients know for a journal's id, unless its agent has named the task."""
    return unquote(found[1].replace(":", "%")) if (found := _NUMBERED.fullmatch(journal)) else journal


def as_uuid(task: str) -> str:
    """Returns the digits of a UUID in any spelling, since an agent may take all for one id; "" for another id."""
    digits = _UUID_DECORATION.sub("", task.lower())
    return digits if _UUID_DIGITS.fullmatch(digits) else ""
