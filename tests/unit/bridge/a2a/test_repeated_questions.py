"""A question without a message is new if the agent's Task gives it another time."""

from tests.unit.bridge.a2a.support.reconcile_events import Story, message, task


def asking(at, *answers):
    made = task("INPUT_REQUIRED", history=[message("", f"i{each}", "ROLE_USER") for each in (0, *answers)])
    made["status"]["timestamp"] = f"2026-01-01T00:00:0{at}Z"
    return {"task": made}


def test_only_its_time_tells_the_next_question_from_the_answered_one():
    story = Story()
    story.tell(asking(1))
    story.answer("again")
    assert story.tell(asking(1, 1)) == []
    assert story.tell(asking(2, 1))
    assert story.tell(asking(2, 1)) == []
    story.answer("enough", 2)

    run = story.again()
    story.tell(asking(3))
    story.send_replay()
    assert (story.tell(asking(3, 1)), run.unused_answers) == ([], 1)
    story.tell(asking(4, 1))
    assert (run.unused_answers, len(story.shown().questions)) == (0, 2)
