"""Lets a re-run after a deploy keep the model's answers that it got under the old instructions.

Each model call's intent has a member ``deploy``: the agent's ``version``, the ``key`` of the call without its
instructions, and a digest of the ``instructions``. A recording of another version answers a call with the same
key, but only up to the task's last effect or question. The first such call beyond that goes to the model, and its
intent lists the ``outdated`` recordings, which no run is given any more.

Release 0.6.0 stored that key as ``renamed`` if the call had made-up values.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from math import inf
from typing import Final

from bridge.calls.identity import instructions
from bridge.calls.identity.fresh import masked
from bridge.calls.identity.keys import Call, key_without_fresh, recorded_keys
from bridge.canonical import canonical_digest
from bridge.jsontext import Json
from bridge.steps.history import History
from bridge.steps.model import Outcome, Step
from bridge.steps.records import Recording

_DIGEST_LENGTH: Final = 16
_NOT_MADE: Final = (Outcome.FAILED, Outcome.HELD)


def version_of(code: str, card: Json | None) -> str:
    """Returns the version of an agent, from the digest of its code, if that is known, and its card."""
    return "" if card is None else _digest([code, str(card.get("version"))])


def _digest(value: object) -> str:
    return canonical_digest(value)[:_DIGEST_LENGTH]


def _bare(call: Call) -> Call:
    return replace(call, content=call.content | {"body": instructions.split(call.content["body"])[0]})


class Deploys:
    """The model calls that other versions of the agent have made in one task.

    Args:
        history: the run's, before it has taken a recording.
        version: that of the run's agent, or "" if it is not known.

    Attributes:
        passed: the recordings that may answer a call with other instructions.
    """

    def __init__(self, history: History, version: str) -> None:
        self._history, self._version = history, version
        self.passed: set[int] = set()
        self._outdated: list[int] = []
        self._alike: dict[str, list[Recording]] = {}
        earlier = [each for each in history.unused.values() if not each.replaced and each.run != history.run]
        for each in earlier:
            if each.deploy:
                self._alike.setdefault(each.deploy.get("renamed") or each.deploy["key"], []).append(each)
        self.has_happened = any(map(self._is_of_other_version, earlier))
        effects = (each.call for each in earlier if each.effect and each.outcome not in _NOT_MADE)
        # A rehearsal repeats a task that has ended.
        self._last = max([history.before_question, *effects]) if history.run else inf

    def _is_of_other_version(self, recording: Recording) -> bool:
        return bool(self._version and recording.deploy) and recording.deploy["version"] != self._version

    def members(self, call: Call) -> Json:
        """Returns the members of a model call's intent. ``call`` is without local output that may vary."""
        if not self._version:
            return {}
        texts = [*call.fresh.varying, *call.fresh.id_texts()]
        rest, found = instructions.split(call.content["body"])
        key = key_without_fresh(replace(call, content=call.content | {"body": rest}))
        return {"deploy": {"version": self._version, "key": key, "instructions": _digest(masked(found, texts))}}

    def take_outdated(self) -> Json:
        """Returns the member with which the next intent journals what ``outdate`` has done."""
        calls, self._outdated = self._outdated, []
        return {"outdated": calls} if calls else {}

    def alike(self, step: Step, call: Call) -> dict[str, list[Recording]]:
        """Returns the recordings that equal a call but for their instructions, by the digest of those.

        Used ones are among them, so that the choice does not depend on the order of parallel calls.
        """
        found: dict[str, list[Recording]] = {}
        history = self._history
        forms = [_bare(each) for each in (call, *call.with_starts(history.starts.earlier))]
        for key in sorted({key for each in forms for key in recorded_keys(each, history.varying, ())}):
            for each in self._alike.get(key, ()):
                if each.has_headers_of(step) and each.has_caller_of(step):
                    found.setdefault(each.deploy["instructions"], []).append(each)
        return found

    def unused(self, recordings: Collection[Recording]) -> list[Recording]:
        """Returns those of some recordings that another version has made, and that may still be replayed."""
        history = self._history
        found = [
            each
            for each in recordings
            if each.call in history.unused and self._is_of_other_version(each) and history.may_replay(each)
        ]
        newest = max((each.run for each in found), default=0)  # that run has led to the later steps
        return [each for each in found if each.run == newest]

    def settled(self, recordings: Sequence[Recording]) -> list[Recording]:
        """Returns those of some recordings that an effect or a question has followed."""
        return [each for each in recordings if each.call <= self._last]

    def accept(self, recording: Recording, step: Step) -> None:
        """Lets a recording answer a call with other instructions."""
        recording.accept(step)
        self.passed.add(recording.call)

    def note_placed(self, recording: Recording, call: Call) -> None:
        """Notes a recording that answers a call by its place, if a deploy has changed its instructions."""
        is_older = self._is_of_other_version(recording)
        if is_older and self.members(call)["deploy"]["instructions"] != recording.deploy["instructions"]:
            self.passed.add(recording.call)

    def outdate(self) -> None:
        """Gives up the recordings after the last effect or question, because the new instructions apply there."""
        history = self._history
        calls = [call for call, each in history.unused.items() if call > self._last and each.run != history.run]
        history.outdate(calls)
        self._outdated += calls
