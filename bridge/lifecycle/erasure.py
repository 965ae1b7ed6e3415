"""Erasure of a finished task's content, keeping its entry kinds, times, owners and hash chain.

A header covers its body only through ``body_hash``, so the chain still verifies without bodies. The bodies that
name owners and operators are kept, and the last of them records the order to erase, which distinguishes erasure
from corruption. Voters treat an erased handoff as purged (see ``tombstone``), so no run, repeated message or late
entry can restore content.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from bridge.entries import ResolvedBody, parse_entry
from bridge.errors import BrokenChain
from bridge.journal import Entry, Kind
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.public_ids import named_in


def erasure_body(by: str, named: str = "") -> dict[str, Any]:
    """Returns the body of the ``resolved`` entry that records an operator's order to erase the task."""
    return {"by": by, "erased": True} | ({"public": named} if named else {})


def keeps_body(kind: Kind, *, ended: bool) -> bool:
    """Returns whether an entry keeps its body when the task is erased.

    ``ended`` says that the entry follows the terminal entry. An earlier ``resolved`` holds effect results.
    """
    return kind is Kind.CLAIMED or (kind is Kind.RESOLVED and ended)


def is_erased(entries: Sequence[Entry]) -> bool:
    """Returns whether a journal was erased. Only erasure removes the body of the first entry."""
    return bool(entries) and entries[0].seq == 1 and entries[0].body is None


def erased_by(entries: Sequence[Entry]) -> tuple[str, int] | None:
    """Returns the operator and time (ms since 1970 UTC) of the erasure, or None if this copy lacks them."""
    for entry in reversed(entries):
        if entry.kind is Kind.RESOLVED and entry.body is not None:
            body = parse_entry(entry, ResolvedBody)
            if body.get("erased") is True:
                return str(body.get("by")), entry.at
    return None


def outline(task: str, entries: Sequence[Entry]) -> Handoff:
    """Folds an erased journal, verifying every hash, fence and transition.

    Raises:
        BrokenChain, IllegalTransition, MalformedJson: at the first invalid entry, or if the journal has no
            terminal entry, since only finished tasks are erased.
    """
    handoff = Handoff.absent(task)
    handoff.named = named_in(entries)
    gone = {"task": task, **dict.fromkeys(("handoff", "owner", "id", "messageId"), "(erased)")}
    for entry in entries:
        handoff.apply(entry, gone if entry.body is None else None)
    if handoff.terminal is None:
        raise BrokenChain(1, "its body is missing, and the journal has no end")
    return handoff
