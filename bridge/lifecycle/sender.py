"""Whether the sender of a task's first message has seen the task's id, and so whether it may send it again.

A sender that loses its connection before it has the id can only send its message again, often with a new
messageId. That retry and the orphan must not both act. If the retry is known to be that sender's, it gets the
orphan's response. Otherwise the two stay apart, and one of them needs a review before its next effect: the orphan,
or the new task if the orphan has had an effect since its sender was lost.

The member ``sender`` of a ``dispatched`` entry has the ``session`` at which the sender waits, whether its call
``blocks``, the ``key`` of all equal messages, a digest of its ``metadata``, and the time in ``ms``. With
``repeats``, the message may be the retry of that task.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from bridge.advice import described
from bridge.calls.stored.ledger import CallPhase
from bridge.entries import DispatchedBody
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import Json
from bridge.lifecycle import answered
from bridge.lifecycle.push import PUSHES

UNCONFIRMED: Final = "unconfirmed"
"""The reason of a review before the next effect of a task that may be a second order, or another agent's."""

RETRIED: Final = "its client was cut off without the task's id, and an equal message has since begun another task"
REPEATS: Final = "it may be a client's retry of task {task}, which has had an effect since that client was cut off"
ADOPTED: Final = "the task began under another command, which may have been another agent"

_SHOW_ID_IS_KNOWN: Final = frozenset({Kind.INPUT, Kind.CANCEL, *PUSHES})


def content_of(params: Mapping[str, Any]) -> Json:
    """Returns the part of a SendMessageRequest that a retry has in common with it."""
    message = {name: value for name, value in params["message"].items() if name not in ("messageId", "metadata")}
    return {name: value for name, value in params.items() if name != "metadata"} | {"message": message}


def metadata_of(params: Mapping[str, Any]) -> list[object]:
    """Returns the part that may hold a retry's new time, or another customer's name. A difference is a doubt."""
    return [params.get("metadata") or None, params["message"].get("metadata") or None]


def doubt_entry(because: str) -> Json:
    """Returns the body of the ``call`` entry that asks for the review ``UNCONFIRMED``."""
    review = described({"reason": UNCONFIRMED, "use": because})
    return {"phase": CallPhase.DOUBT, "call": 0, "of": "task", "reason": because, "review": review}


@dataclass(slots=True)
class Sender:
    """The fold of a journal's facts about the sender of its first message.

    Attributes:
        session: where the sender waits, or has waited, without the task's id; "" once it may have the id.
        blocks: it is sent nothing before the turn ends.
        metadata: a keyed digest of its message's ``metadata_of``.
        lost_ms: when an owner has found that session ended; 0 until then.
        has_acted: the task has had an effect since then.
        doubt: why the task may be a second order, until an operator lets it act; or "".
        is_confirmed: an operator has done that.
        request: names the last retry that has taken the sender's place.
    """

    session: str = ""
    blocks: bool = False
    metadata: str = ""
    lost_ms: int = 0
    has_acted: bool = False
    doubt: str = ""
    is_confirmed: bool = False
    request: str = ""
    _has_events: bool = False
    _has_ended_turn: bool = False

    @classmethod
    def of(cls, dispatched: DispatchedBody) -> Sender:
        """Returns the sender as of the dispatch."""
        found = dispatched.get("sender", {})
        doubt = REPEATS.format(task=found["repeats"]) if "repeats" in found else ""
        return cls(found.get("session", ""), found.get("blocks", False), found.get("metadata", ""), doubt=doubt)

    def apply(self, entry: Entry, body: Mapping[str, Any]) -> None:
        """Applies the next entry, while ``session`` is set."""
        kind = entry.kind
        if kind is Kind.ANSWERED:
            self._on_record(answered.decode({**body}), entry.at)
        self._has_events |= kind is Kind.EVENT
        self._has_ended_turn |= kind in TERMINAL or kind is Kind.SUSPENDED
        self.has_acted |= bool(self.lost_ms) and kind is Kind.CALL and _is_effect(body)
        has_response = self._has_ended_turn or (self._has_events and not self.blocks)
        if (has_response and not self.lost_ms) or kind in _SHOW_ID_IS_KNOWN or kind is Kind.EXPIRED:
            self.session = ""

    def on_resolved(self, question: Mapping[str, Any]) -> None:
        """Applies the answer to a review's question."""
        if question.get("reason") == UNCONFIRMED:
            self.doubt, self.is_confirmed = "", True

    def _on_record(self, record: answered.Record, at_ms: int) -> None:
        match record:
            case answered.ResponseSent():
                self.session = ""
            case answered.SenderLost(has_rival):
                self.lost_ms = self.lost_ms or at_ms
                if has_rival and not self.has_acted:
                    self.doubt = RETRIED
            case answered.SenderBack(lost, session, blocks, request) if lost == self.session:
                self.session, self.blocks, self.request, self.lost_ms = session, blocks, request, 0
            case _:
                pass


def _is_effect(call: Mapping[str, Any]) -> bool:
    phase = call.get("phase")
    if phase == CallPhase.INTENT:
        return call.get("effect") in ("once", "idempotent") and "is_books" not in call
    if phase in (CallPhase.UNRECORDED, CallPhase.OUTSIDE):
        return not (call.get("rule") or "repeatable" in call)
    return phase == CallPhase.EFFECT
