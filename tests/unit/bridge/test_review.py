"""An operator's resolution of effects in doubt is complete, matches the review and reaches the next run."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.advice import described
from bridge.errors import Unsettled
from bridge.review import decisions, open_question, questions, resolution, resolved_receipts, together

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


def condition(cause, *places):
    return described({"reason": "unrecorded", "cause": cause, "use": "used it", "places": [*places]})


PAYMENT = {
    "reason": "unknown_effect",
    "effects": [{"step": "call-4", "call": "POST shop", "reason": "unknown_effect"}],
}


def test_a_condition_beside_an_effect_needs_a_yes_of_its_own():
    review = together([PAYMENT, None, condition("cut", "db"), PAYMENT])
    assert [mark["step"] for mark in review["effects"]] == ["call-4", "unrecorded-cut"]
    for done in ({"call-4": 1}, {"call-4": 1, "unrecorded-cut": None}):
        with pytest.raises(Unsettled, match="unrecorded-cut"):
            resolution(review, "ada", done, set())
    assert len(resolution(review, "ada", {"call-4": 1}, {"unrecorded-cut"})["effects"]) == 2


def test_conditions_alone_are_accepted_by_the_order_to_go_on():
    assert together([condition("cut", "db")]) == condition("cut", "db")
    review = together([condition("cut", "db"), condition("memory", "db")])
    assert [mark["phase"] for mark in resolution(review, "ada", {}, set())["effects"]] == ["not_done"] * 2


@pytest.mark.parametrize(("places", "asked"), [(["db"], 1), (["db", "queue"], 2)])
def test_an_allowed_repeat_is_asked_about_again_only_for_a_further_place(places, asked):
    review = together([PAYMENT, condition("cut", *places)], earlier=condition("cut", "db"))
    assert (len(review["effects"]), len(questions(review))) == (asked, 2)
