"""Reader of a workers' store after a storm. It uses plain SQL and JSON, so product bugs cannot hide here."""

from __future__ import annotations

import json
import sqlite3
from pathlib import Path
from typing import Any, NamedTuple

TERMINAL = {"completed", "failed", "canceled", "rejected", "expired"}


class Journal(NamedTuple):
    """A summary of one handoff's journal.

    Attributes:
        handoff: the handoff's id.
        steps: the step number of each checkpoint, in order.
        receipts: the (key, result) of each effect, in order.
        ends: the kind and body of each terminal entry.
        found: how many times a supervisor marked the handoff as orphaned.
    """

    handoff: str
    steps: list[int]
    receipts: list[tuple[str, Any]]
    ends: list[tuple[str, dict[str, Any]]]
    found: int


def journals(store: Path) -> dict[int, Journal]:
    """Returns the journals of all handoffs in a store, by job number."""
    file = sqlite3.connect(f"file:{store}?mode=ro", uri=True)
    try:
        rows = file.execute("SELECT position >> 32, kind, body FROM entries ORDER BY position").fetchall()
    finally:
        file.close()
    grouped: dict[int, list[tuple[str, dict[str, Any]]]] = {}
    for handoff, kind, body in rows:
        grouped.setdefault(handoff, []).append((kind, json.loads(body) if body else {}))
    return {int(entries[0][1]["intent"]["key"]): _journal(entries) for entries in grouped.values()}


def _journal(entries: list[tuple[str, dict[str, Any]]]) -> Journal:
    steps = [body for kind, body in entries if kind == "step"]
    marks = [mark for body in steps for mark in body.get("receipts", [])]
    return Journal(
        entries[0][1]["handoff"],
        [body["state"]["step"] for body in steps if "state" in body],
        [(mark["key"], mark["result"]) for mark in marks if mark["phase"] == "done"],
        [(kind, body) for kind, body in entries if kind in TERMINAL],
        sum(kind == "orphaned" and str(body.get("by")).startswith("supervisor") for kind, body in entries),
    )
