"""The ``mark`` entries of a journal, with which the hook sets a framework's stored session back for a re-run.

An entry has the ``run`` that wrote it, the number of the client's later messages by then (``turn``), and the
hook's ``notes``, encrypted. Each note has the ``key`` of its session, and is the session's ``mark``, names what a
write adds, or says why the session is ``unsafe``. The rest is the business of the hook's ``sessions`` module.

A fork's copy has ``forked``: what the original has added is not the fork's to undo.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final

from bridge.calls.stored.ledger import STORED_SESSION, CallPhase
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.jsontext import Json
from bridge.review import DONE

FORKED: Final = "holds the turn of the task that this one is a fork of"
UNATTRIBUTED: Final = "was changed by code that may have worked for this task or for another"
UNREADABLE: Final = "the notes about the task's sessions are encrypted with a key that this sidecar does not have"

_BEGINS: Final = f'{{"phase":"{CallPhase.MARK}"'.encode()


def is_read(entry: Entry) -> bool:
    """Returns whether ``valid_marks`` needs an entry."""
    body = entry.body or b""
    return body.startswith(_BEGINS) if entry.kind is Kind.CALL else entry.kind is Kind.RESOLVED and bool(body)


def valid_marks(entries: Iterable[Entry]) -> list[Json]:
    """Returns the bodies of the ``mark`` entries since an operator last accepted the sessions as they were."""
    marks: list[Json] = []
    for entry in filter(is_read, entries):
        body = parse_entry(entry)
        if entry.kind is Kind.CALL:
            marks.append(body)
        elif any((each["step"], each["phase"]) == (STORED_SESSION, DONE) for each in body.get("effects") or ()):
            marks = []
    return marks


def notes_for(marks: Sequence[Mapping[str, Any]], run: int, from_turn: int = 0) -> list[Json]:
    """Returns the notes that a run is given, from decrypted entries. The run's own notes have ``own``.

    Args:
        marks: the result of ``valid_marks``.
        run: the run's number.
        from_turn: the run's first turn. It does not repeat the earlier turns, so their writes stay.
    """
    return [
        {"key": note["key"], "unsafe": FORKED} if "forked" in each else note | {"own": True} if is_own else note
        for each in marks
        if each["turn"] >= from_turn
        for is_own in [each["run"] == run]
        for note in each.get("notes", ())
    ]
