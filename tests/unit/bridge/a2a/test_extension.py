"""Extension keys are stripped, validated, shown only on request and never accepted from clients."""

from __future__ import annotations

import copy
from typing import Any

import pytest

from bridge.a2a.protocol import extension
from bridge.a2a.protocol.extension import CHECKPOINT, EFFECT, NO_MARKS, RUN, SPEND, Marks, take

Json = dict[str, Any]


def artifact(metadata: Json | None = None, **members: Any) -> Json:
    update: Json = {
        "taskId": "t",
        "contextId": "c",
        "artifact": {"artifactId": "a", "parts": [{"text": "x"}]},
        "append": True,
    }
    update |= members
    return {"artifactUpdate": update if metadata is None else update | {"metadata": metadata}}


def status(metadata: Json | None = None, message: Json | None = None) -> Json:
    update: Json = {"taskId": "t", "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}
    if message is not None:
        update["status"]["message"] = message
    return {"statusUpdate": update if metadata is None else update | {"metadata": metadata}}


def test_marks_are_read_and_taken_off() -> None:
    event = artifact(
        {
            CHECKPOINT: {"page": 3},
            EFFECT: {"step": "pay", "phase": "done", "key": "k", "result": {"id": 1}, "more": 1},
            SPEND: {"usd": 0.5, "tokens": 10, "colour": "red"},
            "mine": 1,
        }
    )
    marks, event = take(event)
    assert marks == Marks(
        checkpoint={"page": 3},
        effects=({"step": "pay", "phase": "done", "key": "k", "result": {"id": 1}},),
        spend={"usd": 0.5, "tokens": 10},
    )
    assert event == artifact({"mine": 1})


GOOD = {"step": "s", "phase": "intended"}


@pytest.mark.parametrize(
    ("value", "effects", "problems"),
    [
        (GOOD, 1, 0),
        ([GOOD, GOOD], 2, 0),
        ([], 0, 0),
        ([GOOD, {"step": "s"}, "x"], 1, 2),
        ("pay", 0, 1),
        ({"step": "", "phase": "done"}, 0, 1),
        ({"step": 1, "phase": "done"}, 0, 1),
        ({"step": "s", "phase": "over"}, 0, 1),
        ({"step": "s", "phase": ["done"]}, 0, 1),
        ({"step": "s", "phase": "done", "key": 5}, 0, 1),
        ({"step": "s", "phase": "unknown", "key": None}, 1, 0),
    ],
)
def test_bad_effects_are_left_out_and_noted(value: Any, effects: int, problems: int) -> None:
    marks, event = take(status({EFFECT: value, CHECKPOINT: 1}))
    assert (len(marks.effects), len(marks.problems)) == (effects, problems)
    assert marks.checkpoint == 1
    assert event == status()


def stored_task() -> Json:
    return {
        "id": "t",
        "status": {
            "state": "TASK_STATE_WORKING",
            "message": {"messageId": "s", "metadata": {EFFECT: GOOD, "mine": 1}},
        },
        "history": [{"messageId": "m", "metadata": {RUN: {"attempt": 1}}}, {"messageId": "n"}],
        "artifacts": [{"artifactId": "a", "parts": [], "metadata": {CHECKPOINT: 1}}],
        "metadata": {CHECKPOINT: 1},
    }


def test_a_task_object_yields_no_marks_and_loses_every_key() -> None:
    marks, event = take({"task": stored_task()})
    assert marks is NO_MARKS
    assert event["task"] == {
        "id": "t",
        "status": {"state": "TASK_STATE_WORKING", "message": {"messageId": "s", "metadata": {"mine": 1}}},
        "history": [{"messageId": "m"}, {"messageId": "n"}],
        "artifacts": [{"artifactId": "a", "parts": []}],
    }


def test_a_client_cannot_forge_a_resume() -> None:
    params = {
        "message": {"messageId": "m", "metadata": {RUN: {"attempt": 9}, "mine": 1}},
        "metadata": {RUN: {}, CHECKPOINT: 1},
        "configuration": {},
    }
    before = copy.deepcopy(params)
    assert extension.clean(params) == {
        "message": {"messageId": "m", "metadata": {"mine": 1}},
        "metadata": {},
        "configuration": {},
    }
    assert params == before
