"""A run gets each recorded answer once, also if its reconciler is rebuilt from the journal."""

import pytest

from bridge.lifecycle import answered
from tests.unit.bridge.a2a.support.reconcile_events import Story, message, status, task

YES = message("yes", "i1", "ROLE_USER")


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
    story.tell({"task": task("WORKING", history=[YES])})

    assert story.tell(asks(None))[-1] == "suspend"


def asked(text, number):
    """The status of an agent that keeps no history, at one of its questions."""
    told = {"state": "TASK_STATE_INPUT_REQUIRED", "timestamp": f"2026-01-01T00:00:0{number}Z"}
    return told | ({"message": message(text, f"q{number}")} if text else {})


def waiting(text, number, *history):
    return {**task("WORKING", history=[*history]), "status": asked(text, number)}


def restarted_after_replay(text, answers, replays=1):
    story = rerun_after(*[text] * answers)
    for number in range(1, replays + 1):
        assert story.tell({"statusUpdate": {"status": asked(text, number)}}) == ["replay"]
        story.send_replay()
    story.restart(fresh=False)
    return story


@pytest.mark.parametrize("text", ["Pay?", None])
@pytest.mark.parametrize("replays", [1, 2, 3])
def test_a_replay_that_never_arrived_is_owed(text, replays):
    story = restarted_after_replay(text, answers=3, replays=replays)

    assert story.tell({"task": waiting(text, replays)}) == []
    assert story.run.owes(waiting(text, replays))["id"] == f"i{replays}"
    assert story.run.unused_answers == 3 - replays


def test_an_agent_that_has_the_answer_and_still_shows_the_question_is_sent_nothing():
    story = restarted_after_replay("Pay?", answers=2)
    stored = waiting("Pay?", 1, YES)

    assert story.tell({"task": stored}) == []
    assert story.run.owes(stored) is None


@pytest.mark.parametrize(
    "stored", [waiting("Pay?", 2, YES), waiting(None, 2, YES), waiting(None, 1, YES, message("paid", "p"))]
)
def test_the_next_question_gets_the_next_answer(stored):
    story = restarted_after_replay("Pay?" if "message" in stored["status"] else None, answers=2)

    *_, replay = story.run.snapshot(stored)

    assert replay.message["id"] == "i2"


@pytest.mark.parametrize("text", ["Pay?", None])
def test_the_client_is_asked_if_no_history_proves_that_the_replay_arrived(text):
    story = restarted_after_replay(text, answers=2)

    assert story.tell({"task": waiting(text, 2)})[-1] == "suspend"


@pytest.mark.parametrize("history", [[], [YES], [message("Pay?", "q1"), YES]])
def test_the_client_is_asked_if_a_later_question_reuses_the_id(history):
    story = restarted_after_replay("Pay?", answers=2)
    stored = waiting("Pay?", 2, *history)
    stored["status"]["message"]["messageId"] = "q1"

    assert story.tell({"task": stored})[-1] == "suspend"


def streams(text, number):
    return {"statusUpdate": {"status": asked(text, number)}}


def test_a_later_run_gets_the_new_answer_in_place_of_one_that_was_given_up():
    story = restarted_after_replay("Pay?", answers=2)
    assert story.tell({"task": waiting("Pay?", 2)})[-1] == "suspend"
    story.answer("no", 3)
    story.again()

    for number, answer in enumerate(["i1", "i3"], 5):
        assert story.tell(streams("Pay?", number)) == ["replay"]
        assert story.run.owed["id"] == answer
        story.send_replay()
    assert story.tell(streams("Pay?", 7))[-1] == "suspend"


def with_refused_answer():
    story = Story()
    story.tell(streams("Pay?", 1))
    story.answer("yes")
    story.drafts.append(answered.draft(answered.InputRefused("i1", 1, {"code": -32004})))
    story.restart(fresh=True)
    return story


def test_the_task_shows_whether_the_run_has_gone_on_with_a_refused_answer():
    story = with_refused_answer()
    run = story.run

    assert not run.is_past_question(waiting("Pay?", 1))
    assert all(map(run.is_past_question, [waiting("Pay?", 2), waiting("Delete?", 1), task("COMPLETED")]))
    assert not story.again().is_past_question(waiting("Pay?", 2))


def test_a_rerun_asks_the_client_where_an_earlier_run_went_on_with_a_refused_answer():
    story = with_refused_answer()
    story.tell(status("WORKING", "paid"), streams("Pay?", 3))
    story.answer("no", 2)
    story.again()

    assert story.tell(streams("Pay?", 2))[-2:] == ["input_required Pay?", "suspend"]
