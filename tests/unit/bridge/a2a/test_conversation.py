"""Journals become turns."""

import pytest

from bridge.a2a.turns.conversation import (
    TaskTurns,
    Turn,
)
from bridge.journal import Draft, Fence, Kind, chain, tip_of
from bridge.jsontext import write
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, message, status, task


def user_input(text):
    return {"message": message(text, "u", "ROLE_USER")}


def started_story():
    story = Story()
    story.drafts.append(Draft(Kind.DISPATCHED, write({"intent": {"inputs": user_input("first")}})))
    return story


def entries(story):
    return chain(tip_of("T", []), Fence(1, "s"), 0, story.drafts)


def turns(story):
    folded = TaskTurns("T")
    for entry in entries(story):
        folded.apply(entry)
    folded.end_turn()
    return [(each.params["message"]["parts"][0]["text"], each.unasked, each.reply) for each in folded.turns]


def refuse(story, message_id):
    story.drafts.append(Draft(Kind.ANSWERED, write({"messageId": message_id, "error": {}})))


def test_each_turn_has_its_own_artifacts_and_its_last_status():
    story = started_story()
    story.tell(status("WORKING", "thinking"), art("a", "dra"), art("a", "ft", append=True))
    story.tell(status("INPUT_REQUIRED", "send it?"))
    story.answer("yes")
    story.tell(art("b", "sent"), status("COMPLETED", "sent"))
    assert turns(story) == [("first", False, "draft\nsend it?"), ("yes", False, "sent")]


def test_a_turn_that_ends_in_messages_has_completed():
    story, folded = started_story(), TaskTurns("T")
    for kind, text in ((Kind.EVENT, "Hello"), (Kind.REPLY, "Ada")):
        story.drafts.append(Draft(kind, write({"event": {"message": message(text)}})))
    for entry in entries(story):
        folded.apply(entry)
    assert (folded.state, turns(story)) == ("TASK_STATE_COMPLETED", [("first", False, "Hello\nAda")])


@pytest.mark.parametrize(("events", "reply"), [([status("WORKING", "42")], "42"), ([], "")])
def test_without_a_result_the_reply_is_the_last_progress_message(events, reply):
    story = started_story()
    story.tell(*events, status("COMPLETED"))
    assert turns(story) == [("first", False, reply)]


def test_refused_messages_and_credentials_are_no_turns():
    story = started_story()
    story.tell(status("AUTH_REQUIRED"))
    story.answer("token", 1)
    refuse(story, "i1")
    story.tell(status("INPUT_REQUIRED", "which?"))
    story.answer("wrong", 2)
    story.answer("also", 3)
    refuse(story, "i3")
    refuse(story, "i2")
    story.answer("right", 4)
    story.answer("hurry", 5)
    refuse(story, "i9")
    story.tell(status("COMPLETED", "done"))
    assert turns(story) == [("first", False, "which?"), ("right", False, ""), ("hurry", True, "done")]


def test_an_erased_journal_has_no_turns():
    assert turns(Story()) == []


def test_a_run_that_begins_at_the_last_answer_keeps_the_earlier_output():
    story = Story()
    story.tell(art("a", "draft"), status("INPUT_REQUIRED", "send it?"))
    assert story.run.shown.last_answer is None
    story.answer("yes")
    story.tell(art("b", "half"))

    run = story.again()
    answer = run.shown.last_answer
    run.begin_at_turn()
    assert run.owed == answer
    run.answer_sent()
    story.drafts += [Draft(Kind.BOUND, write({"from_turn": True}))] * 2
    assert story.tell({"task": task()}, status("WORKING", "sending")) == ["working sending"]

    story.restart(fresh=False)
    story.tell(art("b", "whole", last=True), status("COMPLETED"))
    assert story.held() == {"a": "draft", "b": "whole"}
    assert story.again().shown.cut is None, "the next run chooses its own starting point"


def test_a_replayed_turn_has_the_reply_in_its_events():
    params, said = {"message": {"role": "ROLE_USER"}}, {"role": "ROLE_AGENT", "parts": [{"text": "7"}]}
    for event in (
        {"message": said},
        {"statusUpdate": {"status": {"state": "TASK_STATE_COMPLETED", "message": said}}},
    ):
        assert [TaskTurns("t").repeats(Turn(params, reply=each), [event]) for each in "78"] == [True, False]
