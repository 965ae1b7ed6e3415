"""The reconciliation rules for statuses and questions."""

from __future__ import annotations

from typing import Any

from bridge.a2a.reconciliation.outcomes import Replay
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from tests.unit.bridge.a2a.support.reconcile_events import Story, status, task

Json = dict[str, Any]


def test_a_status_without_text_does_not_diverge() -> None:
    """A Task omits such a status: a first run read from a Task lacks it, while a rerun emits it."""
    read, streamed = ["1", "2"], ["", "1", "", "2", ""]
    for first, again in ((read, streamed[:4]), (streamed, read)):
        story = Story()
        story.tell(*(status("WORKING", text) for text in first))
        story.again()
        assert story.tell(*(status("WORKING", text) for text in again)) == []
        assert len(story.tell(status("WORKING", "3"))) == 1 + (first is streamed)
    story = Story()
    story.tell(status("WORKING", "1"))
    story.again()
    assert len(story.tell(status("WORKING", "1"), status("WORKING"))) == 1, "the last word is news"


def test_messages_from_before_a_task_was_first_seen_are_shown() -> None:
    story = Story()
    said = {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "1"}]}
    story.note(story.run.snapshot(task("WORKING", "2", history=[said])))
    story.again()
    assert story.tell(status("WORKING", "1"), status("WORKING", "2")) == []


def test_an_answer_is_replayed_to_the_identical_question_and_once() -> None:
    story = Story()
    story.tell(status("INPUT_REQUIRED", "why"))
    story.answer("because")
    story.tell(status("WORKING", "thanks"))
    run = story.again()
    events = status("INPUT_REQUIRED", "why"), status("INPUT_REQUIRED", "how"), status("COMPLETED", "why")
    assert [*map(run.has_answer_to, events)] == [True, False, False]
    (replay,) = run.receive(status("INPUT_REQUIRED", "why", "other"))
    assert not run.has_answer_to(events[0])
    assert isinstance(replay, Replay)
    assert replay.message["message"]["parts"] == [{"text": "because"}]
    assert story.tell(status("WORKING", "thanks")) == []
    assert story.tell(status("INPUT_REQUIRED", "why")) == ["input_required why", "suspend"]


def test_an_open_question_is_not_asked_twice() -> None:
    story = Story()
    story.tell(status("INPUT_REQUIRED", "why"))
    story.again()
    assert story.tell(status("INPUT_REQUIRED", "why")) == ["suspend"]
    story.answer("because")
    assert story.tell(status("WORKING", "thanks")) == ["working thanks"]


def test_a_run_recalls_until_it_has_asked_everything_that_was_answered() -> None:
    """A message that comes meanwhile would be taken for one of those answers."""
    story = Story()
    first = RunReconciler(story.shown(), fresh=True)
    assert not first.recalls
    for question in ("one?", "two?"):
        story.tell(status("INPUT_REQUIRED", question))
        story.answer("yes")
    again = story.again()
    for question, recalls in (("one?", True), ("two?", False)):
        assert again.recalls
        assert isinstance(again.receive(status("INPUT_REQUIRED", question))[-1], Replay)
        assert again.recalls is recalls
