"""Checks of the hosts' databases after a storm, using plain SQL and none of the product's code.

Within a journal: positions have no gaps, hashes form a chain, fences increase and each starts with a claim, and
only bookkeeping entries follow the single terminal entry. Between hosts: committed entries agree, and every voter
of a task has its terminal entry.
"""

from __future__ import annotations

import json
import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import closing, suppress
from itertools import pairwise
from pathlib import Path
from typing import Any, NamedTuple

from sidecar.testing.postgres import query
from sidecar.tools.chaos.history import RELEASED

TERMINAL = {"completed", "failed", "canceled", "rejected", "reply", "expired"}
AFTER_THE_END = {"claimed", "voters", "answered", "push", "pushed"}
MEMBERS = "members"
_HELD_IN_SQLITE = """
SELECT task, kind, body FROM handoffs JOIN entries ON position BETWEEN (id << 32) + 1 AND (id << 32) + committed
WHERE kind IN ('claimed', 'review', 'answered', 'bound') ORDER BY position
"""
_HELD_IN_POSTGRES = """
SELECT task, kind, body FROM dhp.handoffs JOIN dhp.entries ON handoffs.id = entries.handoff
WHERE kind IN ('claimed', 'review', 'answered', 'bound') ORDER BY seq
"""


class StoredEntry(NamedTuple):
    """One journal entry as stored in a database."""

    seq: int
    n: int
    session: str
    kind: str
    prev: bytes
    hash: bytes


def disagreements(stores: Sequence[Path | str], voters: int) -> list[str]:
    """Returns a description of every inconsistency within or between the databases.

    Args:
        stores: the hosts' SQLite files, or the URL of a Postgres database.
        voters: how many of them must hold each task.
    """
    found: list[str] = []
    journals = [_in_sqlite(store) if isinstance(store, Path) else _in_postgres(store) for store in stores]
    for store, journal in zip(stores, journals, strict=True):
        for task, lines in journal.items():
            found += [f"{name_of(store)}: task {task}: {each}" for each in _problems(lines)]
    for task in sorted(set().union(*journals)):
        copies = [journal.get(task, []) for journal in journals]
        longest = max(copies, key=len)
        for store, copy in zip(stores, copies, strict=True):
            if [each.hash for each in copy] != [each.hash for each in longest[: len(copy)]]:
                found.append(f"{name_of(store)}: task {task}: committed otherwise than at another host")
        ended = [any(each.kind in TERMINAL for each in copy) for copy in copies]
        if sum(ended) < voters:
            found += [
                f"{name_of(store)}: task {task}: has no end here ({len(copy)} entries)"
                for store, copy, has_ended in zip(stores, copies, ended, strict=True)
                if not has_ended
            ]
    return found


def name_of(store: Path | str) -> str:
    """Returns a store's name for a report, without the password of a URL."""
    return store.name if isinstance(store, Path) else "postgres"


def tasks_in_review(store: Path | str) -> list[str]:
    """Returns the tasks that wait for an operator; none while a fault keeps the store from being read."""
    with suppress(Exception):
        table = "handoffs" if isinstance(store, Path) else "dhp.handoffs"
        return [task for (task,) in _rows(store, f"SELECT task FROM {table} WHERE state = 'review'")]  # noqa: S608
    return []


def held_turns(stores: Sequence[Path | str]) -> set[tuple[str, str, str]]:
    """Returns the task, its owner and the reason for each review, and for each release of waiting clients."""
    found = set[tuple[str, str, str]]()
    for store in stores:
        owners, named, held = dict[str, str](), dict[str, str](), set[tuple[str, str, str]]()
        for task, kind, text in _rows(store, _HELD_IN_SQLITE if isinstance(store, Path) else _HELD_IN_POSTGRES):
            body = json.loads(text or "{}")
            if kind == "claimed":
                owners[task] = body.get("owner", "")
            elif "public" in body:
                named[task] = body["public"]
            elif kind == "review" or body.get("paused"):
                held.add((task, owners[task], body.get("reason", "") if kind == "review" else RELEASED))
        found |= {(named.get(task, task), owner, reason) for task, owner, reason in held}
    return found


def _rows(store: Path | str, statement: str) -> list[tuple[Any, ...]]:
    if isinstance(store, str):
        return query(store, statement)
    with closing(sqlite3.connect(f"file:{store}?mode=ro", uri=True)) as file:
        return file.execute(statement).fetchall()


def _in_postgres(url: str) -> dict[str, list[StoredEntry]]:
    rows = query(
        url,
        "SELECT task, seq, fence_n, fence_session, kind, prev, hash FROM dhp.entries "
        "JOIN dhp.handoffs ON handoffs.id = entries.handoff ORDER BY task, seq",
    )
    journals: dict[str, list[StoredEntry]] = {}
    for task, *entry in rows:
        journals.setdefault(task, []).append(StoredEntry(*entry))
    return journals


def _in_sqlite(store: Path) -> dict[str, list[StoredEntry]]:
    with closing(sqlite3.connect(f"file:{store}?mode=ro", uri=True)) as file:
        known = file.execute(
            "SELECT id, task, committed FROM handoffs WHERE committed > 0 AND task != ?", (MEMBERS,)
        )
        return {task: list(_lines(file, number, committed)) for number, task, committed in known.fetchall()}


def _lines(file: sqlite3.Connection, number: int, committed: int) -> Iterator[StoredEntry]:
    first = number << 32
    rows = file.execute(
        "SELECT position - ?, fence_n, fence_session, kind, prev, hash FROM entries "
        "WHERE position > ? AND position <= ? ORDER BY position",
        (first, first, first + committed),
    )
    return (StoredEntry(*row) for row in rows.fetchall())


def _problems(lines: list[StoredEntry]) -> Iterator[str]:
    if [each.seq for each in lines] != list(range(1, len(lines) + 1)):
        yield "there are gaps"
    for a, b in pairwise(lines):
        if b.prev != a.hash:
            yield f"entry {b.seq} does not follow entry {a.seq}"
        if (b.n, b.session) != (a.n, a.session) and b.n <= a.n:
            yield f"fence {b.n} of {b.session} stands after fence {a.n} of {a.session}"
        if (b.n, b.session) != (a.n, a.session) and b.kind != "claimed":
            yield f"entry {b.seq} ({b.kind}) begins fence {b.n} but is not a claim"
    ends = [each for each in lines if each.kind in TERMINAL]
    if len(ends) > 1:
        yield f"it has {len(ends)} ends"
    for each in lines[ends[0].seq :] if ends else ():
        if each.kind not in AFTER_THE_END:
            yield f"entry {each.seq} ({each.kind}) follows the terminal entry"
