"""Dead letters: why a task was given up, and how an operator settled it.

A dead letter is a task that the sidecar ended because no run could continue. Its journal is kept whole until an
operator retries or dismisses it. The journal records that decision, so two operators cannot both retry the task.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from bridge.entries import ResolvedBody, TerminalBody, parse_entry
from bridge.journal import TERMINAL, Entry, Kind
from bridge.lifecycle.work import is_worker_journal


def dead_letter_info(entries: Sequence[Entry]) -> dict[str, Any] | None:
    """Returns ``{since, reason, detail}`` for a dead letter, or None for any other task."""
    end = next((entry for entry in reversed(entries) if entry.kind in TERMINAL), None)
    if end is None or end.body is None:
        return None
    body = parse_entry(end, TerminalBody)
    if is_worker_journal(entries):
        # A failure declared by the worker or an operator is not a dead letter; only an exhausted limit is.
        used_up = body.get("reason") not in (None, "worker", "operator")
        return {"since": end.at, "reason": "given_up", "detail": body.get("detail", "")} if used_up else None
    if end.kind is Kind.EXPIRED:
        return {"since": end.at, "reason": "expired", "detail": (body.get("error") or {}).get("message") or ""}
    if end.kind is Kind.FAILED and "reason" in body:
        return {"since": end.at, "reason": "given_up", "detail": body["reason"]}
    return None


def settled_by(entries: Sequence[Entry]) -> ResolvedBody | None:
    """Returns the operator's decision about an ended task, or None."""
    for entry in reversed(entries):
        if entry.kind in TERMINAL:
            return None
        if entry.kind is Kind.RESOLVED and entry.body is not None:
            return parse_entry(entry, ResolvedBody)
    return None


def is_open_dead_letter(entries: Sequence[Entry]) -> bool:
    """Returns whether the journal is a dead letter that has been neither retried nor discarded."""
    return dead_letter_info(entries) is not None and settled_by(entries) is None
