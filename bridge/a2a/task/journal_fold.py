"""The fold from journal entries to the Task that clients read.

The owner, later readers and the verifier all use this fold, so they agree on the Task. ``fold`` applies the
events.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any

from bridge.a2a.protocol.dialect import SUBMITTED, TERMINAL_KIND, TERMINAL_STATES
from bridge.a2a.protocol.extension import BOUND_NOTICES
from bridge.a2a.task.fold import TaskFold
from bridge.entries import parse_entry
from bridge.journal import REVIEWS, Draft, Entry, Kind
from bridge.jsontext import Json
from bridge.lifecycle import answered
from bridge.lifecycle.chosen_ids import public_id

OF_CLIENTS = "a2a."
"""The prefix of the intent kinds that A2A clients send to agents (see ``envelope``)."""

FOLDED = REVIEWS | {Kind.DISPATCHED, Kind.INPUT, Kind.ANSWERED, Kind.BOUND, Kind.EVENT, *TERMINAL_KIND.values()}


def message_of(dispatched: Mapping[str, Any]) -> Any:
    """Returns the client's first message; None if it is unknown or no A2A client sent the task."""
    intent = dispatched["intent"]
    # Work that is not A2A may have an unrelated input named "message".
    return intent["inputs"].get("message") if intent.get("kind", OF_CLIENTS).startswith(OF_CLIENTS) else None


def submitted_event(task: str, context: str, message: dict[str, Any]) -> dict[str, Any]:
    """Returns the Task that clients see while their message waits in the queue."""
    task = public_id(task)
    history = [{**message, "taskId": task, "contextId": context}]
    return {"task": {"id": task, "contextId": context, "status": {"state": SUBMITTED}, "history": history}}


def advance(fold: TaskFold, kind: Kind, body: dict[str, Any]) -> TaskFold:
    """Applies one journal entry to a fold.

    The fold is changed in place, except that ``dispatched`` starts a new one. Kinds outside ``FOLDED`` change
    nothing.

    Returns:
        The fold to use for the next entry.
    """
    if kind is Kind.DISPATCHED:
        return TaskFold(message_of(body))
    if kind is Kind.INPUT:
        fold.add_message(body["message"])
    elif kind is Kind.ANSWERED:
        if isinstance(record := answered.decode(body), answered.InputRefused) and record.withdrawn:
            fold.withdraw_message(record.message_id)
    elif kind is Kind.BOUND and (
        notices := {key: body[name] for name, key in BOUND_NOTICES.items() if name in body}
    ):
        fold.patch({"metadata": notices})
    elif kind in REVIEWS:
        if fold.state not in TERMINAL_STATES:
            fold.apply_review_notice(notice_of(body))
    elif kind in FOLDED and "event" in body:
        fold.apply(body["event"])
        if "stored" in body:
            fold.patch(body["stored"])
    return fold


def notice_of(body: Json) -> Json | None:
    """Returns the notice in a ``review`` or ``resolved`` entry, with its status message."""
    notice: Json | None = body.get("notice")
    if notice is None or not ("status" in notice and "message" in body):
        return notice
    return notice | {"status": notice["status"] | {"message": body["message"]}}


def refold(entries: Iterable[Entry | Draft], fold: TaskFold | None = None) -> TaskFold:
    """Folds a journal, or continues an existing fold with further entries.

    Raises:
        MalformedJson: a body is not JSON.
    """
    fold = fold or TaskFold()
    for entry in entries:
        if entry.body is not None and entry.kind in FOLDED:
            fold = advance(fold, entry.kind, parse_entry(entry))
    return fold
