"""Reviews: an operator settles effects with an unknown outcome, and the next run receives the result.

An effect that was begun and has no receipt is *unknown*: repeating it may pay twice, and skipping it may not pay
at all. The handoff waits in ``review`` until an operator states whether each such effect happened. A resolution
must cover exactly the effects under review, and records the attempt that it refers to.

One review has every question that is known when the task stops. Some are about no effect, and ask only whether the
task may go on. Such a *condition* is a review's whole body if it is alone, and one of its marks otherwise.

Agents report an effect as a *mark*: ``{step, phase, key?, result?}``.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping, Sequence
from collections.abc import Set as AbstractSet
from typing import Any, Final

from bridge.advice import described, is_condition, takes_response
from bridge.errors import Unsettled

Mark = Mapping[str, Any]

INTENDED: Final = "intended"
DONE: Final = "done"
UNKNOWN: Final = "unknown"
NOT_DONE: Final = "not_done"
"""A phase that only an operator records; an agent that knows an effect did not happen simply continues."""
PLACES_MAX: Final = 20
"""How many ``places`` a review names. A list of this length may be cut."""
_HEADER_NAME: Final = re.compile(r"[\w!#$%&'*+.^`|~-]+", re.ASCII)
_FRAMING: Final = ("content-length", "content-encoding", "transfer-encoding", "connection")


def open_question(attempt: int, marks: Iterable[Mark]) -> dict[str, Any] | None:
    """Returns the body of a ``review`` entry for the marks with an unknown outcome, or None if there are none."""
    unknown = (mark for mark in marks if mark.get("phase") == UNKNOWN)
    unsure = [{name: mark[name] for name in ("step", "key") if name in mark} for mark in unknown]
    if not unsure:
        return None
    return described({"reason": "unknown_effect", "attempt": attempt, "effects": unsure})


def together(reviews: Iterable[Mark | None], earlier: Mark | None = None) -> dict[str, Any] | None:
    """Returns one review with the questions of several, or None if there are none.

    Args:
        reviews: the bodies. The first gives the reason, and wins if two ask about the same step.
        earlier: the review that was answered before the stopped run. The repeats it allowed are not asked about
            again, but listed as ``allowed``.
    """
    found, marks = [*filter(None, reviews)], dict[str, Mark]()
    if not found:
        return None
    for mark in (mark for review in found for mark in questions(review)):
        marks.setdefault(mark["step"], mark)
    before = {mark["step"]: mark for mark in questions(earlier)} if earlier else {}
    allowed = [mark for step, mark in marks.items() if _is_covered(mark, before.get(step, {}))]
    if len(allowed) == len(marks):
        allowed = []
    asked = [mark for mark in marks.values() if mark not in allowed]
    reminder = {"allowed": allowed} if allowed else {}
    if asked == questions(found[0]):
        return {**found[0], **reminder}
    fork = {"fork": True} if "fork" in found[0] else {}
    return described({"reason": found[0]["reason"], "effects": asked, **fork, **reminder})


def questions(review: Mark) -> list[Mark]:
    """Returns a mark for each thing that a review's resolution settles."""
    if marks := review.get("effects"):
        return [*marks, *review.get("allowed", ())]
    step = "-".join(filter(None, (review.get("reason"), review.get("cause"))))
    return [{"step": step, **review}, *review.get("allowed", ())]


def _is_covered(mark: Mark, earlier: Mark) -> bool:
    is_alike = "places" in earlier and ("unobserved" in earlier or "unobserved" not in mark)
    return is_alike and len(mark["places"]) < PLACES_MAX and {*mark["places"]} <= {*earlier["places"]}


def resolution(
    review: Mark, by: str, done: Mapping[str, Any], not_done: AbstractSet[str], responses: Mapping[str, Any] = {}
) -> dict[str, Any]:
    """Returns the body of the ``resolved`` entry for an operator's decision.

    Args:
        review: body of the ``review`` entry.
        by: the operator's name.
        done: results of the effects that happened, by step.
        not_done: steps whose effects did not happen.
        responses: like ``done``, as ``{status, headers, text}``, for HTTP answers that are not JSON with 200.
            They are stored apart from ``effects``, so that release 0.5.0 asks again and gives no wrong answer.

    Raises:
        Unsettled: an effect is left open, is given both outcomes or a bad response, or is not under review.
    """
    done = {**done, **dict.fromkeys(responses)}
    reviewed = {str(each["step"]): each for each in review.get("effects") or ()}
    conditions = {step for step, mark in reviewed.items() if is_condition(review, mark)}
    if refused := sorted(conditions & done.keys()):
        raise Unsettled(refused, "about no effect, and so cannot be done")
    if conditions == reviewed.keys():  # without effects, the order to resolve accepts every condition
        not_done = not_done | conditions
    if both := sorted(not_done & done.keys()):
        raise Unsettled(both, "marked as both done and not done")
    if unknown := sorted((not_done | done.keys()) - reviewed.keys()):
        raise Unsettled(unknown, f"not under review (the review is about {', '.join(reviewed) or 'no effect'})")
    if left := sorted(reviewed.keys() - not_done - done.keys()):
        raise Unsettled(left, "still needs a decision")
    for step, response in responses.items():
        if problem := response_problem(response) if takes_response(reviewed[step]) else "not an HTTP call":
            raise Unsettled([step], problem)
    effects = [
        {**each, "phase": NOT_DONE} if step in not_done else {**each, "phase": DONE, "result": done[step]}
        for step, each in reviewed.items()
        if step not in responses
    ]
    given = [{**reviewed[step], "phase": DONE, "response": each} for step, each in responses.items()]
    effects += [{**mark, "phase": NOT_DONE} for mark in review.get("allowed", ())]
    body = {"by": by, "attempt": review.get("attempt", 0), "effects": effects}
    return body | ({"responses": given} if given else {})


def decisions(resolved: Mark) -> list[Any]:
    """Returns the marks that the body of a ``resolved`` entry decides."""
    return [*(resolved.get("effects") or ()), *resolved.get("responses", ())]


def response_problem(response: object) -> str:
    """Returns why an operator's ``{status, headers, text}`` cannot be an HTTP response, or ""."""
    match response:
        case {"status": int(status), "headers": list(headers), "text": str(text)}:
            if not 200 <= status <= 599:
                return "the status must be between 200 and 599"
            if text and status in (204, 304):
                return f"status {status} allows no result"
            return next(filter(None, map(_header_problem, headers)), "")
        case _:
            return "a response needs status, headers and text"


def _header_problem(header: object) -> str:
    match header:
        case [str(name), str(value)] if _HEADER_NAME.fullmatch(name) and value.isascii() and value.isprintable():
            return f"the sidecar sets the header {name}" if name.lower() in _FRAMING else ""
        case _:
            return "a header must be NAME: VALUE, in ASCII and on one line"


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
