"""Reviews: an operator settles effects with an unknown outcome, and the next run receives the result.

An effect that was begun and has no receipt is *unknown*: repeating it may pay twice, and skipping it may not pay
at all. The handoff waits in ``review`` until an operator states whether each such effect happened. A resolution
must cover exactly the effects under review, and records the attempt that it refers to.

Agents report an effect as a *mark*: ``{step, phase, key?, result?}``.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from bridge.advice import described
from bridge.errors import Unsettled

Mark = Mapping[str, Any]

INTENDED: Final = "intended"
DONE: Final = "done"
UNKNOWN: Final = "unknown"
NOT_DONE: Final = "not_done"
"""A phase that only an operator records; an agent that knows an effect did not happen simply continues."""


def open_question(attempt: int, marks: Iterable[Mark]) -> dict[str, Any] | None:
    """Returns the body of a ``review`` entry for the marks with an unknown outcome, or None if there are none.

    Args:
        attempt: number of the run that reported the marks.
        marks: the marks of one event.
    """
    unknown = (mark for mark in marks if mark.get("phase") == UNKNOWN)
    unsure = [{name: mark[name] for name in ("step", "key") if name in mark} for mark in unknown]
    if not unsure:
        return None
    return described({"reason": "unknown_effect", "attempt": attempt, "effects": unsure})


def resolution(review: Mark, by: str, done: Mapping[str, Any], not_done: AbstractSet[str]) -> dict[str, Any]:
    """Returns the body of the ``resolved`` entry for an operator's decision.

    Args:
        review: body of the ``review`` entry.
        by: the operator's name.
        done: results of the effects that happened, by step.
        not_done: steps whose effects did not happen.

    Raises:
        Unsettled: an effect is left open, is given both outcomes, or is not under review.
    """
    reviewed = {str(each["step"]): each for each in review.get("effects") or ()}
    if both := sorted(not_done & done.keys()):
        raise Unsettled(both, "marked as both done and not done")
    if unknown := sorted((not_done | done.keys()) - reviewed.keys()):
        raise Unsettled(unknown, f"not under review (the review is about {', '.join(reviewed) or 'no effect'})")
    if left := sorted(reviewed.keys() - not_done - done.keys()):
        raise Unsettled(left, "still needs a decision")
    effects = [
        {**each, "phase": NOT_DONE} if step in not_done else {**each, "phase": DONE, "result": done[step]}
        for step, each in reviewed.items()
    ]
    return {"by": by, "attempt": review.get("attempt", 0), "effects": effects}


def resolved_receipts(marks: Sequence[Mark], found: Iterable[Mark]) -> list[Any]:
    """Returns the receipts to hand to the next run after a review is resolved.

    Args:
        marks: the marks that runs have reported so far, oldest first.
        found: the effects of the ``resolved`` entry. One that did not happen is treated as never begun.
    """
    decisions = {each["step"]: each for each in found}
    remaining = [mark for mark in marks if mark.get("step") not in decisions or mark.get("phase") == DONE]
    return [*remaining, *(dict(each) for each in decisions.values() if each["phase"] == DONE)]


def marks_problem(marks: object, results: Mapping[str, Any]) -> str:
    """Returns the reason why an entry's marks are malformed or contradict a receipt, or "" if they are valid.

    Args:
        marks: the entry's marks, not yet validated.
        results: results of the effects that already have a receipt, by step.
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
