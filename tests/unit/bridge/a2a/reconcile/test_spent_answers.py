"""A run gets each recorded answer once, also if its reconciler is rebuilt from the journal."""

import pytest

from tests.unit.bridge.a2a.support.reconcile_events import Story, message, status, task


def asks(text):
    return status("INPUT_REQUIRED", text)


def rerun_after(*questions):
    story = Story()
    for number, text in enumerate(questions, 1):
        story.tell(asks(text))
        story.answer("yes", number)
    story.again()
    return story


@pytest.mark.parametrize("text", ["Pay?", None])
def test_an_old_approval_does_not_answer_a_later_question(text):
    story = rerun_after(text)
    assert story.tell(asks(text)) == ["replay"]
    assert story.tell(status("WORKING", "paid"), asks("More?"))[-1] == "suspend"
    story.answer("yes", 2)

    assert not story.restart(fresh=False).recalls
    assert story.tell(asks(text))[-1] == "suspend"

    story.again()
    assert story.tell(asks(text)) == ["replay"]


def test_an_answer_that_the_run_has_not_had_outlasts_its_wait():
    story = rerun_after("Pay?", "Ship?")
    assert story.tell(asks("Pay?"), asks("Wrap?"))[-1] == "suspend"
    story.answer("yes", 3)

    assert story.restart(fresh=False).unused_answers == 1
    assert story.tell(asks("Ship?")) == ["replay"]


def test_new_output_shows_that_the_run_has_had_the_answers_before_it():
    story = rerun_after("Pay?")
    assert story.tell(asks("Pay?"), status("WORKING", "paid")) == ["replay", "working paid"]

    story.restart(fresh=False)

    assert story.tell(asks("Pay?"))[-1] == "suspend"


def test_the_agents_history_shows_that_it_has_had_the_answer_to_a_question_without_text():
    story = rerun_after(None)
    assert story.tell(asks(None)) == ["replay"]

    story.restart(fresh=False)
    story.tell({"task": task("WORKING", history=[message("yes", "i1", "ROLE_USER")])})

    assert story.tell(asks(None))[-1] == "suspend"
