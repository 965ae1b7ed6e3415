"""What an operator finds out about a handoff that was set aside, and what a later run is told of it.

An effect that was begun and has no receipt is *unknown*: to run it again may pay twice, to leave it out may not
pay at all. Nobody but a person can tell, so the handoff waits in ``review`` until one has said of each such effect
whether it happened. The failures this prevents: a review that is resolved by somebody who overlooked an effect, or
who looked at an earlier run of it.

An effect is a mark ``{step, phase, key?, result?}``, as agents report them. This file must not know how the word
comes (``sidecar.ops.orders``) or who goes on with the handoff (``recovery``).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from bridge.errors import Unsettled

Mark = Mapping[str, Any]

INTENDED: Final = "intended"
DONE: Final = "done"
UNKNOWN: Final = "unknown"
NOT_DONE: Final = "not_done"
"""Only an operator says so: an agent that knows it simply goes on."""


def open_question(attempt: int, marks: Iterable[Mark]) -> dict[str, Any] | None:
    """Body of the ``review`` entry for effects of which a run says that nobody can tell; None where it says none.

    Args:
        attempt: number of the run that says so.
        marks: of one event.
    """
    unsure = [{name: mark[name] for name in ("step", "key") if name in mark} for mark in marks if _unsure(mark)]
    if not unsure:
        return None
    detail = "An earlier run began this and left no receipt, and its agent cannot find out whether it happened."
    return {"reason": "unknown_effect", "detail": detail, "attempt": attempt, "effects": unsure}


def resolution(review: Mark, by: str, done: Mapping[str, Any], not_done: AbstractSet[str]) -> dict[str, Any]:
    """Body of the ``resolved`` entry.

    Args:
        review: body of the ``review`` entry.
        by: who says so.
        done: results of the effects that have happened, by step.
        not_done: steps whose effects have not.

    Raises:
        Unsettled: an effect is left open, is said to be both, or was never in question.
    """
    asked = {str(each["step"]): each for each in review.get("effects") or ()}
    if both := sorted(not_done & done.keys()):
        raise Unsettled(both, "said to have happened, and not to have")
    if strange := sorted((not_done | done.keys()) - asked.keys()):
        raise Unsettled(strange, "not in question")
    if left := sorted(asked.keys() - not_done - done.keys()):
        raise Unsettled(left, "still in question")
    effects = [
        {**each, "phase": NOT_DONE} if step in not_done else {**each, "phase": DONE, "result": done[step]}
        for step, each in asked.items()
    ]
    return {"by": by, "attempt": review.get("attempt", 0), "effects": effects}


def settled(marks: Sequence[Mark], found: Iterable[Mark]) -> list[Any]:
    """The receipts that the next run is handed, after an operator's word.

    Args:
        marks: what runs have reported so far, oldest first.
        found: the effects of the ``resolved`` entry. One that has not happened is as if it had never been begun.
    """
    word = {each["step"]: each for each in found}
    kept = [mark for mark in marks if mark.get("step") not in word or mark.get("phase") == DONE]
    return [*kept, *(dict(each) for each in word.values() if each["phase"] == DONE)]


def doubt(marks: object, results: Mapping[str, Any]) -> str:
    """Why the marks of one entry cannot be believed, "" where they can.

    Args:
        marks: as the entry has them.
        results: of the effects that had a receipt before it, by step.
    """
    if not isinstance(marks, list) or not all(map(_well_formed, marks)):
        return "its receipts are malformed"
    known = {mark["step"]: results[mark["step"]] for mark in marks if mark["step"] in results}
    for mark in marks:
        step, done = mark["step"], mark["phase"] == DONE
        if step in known and not (done and mark.get("result") == known[step]):
            return f"it contradicts the receipt of {step!r}"
        if done:
            known[step] = mark.get("result")
    return ""


def _well_formed(mark: object) -> bool:
    phases = (INTENDED, DONE, UNKNOWN, NOT_DONE)
    return isinstance(mark, dict) and isinstance(mark.get("step"), str) and mark.get("phase") in phases


def _unsure(mark: Mark) -> bool:
    return mark.get("phase") == UNKNOWN
