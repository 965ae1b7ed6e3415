"""Finds a task's loops in its journal.

A *loop* is a chain of model calls, in which each request continues the answer before it. A turn may have several:
stages, sub-agents, and side calls such as a title, which are loops of one call. The last request of a loop is its
*checkpoint*. It holds the earlier answers, so most other requests are never read.

A model call's intent has the member ``checkpoint`` if its request is stored exactly: ``clear``, or ``sealed`` if
secrets were left out of ``request``. The encrypted member ``exact`` then has the text, as a delta and a digest.
In a run's first such delta, position -1 is the redacted text of the same intent, which tasks share as passages.
It is ``other`` for a call that is no part of a conversation. A turn with a call whose checkpoint is ``missing``
has no loops. ``signed`` and ``spliced`` are as in ``ModelCall``.

Release 0.6.0 stored only redacted requests, and did not journal the round of an unrecorded use. So a loop that it
recorded is matched by place, but is neither resumed nor spliced.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, Final

from bridge.a2a.task.journal_fold import message_of
from bridge.calls.content.streams import decoded, events_of
from bridge.calls.identity.credentials import REDACTED
from bridge.calls.stored.bodies import Intent
from bridge.calls.stored.deltas import Delta, DeltaWriter, Text, text_at
from bridge.calls.stored.ledger import CallPhase, content_of
from bridge.calls.stored.requests import StoredRequests
from bridge.journal import Kind
from bridge.jsontext import Json, object_at
from bridge.resume.transcript import Reply, Transcript
from bridge.step_kinds import StepKind

CLEAR, SEALED, MISSING, OTHER = "clear", "sealed", "missing", "other"
_REDACTED_AT: Final = -1
_WORD: Final = re.compile(r"\b[^\W\d_]+\b")


class CheckpointWriter:
    """Makes the members that store the model requests of one run exactly."""

    def __init__(self) -> None:
        self._deltas, self._is_first = DeltaWriter(), True

    def members(self, position: int, stored: Json, redacted: Text | None, content: bytes) -> Json:
        """Returns them for the intent at a position, whose member ``request`` has a redacted text."""
        if "body" not in stored:
            return {"checkpoint": MISSING}
        if redacted is None or REDACTED not in str(redacted):
            return {"checkpoint": CLEAR}
        text = Text.of(content.decode(errors="replace"))
        if self._is_first:
            self._deltas.encode(_REDACTED_AT, redacted, redacted.offsets[-1])
        delta, self._is_first = self._deltas.encode(position, text, len(content)), False
        self._deltas.forget(_REDACTED_AT)
        return {"checkpoint": SEALED, "exact": [delta, text.digest]}


@dataclass(eq=False)
class ModelCall:
    """One model call of a loop.

    Attributes:
        call: its step.
        asked_at: the position of its last intent.
        line: its method, target and path.
        reply: its answer, or None if it has no whole one.
        answered_at: the position of that answer, or 0.
        is_signed: a signature covers its request's bytes, so no such request can be spliced.
        has_token: the request has named its run.
        is_spliced: the provider got another request than the agent sent.
    """

    call: int
    asked_at: int
    line: str
    turn: int
    is_signed: bool = False
    is_spliced: bool = False
    has_token: bool = False
    reply: Reply | None = None
    answered_at: int = 0


@dataclass(eq=False)
class Loop:
    """The calls of one loop, oldest first.

    Attributes:
        message: the text of the client's message that has begun its turn.
        checkpoint: the request of its last call.
    """

    calls: list[ModelCall]
    message: str
    checkpoint: Transcript

    @property
    def turn(self) -> int:
        """How many questions the client had answered before it."""
        return self.calls[0].turn

    @property
    def uses_tools(self) -> bool:
        """Whether it offers tools, or goes on from its answers, as with tools that are written as text."""
        return bool(self.checkpoint.tools) or len(self.calls) > 1

    def may_skip(self, call: ModelCall) -> bool:
        """Returns whether a call's round is finished, and the agent does its work only if it gets that answer.

        Plain code between two calls runs after any answer. A tool that is written as text ends at a stop sequence.
        """
        is_ordered = (call.reply is not None and call.reply.has_calls) or self.checkpoint.has_stops
        return is_ordered and call is not self.calls[-1] and not call.is_signed

    @property
    def replies(self) -> list[Reply]:
        """Its answers."""
        return [call.reply for call in self.calls if call.reply is not None]

    @property
    def final_text(self) -> str:
        """The answer with which it has ended, or ""."""
        reply = self.calls[-1].reply
        return "" if reply is None or reply.has_calls else reply.text


@dataclass
class TaskLoops:
    """Folds the model calls of one journal.

    Args:
        decompress: returns an answer's content without its ``content-encoding``.

    Attributes:
        messages: the text of the client's message that has begun each turn.
        skipped: the calls whose rounds a resume has skipped.
    """

    decompress: Callable[[bytes, str], bytes]
    messages: list[str] = field(default_factory=list)
    skipped: set[int] = field(default_factory=set)
    _calls: dict[int, ModelCall] = field(default_factory=dict)
    _requests: StoredRequests = field(default_factory=StoredRequests)
    _exact: dict[int, Delta] = field(default_factory=dict)
    _digests: dict[int, str] = field(default_factory=dict)
    _unread: list[int] = field(default_factory=list)  # the intents that ``_fill_in`` has not seen
    _turns_without: set[int] = field(default_factory=set)  # that have a call without a checkpoint
    _redacted_turns: set[int] = field(default_factory=set)  # that have a call of release 0.6.0
    _loops: list[Loop] | None = None
    _last_read: tuple[ModelCall | None, Transcript | None] = (None, None)
    _is_asking: bool = False

    @property
    def turn(self) -> int:
        """The newest turn."""
        return max(0, len(self.messages) - 1)

    def apply(self, position: int, kind: Kind, body: Mapping[str, Any]) -> None:
        """Applies the next entry, with its ``sealed`` members opened."""
        if kind is Kind.SUSPENDED:
            self._is_asking = True
        elif kind is Kind.DISPATCHED or (kind is Kind.INPUT and self._is_asking):
            self._is_asking = False
            message = object_at(body.get("message") if kind is Kind.INPUT else message_of(dict(body)))
            texts = (str(object_at(part).get("text") or "").strip() for part in message.get("parts") or ())
            self.messages.append(max(texts, key=len, default=""))
        elif kind is Kind.STEP and "state" in body:  # the agent resumes from its own checkpoint
            self._calls.clear()
        elif kind is Kind.CALL:
            self._apply_call(position, body)

    def _apply_call(self, position: int, body: Mapping[str, Any]) -> None:
        self._requests.apply(position, body)
        phase, known = body["phase"], self._calls.get(body["call"])
        if phase == CallPhase.INTENT:
            self._apply_intent(position, Intent.of(body))
        elif phase == CallPhase.RESUME:
            self.skipped.update(body.get("skipped", ()))
        elif phase == CallPhase.ANSWER and known is not None:
            if not ("text" in body or "base64" in body):
                self._turns_without.add(known.turn)
            elif body["status"] == 200:
                headers = dict(body["headers"])
                content = self.decompress(content_of(body), headers.get("content-encoding", ""))
                known.reply = Reply.of(events_of(headers.get("content-type", ""), content))
                known.answered_at = position
            else:
                del self._calls[known.call]
        elif phase == CallPhase.FOLLOWED and known is not None:  # the agent has gone on without its answer
            del self._calls[known.call]

    def _apply_intent(self, position: int, intent: Intent) -> None:
        self._calls.pop(intent.replaces, None)
        if intent.exact is not None:
            self._exact[position], self._digests[position] = intent.exact
            self._unread.append(position)
        is_redacted, request = not intent.checkpoint and intent.kind is StepKind.MODEL, intent.request or {}
        if intent.checkpoint == CLEAR or intent.exact is not None:
            self._add_call(position, intent, request["line"])
        elif is_redacted and "body" in request:
            self._redacted_turns.add(self.turn)
            if self.request(self._add_call(position, intent, request["line"])) is None:  # it is no conversation
                del self._calls[intent.call]
        elif is_redacted or intent.checkpoint in (SEALED, MISSING):
            self._turns_without.add(self.turn)

    def _add_call(self, position: int, intent: Intent, line: str) -> ModelCall:
        marks = intent.signed, intent.spliced, intent.has_token
        call = self._calls[intent.call] = ModelCall(
            intent.call, position, line.partition("?")[0], self.turn, *marks
        )
        return call

    def request(self, call: ModelCall) -> Transcript | None:
        """Returns a call's request as the provider got it, or None if the journal lacks it."""
        if self._last_read[0] is not call:
            self._last_read = call, self._read(call)
        return self._last_read[1]

    def _read(self, call: ModelCall) -> Transcript | None:
        stored = self._requests.get(call.asked_at)
        text = "" if stored is None else stored.text
        if call.asked_at in self._exact:
            while self._unread:
                self._fill_in(self._unread.pop())
            with suppress(LookupError):
                text = text_at(call.asked_at, self._exact)
            text = text if Text.of(text).digest == self._digests[call.asked_at] else ""
        return Transcript.of(call.line, decoded(text.encode()))

    def _fill_in(self, position: int) -> None:
        """Replaces an exact delta's references to its redacted text."""
        delta = [*self._exact[position]]
        places = [at for at, part in enumerate(delta) if isinstance(part, list) and part[0] == _REDACTED_AT]
        if places and (stored := self._requests.get(position)) is not None:
            for at in places:
                delta[at] = stored.text[delta[at][1] : delta[at][2]]
            self._exact[position] = delta

    @property
    def loops(self) -> list[Loop]:
        """The loops that can be resumed and spliced."""
        return [loop for loop in self.all_loops if self.is_exact(loop)]

    def is_exact(self, loop: Loop) -> bool:
        """Returns whether the journal has a loop's requests as the provider got them."""
        return loop.turn not in self._redacted_turns

    @property
    def all_loops(self) -> list[Loop]:
        """The loops of all turns, by their first calls. Read it after the last entry."""
        if self._loops is None:
            self._loops = [loop for turn in range(self.turn + 1) for loop in self._chain(turn)]
        return self._loops

    @property
    def has_skipped_mixed_round(self) -> bool:
        """Whether a skipped round has called several tools, of which one may only have changed memory."""
        replies = (call.reply for call in self._calls.values() if call.call in self.skipped and call.reply)
        return any(len({tool.name for tool in reply.calls}) > 1 for reply in replies)

    def of_turn(self, turn: int) -> list[Loop]:
        """Returns the loops of one turn."""
        return [loop for loop in self.loops if loop.turn == turn]

    def _chain(self, turn: int) -> list[Loop]:
        calls = [call for call in self._calls.values() if call.turn == turn and turn not in self._turns_without]
        chains: list[_Chain] = []
        for call in sorted(calls, key=lambda call: -call.call):
            if (chain := self._chain_after(call, chains)) is not None:
                chain.add(call)
            elif (request := self.request(call)) is not None:
                chains.append(_Chain(call, request))
            else:
                return []
        message = self.messages[turn] if self.messages else ""
        loops = [Loop(chain.calls[::-1], message, chain.checkpoint) for chain in chains]
        return sorted(loops, key=lambda loop: loop.calls[0].call)

    def _chain_after(self, call: ModelCall, chains: Sequence[_Chain]) -> _Chain | None:
        """Returns the chain whose oldest call so far continues this one."""
        if (reply := call.reply) is None:
            return None
        nearest = sorted(chains, key=lambda chain: chain.calls[-1].call)
        for chain in nearest if reply.random_ids else ():
            if chain.has_next(reply):
                return chain
        for chain in nearest:
            if (oldest := chain.oldest or self.request(chain.calls[-1])) is None:
                continue
            chain.oldest = oldest
            if oldest.continues(reply) and (reply.has_calls or self._is_same_agent(call, oldest)):
                return chain
        return None

    def _is_same_agent(self, call: ModelCall, later: Transcript) -> bool:
        """A side call may hold the whole conversation too, but has other tools or instructions."""
        request = self.request(call)
        return request is not None and request.api == later.api and is_same_agent(request, later)


