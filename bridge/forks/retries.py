"""What the retry of a dead letter takes from it. A retry is a fork that continues the dead letter's own history.

- Its runs owe the effects that may have happened: rules 3 and 4 of the step machine count them.
- A failure that such an effect followed happens again, because the effect may have been made in its place.
- Any other failure is *open*, and its call goes live. So do the reads after it, which may then have other answers.
  A model's answer depends only on its prompt, so it stays, but the retry need not ask for it.

The member ``copied`` of an intent has ``owed`` for those effects, and ``at`` for the time at which it was sent.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from bridge.calls.identity.keys import Effect
from bridge.calls.stored.commands import result_in
from bridge.calls.stored.ledger import CallPhase
from bridge.forks.copies import Copy, Original
from bridge.journal import Draft
from bridge.jsontext import Json, without_members
from bridge.step_kinds import StepKind
from bridge.steps.model import Outcome
from bridge.steps.records import Recording

RETRY: Final = "retry"
"""The member of ``fork`` in the ``dispatched`` entry that marks a retry."""

_FIRST_ERROR: Final = 400


class RetryCopy(Copy):
    """The entries that a retry takes from its dead letter."""

    def __init__(self, original: Original) -> None:
        super().__init__(original)
        self._sent_at = {each.seq: each.at for each in original.entries}
        self._begun: dict[int, int] = {}  # by call, the position of its last try
        self._followed_at: dict[int, int] = {}
        self._paid: set[int] = set()
        for position, body in original.calls.items():
            if body["phase"] in (CallPhase.INTENT, CallPhase.HELD):
                self._begun[body["call"]] = position
            elif body["phase"] == CallPhase.FOLLOWED:
                self._followed_at[body["call"]] = position
            if "model" in body or any((body.get("copied") or body).get("usage") or ()):
                self._paid.add(body["call"])
        # A dead letter that is a fork may have copies that none of its runs has used. They stay as they are.
        own = [each for each in self.kept.values() if each.run > 0 or each.is_owed]
        self._owed = {each.call for each in own if original.may_have_happened(each) and not each.is_waived}
        self._last_effect = max((self._begun[call] for call in self._owed), default=0)
        answered = {each.masked_key: each.call for each in self.kept.values() if not self._has_failed(each)}
        self._open = {
            call
            for call, each in self.kept.items()
            if self._has_failed(each) and self._followed_at.get(call, each.outcome_at) > self._last_effect
            if answered.get(each.masked_key, 0) < call
        }
        first_open = min((self._begun[call] for call in self._open), default=self._step)
        self._live_from = max(self._last_effect, first_open)
        self._values_end = max(self._last_effect + 1, first_open)  # a call that goes live gets today's time
        self.kept = {
            call: each
            for call, each in self.kept.items()
            if self._begun[call] <= self._live_from or call in self._paid or each.effect.guarded
        }

    def _has_failed(self, recording: Recording) -> bool:
        if recording.outcome is not Outcome.ANSWERED:
            return recording.failed_at > 0 or recording.is_followed
        answer = self._original.calls.get(recording.answer_at, {})
        ended = result_in(answer) if recording.kind is StepKind.COMMAND else None
        is_error = answer.get("status", 0) >= _FIRST_ERROR or (ended is not None and ended[0].status != 0)
        return is_error and not self._original.may_have_happened(recording)

    def _mark(self, body: Json) -> Json:
        return body | {"run": 0}  # the dead letter's half of a turn is the retry's to undo

    def _followed(self, body: Json) -> Iterator[Draft]:
        if self._followed_at[body["call"]] < self._last_effect:
            yield from super()._followed(body)

    def _call(self, position: int, body: Json) -> Json:
        copy, call = super()._call(position, body), body["call"]
        is_rejected = call in self._open and self.kept[call].outcome is Outcome.ANSWERED
        if body["phase"] == CallPhase.ANSWER and is_rejected:
            return {name: copy[name] for name in ("call", "run", "status", "copied")} | {"phase": CallPhase.FAILED}
        if body["phase"] in (CallPhase.ANSWER, CallPhase.FAILED):
            return copy | ({"optional": True} if self._begun[call] > self._live_from else {})
        if is_rejected and "effect" in body:  # under the old key, the target would repeat its refusal
            copy |= {"effect": body["effect"], "idempotency_key": ""}
            if position > self._last_effect:  # its ids may be the agent's own key
                copy = without_members(copy, "sealed", "in_session")
        if body.get("effect") == Effect.IDEMPOTENT and copy["effect"] is Effect.ONCE and copy["idempotency_key"]:
            copy["effect"] = Effect.ONCE if "child" in body else Effect.IDEMPOTENT
        sent_at = body.get("copied", {}).get("at", self._sent_at[position])
        return copy | {"copied": {"at": sent_at} | ({"owed": True} if call in self._owed else {})}


def effects_unknown_to(original: Original, relative: Original) -> Copy:
    """Returns the copy of the effects that another fork of the same task has had, and that a dead letter lacks."""
    known = {each.idempotency_key for each in original.recordings.values() if original.may_have_happened(each)}
    effects = [call for call in relative.own_effects() if relative.recordings[call].idempotency_key not in known]
    return Copy(relative, only=effects, calls_only=True)
