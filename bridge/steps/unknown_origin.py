"""The rules for an effect that any of several runs may have made.

It is journalled against each of them, without its answer, which may be another caller's. A guess here may cost a
review, never an effect.
"""

from __future__ import annotations

from collections.abc import MutableMapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from bridge.calls.identity.keys import Effect
from bridge.jsontext import Json
from bridge.steps.history import History
from bridge.steps.inputs import Facts
from bridge.steps.machine import is_behind
from bridge.steps.model import Outcome, Step

WAIT_MS: Final = 3_000
"""The effect waits this long for re-runs to use their recordings, which it could otherwise be a repeat of."""


class Candidate(NamedTuple):
    """An active run that may have made the effect."""

    task: str
    history: History
    facts: Facts


class Choice(Enum):
    """What to do with the effect, unless an operator has given it to one run."""

    SEND = auto()
    WAIT = auto()
    HOLD = auto()  # in every candidate, because any of them may be the one that is refused


def note_taken(recipients: MutableMapping[str, str], task: str, history: History, step: Step) -> None:
    """Lets one effect that is in several journals answer only one task, which is about to take it.

    Args:
        recipients: by origin, the task that was given each effect's answer.
        task: that of the run that asks.
        history: that run's.
        step: the step that it asks for.
    """
    if recipients:
        history.drop_origin({origin for origin, each in recipients.items() if each != task})
    if step.effect and (found := history.find(step)) and found.origin and found.outcome is Outcome.ANSWERED:
        recipients[found.origin] = task


def choose(
    recipients: MutableMapping[str, str], candidates: Sequence[Candidate], step: Step, waited_ms: int
) -> Candidate | Choice:
    """Returns the candidate whose operator has said that it made the effect, or else what to do."""
    for each in candidates:
        if (found := each.history.find(step)) and found.resolved and found.is_for(step):
            note_taken(recipients, each.task, each.history, step)
            if found.outcome is Outcome.ANSWERED and each.history.find(step) is found:
                return each
    if not _may_repeat(candidates, step):
        return Choice.SEND
    return Choice.HOLD if waited_ms > WAIT_MS else Choice.WAIT


def _may_repeat(candidates: Sequence[Candidate], step: Step) -> bool:
    found = [(each, each.history.find(step)) for each in candidates]
    if any(earlier and each.history.forbids_unattributed(earlier) for each, earlier in found):
        return True
    for each, earlier in found:
        if earlier is not None and earlier.resolved and earlier.outcome is Outcome.FAILED:
            each.history.take(step)
            return False  # an operator has allowed it
    return any(_diverges(each, step, is_new=earlier is None) for each, earlier in found)


def _diverges(candidate: Candidate, step: Step, *, is_new: bool) -> bool:
    _, history, facts = candidate
    if facts.policy.on_divergence == "send":
        return is_new and history.repeats_original(step)
    return (is_new and history.diverges(step)) or is_behind(history, step, facts)


def intent(task: str, run: int, position: int, step: Step, origin: str) -> Json:
    """Returns the effect's ``intent`` for one journal. ``step.own_key`` is the key with which it is sent."""
    return History(run).intent(task, position, step, step.own_key, None) | {
        "effect": Effect.ONCE,
        "origin": origin,
    }