class _Chain:
    """A loop that is being read from its end.

    Attributes:
        calls: newest first.
        oldest: the request of the oldest of those, if it has been read.
    """

    def __init__(self, last: ModelCall, checkpoint: Transcript) -> None:
        self.calls, self.checkpoint = [last], checkpoint
        self.oldest: Transcript | None = checkpoint

    @cached_property
    def _places(self) -> dict[str, int]:
        return {call.id: at for at, item in enumerate(self.checkpoint.items) for call in item.calls}

    def add(self, call: ModelCall) -> None:
        self.calls.append(call)
        self.oldest = None

    def has_next(self, reply: Reply) -> bool:
        """Whether the checkpoint shows this answer directly before those that the chain has."""
        own = [self._places[name] for name in reply.random_ids if name in self._places]
        if not own:
            return False
        end = len(self.checkpoint.items)
        if len(self.calls) > 1:
            end = min((self._places.get(name, 0) for name in (self.calls[-1].reply or Reply()).ids), default=0)
        return max(own) < end and not any(item.calls for item in self.checkpoint.items[max(own) + 1 : end])


def is_same_agent(recorded: Transcript, request: Transcript) -> bool:
    """Returns whether two requests offer mostly the same tools or, without tools, have the same instructions."""
    if recorded.tools or request.tools:
        return 2 * len(recorded.tools & request.tools) >= len(recorded.tools | request.tools)
    return has_words_of(recorded.instructions, request.instructions)


def has_words_of(old: str, new: str) -> bool:
    """Returns whether a text begins like an older one, and differs only in numbers, ids and additions."""
    before, now = _WORD.findall(old), _WORD.findall(new)
    return before[:1] == now[:1] and {*before} <= {*now}
