"""The earlier turns of a conversation, read from journals.

A turn is one message of the client with the agent's reply. A task has one turn for its first message and one for
each later message.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from bridge.a2a.protocol.dialect import AUTH_REQUIRED, COMPLETED, INPUT_REQUIRED, status_of
from bridge.a2a.task.content import text_of
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import FOLDED, advance
from bridge.entries import parse_entry
from bridge.journal import REVIEWS, Entry, Kind
from bridge.jsontext import Json, write
from bridge.lifecycle import answered
from bridge.lifecycle.chosen_ids import chosen_id, public_id

_UUID = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")


@dataclass(slots=True)
class Turn:
    """One message of the client, and the agent's reply.

    Attributes:
        params: the message's parameters as journalled.
        unasked: the client sent it while the agent was working, not as a first message or an answer.
        reply: the agent's output as text.
    """

    params: Json
    unasked: bool = False
    reply: str = ""


class TaskTurns:
    """Folds one journal into its turns.

    Attributes:
        public: the task id that clients know.
        turns: oldest first, without messages that the agent refused or that only brought credentials.
        questions: the statuses in which the agent asked for input.
        has_chosen_id: the client chose the task's id.
        is_unary: the client did not stream.
        follows: its first message has continued an ended task.
    """

    def __init__(self, task_id: str) -> None:
        self.task_id, self.public = task_id, public_id(task_id)
        self.turns: list[Turn] = []
        self.questions: list[Json] = []
        self.has_chosen_id = self.is_unary = self.follows = False
        self._replies: list[str] = []
        self._has_replied = False
        self._fold = TaskFold()
        self._awaits_input = False
        self._artifacts: dict[str, str] = {}

    @property
    def state(self) -> str:
        """The task's state after the entries so far. A turn that ends in a Message has completed."""
        return COMPLETED if self._has_replied else self._fold.state

    def apply(self, entry: Entry) -> None:
        """Applies the journal's next entry."""
        if entry.body is None or entry.kind in REVIEWS or not (entry.kind in FOLDED or entry.kind is Kind.REPLY):
            return
        self._apply(entry.kind, parse_entry(entry))

    def repeats(self, turn: Turn, events: Sequence[Json]) -> bool:
        """Applies the events of a turn that has run again. Returns whether its reply is equal, but for UUIDs."""
        self.turns.append(Turn(turn.params))
        self._fold.add_message(turn.params["message"])
        kind = Kind.REPLY if all("message" in each for each in events) else Kind.EVENT
        for event in events:
            self._apply(kind, {"event": event})
        self.end_turn()
        return _UUID.sub("", self.turns[-1].reply) == _UUID.sub("", turn.reply)

    def _apply(self, kind: Kind, body: Json) -> None:
        self._has_replied |= kind is Kind.REPLY
        if (reply := (body.get("event") or {}).get("message")) is not None:
            self._replies.append(_text(reply))
        if kind is Kind.DISPATCHED:
            self.turns.append(Turn(body["intent"]["inputs"]))
            self.has_chosen_id, self.is_unary = bool(chosen_id(body)), bool(body.get("unary"))
            self.follows = "follows" in body
        elif kind is Kind.BOUND:
            self.public = body.get("public", self.public)
        elif kind is Kind.INPUT and self.state != AUTH_REQUIRED:
            if self._awaits_input:
                self.end_turn()
            self.turns.append(Turn(body, unasked=not self._awaits_input))
            self._awaits_input = False
        elif kind is Kind.ANSWERED and isinstance(record := answered.decode(body), answered.InputRefused):
            self._drop_refused(record.message_id)
        elif (status := status_of(body.get("event") or {})) is not None:
            self._awaits_input = status.get("state") == INPUT_REQUIRED
            self.questions += [status] if self._awaits_input else []
        self._fold = advance(self._fold, kind, body)

    def end_turn(self) -> None:
        """Sets the newest turn's reply: its new artifacts and last status, or else its last progress message."""
        if self._has_replied:
            self.turns[-1].reply = "\n".join(self._replies)
            return
        task = self._fold.task()
        before = self._artifacts
        self._artifacts = {each.get("artifactId", ""): _text(each) for each in task.get("artifacts", ())}
        texts = [text for id_, text in self._artifacts.items() if text and text != before.get(id_)]
        last = task["status"].get("message") or ({} if texts else task.get("history", [{}])[-1])
        if last.get("role") != "ROLE_USER" and (text := _text(last)) and text not in texts:
            texts.append(text)
        if self.turns:
            self.turns[-1].reply = self.turns[-1].reply or "\n".join(texts)

    def _drop_refused(self, message_id: str) -> None:
        for at in range(len(self.turns) - 1, 0, -1):
            if self.turns[at].params["id"] == message_id:
                self._awaits_input = not self.turns.pop(at).unasked
                return


def _text(holder: Json) -> str:
    """Returns a message or an artifact as text: data as JSON, and files by name."""
    pieces = []
    for part in holder.get("parts") or ():
        if (text := text_of(part)) is not None:
            pieces.append(text)
        elif "data" in part:
            pieces.append(f"\n{write(part['data']).decode()}\n")
        else:
            pieces.append(f"\n[file: {part.get('filename') or part.get('url') or part.get('mediaType', '')}]\n")
    # An artifact's text parts are chunks of one text; a message's are separate.
    return ("" if "artifactId" in holder else "\n").join(pieces).strip()
