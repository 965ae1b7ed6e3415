"""Events that a subscription's initial Task already contains are not applied again."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.a2a.turns.overlap import WINDOW, OverlapFilter
from tests.unit.bridge.a2a.support.reconcile_events import art, message, status, task

Json = dict[str, Any]
ONE = {"artifactId": "a", "parts": [{"text": "one "}]}
TWO = {"artifactId": "a", "parts": [{"text": "one "}, {"text": "two "}]}


def held(artifact: Json, *history: Json, state: str = "WORKING", text: str = "") -> Json:
    return task(state, text, "s9", artifacts=[artifact], history=list(history))


def safe(before: Json, first: Json, *events: Json) -> int:
    """How many of the events after the first Task are taken."""
    return OverlapFilter(before).safe([{"task": first}, *events]) - 1


@pytest.mark.parametrize(
    ("event", "taken"),
    [
        (art("a", "two ", append=True), 0),  # fell between the tap and the lookup
        (art("a", "one ", append=True), 0),  # was on its way when the Task before was looked up
        (art("a", "three ", append=True), 1),
        (art("b", "two ", append=True), 1),
        (art("a", "one "), 0),
        (art("a", "another"), 1),
        (art("b", "new"), 1),
        (status("WORKING", "said", "s1"), 0),
        (status("WORKING", "now", "s9"), 0),
        (status("WORKING", "said", "s2"), 1),
        (status("WORKING"), 1),
        ({"message": message("odd")}, 1),
    ],
)
def test_events_that_the_first_task_may_contain_are_dropped(event: Json, taken: int) -> None:
    first = held(TWO, message("said", "s1"), text="now")
    assert safe(held(ONE), first, event) == taken


def test_a_status_that_only_says_working_keeps_the_subscription_and_proves_nothing() -> None:
    working, repeat = status("WORKING"), art("a", "two ", append=True)
    assert safe(held(ONE), held(TWO), working, repeat) == 1
    working["statusUpdate"]["metadata"] = {"checkpoint": 1}
    assert safe(held(ONE), held(TWO), working) == 0


@pytest.mark.parametrize("length", [WINDOW // 2, 3 * WINDOW])
def test_a_repeat_is_found_although_only_excerpts_of_a_large_artifact_are_kept(length: int) -> None:
    texts = [f"<{number}>".center(length, str(number)) for number in range(8)]
    before, first = (held({"artifactId": "a", "parts": [{"text": each} for each in texts[:n]]}) for n in (6, 7))
    assert [safe(before, first, art("a", text, append=True)) for text in texts[4:]] == [1, 0, 0, 1]
    assert [safe(before, first, art("a", text)) for text in texts[:2]] == [0, 1]
