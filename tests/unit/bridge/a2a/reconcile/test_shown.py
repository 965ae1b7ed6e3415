"""The record of what clients have seen is the same in memory and when rebuilt from the journal."""

from __future__ import annotations

from bridge.a2a.reconciliation.outcomes import Replay
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from tests.unit.bridge.a2a.support.reconcile_events import Story, status


def test_an_unsolicited_message_is_pending_until_a_step_or_question_covers_it() -> None:
    story = Story()

    def unasked() -> list[str]:
        return [each["id"] for each in story.shown().unasked]

    story.answer("before the question", 0)
    assert unasked() == ["i0"]
    story.tell(status("INPUT_REQUIRED", "why"))
    story.answer("because", 1)
    story.tell(status("AUTH_REQUIRED", "log in"))
    story.answer("a code that counts once", 2)
    assert unasked() == []
    story.tell(status("WORKING"))
    story.answer("refused", 3)
    story.answer("taken", 4)
    shown = story.shown()
    shown.apply(Kind.ANSWERED, {"messageId": "i3", "error": {"code": -32602}})
    shown.apply(Kind.ANSWERED, {"messageId": "i4"})
    assert [each["id"] for each in shown.unasked] == ["i4"]
    shown.step(1, [], {"same": True})
    assert shown.unasked == []


def test_an_answer_that_was_refused_is_none() -> None:
    story = Story()
    story.tell(status("INPUT_REQUIRED", "which colour?"))
    story.answer("a file that it cannot read", 1)
    story.drafts.append(Draft(Kind.ANSWERED, write({"messageId": "i1", "error": {"code": -32005}})))
    story.answer("blue", 2)
    *_, replay = story.again().receive(status("INPUT_REQUIRED", "which colour?"))
    assert isinstance(replay, Replay)
    assert replay.message["id"] == "i2"
    assert story.shown().unasked == []
