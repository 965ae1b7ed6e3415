"""Conversion of journal entries to notes: the events, stream ends and errors that a follower sees.

The same code handles entries from memory and from the store, so a stream is the same on every sidecar.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import NamedTuple

from bridge.a2a.dialect import AUTH_REQUIRED
from bridge.journal import Entry, Kind
from bridge.jsontext import parse
from sidecar.records import Json

_EVENT_FIRST = b'{"event":'
_ERROR_FIRST = b'{"error":'
_EVENT_MARK = b'"event":'
_UNKNOWN_OUTCOME: Json = {"code": -32603, "message": "The task ended without an answer from its agent."}


class Note(NamedTuple):
    """One entry as a follower sees it.

    Attributes:
        seq: the journal position.
        event: the StreamResponse as JSON text, or None if the entry has no event.
        ends: the entry is terminal.
        pauses: the task now waits for input.
        error: a JSON-RPC error object, in place of an event.
        answers: the position of the input that the error answers, or 0 for the whole task.
        input: the messageId, if the entry is a client's later message.
        elsewhere: the task and position to continue from, if the message belonged to another task.
        fence: the fence number under which the entry was written.
        response: the agent's HTTP response to the input at ``answers``, encrypted.
    """

    seq: int
    event: bytes | None
    ends: bool = False
    pauses: bool = False
    error: Json | None = None
    answers: int = 0
    elsewhere: Json | None = None
    input: str = ""
    fence: int = 0
    response: Json | None = None


def event_text(body: bytes) -> bytes | None:
    """Returns the StreamResponse in a body without parsing it. ``event`` is always the last member."""
    if body.startswith(_EVENT_FIRST):
        return body[len(_EVENT_FIRST) : -1]
    mark = body.find(_EVENT_MARK)
    return None if mark < 0 else body[mark + len(_EVENT_MARK) : -1]


def behind(notes: Sequence[Note], message_id: str) -> tuple[Sequence[Note], int]:
    """Returns the notes after a later message and its position; if it is absent, only terminal notes and 0."""
    for index, note in enumerate(notes):
        if note.input == message_id:
            return notes[index + 1 :], note.seq
    return [note for note in notes if note.ends], 0


def notes_of(entries: Iterable[Entry]) -> list[Note]:
    """Returns the notes for these entries, in order."""
    notes: list[Note] = []
    for entry in entries:
        kind, body = entry.kind, entry.body or b"{}"
        if kind is Kind.EVENT:
            notes.append(Note(entry.seq, event_text(body), fence=entry.fence.n))
        elif kind is Kind.INPUT:
            notes.append(Note(entry.seq, None, input=parse(body).get("id", "")))
        elif kind is Kind.SUSPENDED:
            # Credentials may arrive out of band, so streams stay open during auth-required (A2A §7.6).
            notes.append(Note(entry.seq, None, pauses=parse(body).get("state") != AUTH_REQUIRED))
        elif kind in (Kind.COMPLETED, Kind.FAILED, Kind.CANCELED, Kind.REJECTED):
            notes.append(Note(entry.seq, event_text(body), ends=True, fence=entry.fence.n))
        elif kind in (Kind.REPLY, Kind.EXPIRED):
            event = None if body.startswith(_ERROR_FIRST) else event_text(body)
            said = {} if event else parse(body)
            elsewhere = said.get("elsewhere")
            error = None if event or elsewhere or said.get("streamed") else said.get("error") or _UNKNOWN_OUTCOME
            notes.append(Note(entry.seq, event, True, error=error, elsewhere=elsewhere, fence=entry.fence.n))
        elif kind is Kind.ANSWERED:
            said = parse(body)
            error, response = said.get("error") or None, said.get("response")
            if said.get("paused"):
                notes.append(Note(entry.seq, None, pauses=True))
            elif error or response:
                notes.append(Note(entry.seq, None, error=error, answers=said.get("input", 0), response=response))
    return notes
