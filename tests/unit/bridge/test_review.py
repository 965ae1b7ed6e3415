"""An operator's resolution of effects in doubt is complete, matches the review and reaches the next run."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.errors import Unsettled
from bridge.review import decisions, open_question, resolution, resolved_receipts

PAY = {"step": "pay", "phase": "intended", "key": "t/pay"}
MAIL = {"step": "mail", "phase": "done", "result": 1}
REVIEW = {"reason": "unknown_effect", "attempt": 2, "effects": [{"step": "pay", "key": "t/pay"}, {"step": "send"}]}


def test_only_effects_with_an_unknown_outcome_are_reviewed() -> None:
    assert open_question(1, [PAY, MAIL]) is None
    asked = open_question(2, [MAIL, {**PAY, "phase": "unknown"}, {"step": "send", "phase": "unknown"}])
    assert asked is not None
    assert {name: asked[name] for name in REVIEW} == REVIEW


@pytest.mark.parametrize(
    ("done", "not_done", "steps"),
    [
        ({}, set(), ["pay", "send"]),
        ({"pay": 1}, set(), ["send"]),
        ({"pay": 1}, {"pay", "send"}, ["pay"]),
        ({"pay": 1, "send": 2, "buy": 3}, set(), ["buy"]),
    ],
)
def test_an_incomplete_resolution_is_refused(done: dict[str, Any], not_done: set[str], steps: list[str]) -> None:
    with pytest.raises(Unsettled) as refused:
        resolution(REVIEW, "ada", done, not_done)
    assert refused.value.steps == steps
    assert all(step in str(refused.value) for step in steps)


def test_a_done_effect_becomes_a_receipt_and_an_undone_one_is_dropped() -> None:
    said = resolution(REVIEW, "ada", {"pay": 17}, {"send"})["effects"]
    sent = {"step": "send", "phase": "intended"}
    assert resolved_receipts([PAY, MAIL, sent], said) == [MAIL, said[0]]
    again = {**PAY, "phase": "done", "result": 3}  # a receipt that came after all stands
    assert resolved_receipts([PAY, again], said)[0] == again


def test_a_wrong_step_is_answered_with_the_right_ones() -> None:
    with pytest.raises(Unsettled, match=r"buy: not under review .* pay, send"):
        resolution(REVIEW, "ada", {"buy": 1}, set())


CALL = {"step": "call-3", "call": "POST shop/pay"}
CREATED = {"status": 201, "headers": [["location", "/17"]], "text": "<paid/>"}


def test_a_whole_response_is_stored_where_the_last_release_does_not_look() -> None:
    said = resolution({"effects": [CALL]}, "ada", {}, set(), {"call-3": CREATED})
    assert (said["effects"], decisions(said)) == ([], [CALL | {"phase": "done", "response": CREATED}])
