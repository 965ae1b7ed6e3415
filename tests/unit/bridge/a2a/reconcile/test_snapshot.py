"""A Task snapshot from a running agent yields events for its differences only."""

from __future__ import annotations

from typing import Any

import pytest

from bridge.a2a.protocol.extension import CONTINUES, Marks
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, message, status, task

Json = dict[str, Any]


def held(artifact: str, *parts: str, **head: Any) -> Json:
    return {"artifactId": artifact, "parts": [{"text": part} for part in parts], **head}


WITHDRAWAL = ["rewind a", "a =  ."]  # of the artifact of ``working``, by a re-run that asks without making it


def working() -> Story:
    story = Story()
    story.tell({"task": task()}, status("WORKING", "1", "m1"), art("a", "one ", metadata={"k": 1}))
    return story


def see(story: Story, seen: Json) -> list[str]:
    return story.note(story.run.snapshot(seen))


def test_events_between_two_connections_are_shown() -> None:
    story = working()
    seen = task(
        "WORKING",
        "3",
        "m3",
        history=[message("go", "u", "ROLE_USER"), message("1", "m1"), message("2", "m2")],
        artifacts=[held("a", "one ", "two", metadata={"k": 2}), held("b", "new")],
    )
    assert see(story, seen) == ["working 2", "a += two", "b = new", "working 3"]
    assert story.run.shown.artifacts["a"].head == {"metadata": {"k": 2}}
    assert see(story, seen) == []
    story.restart(fresh=True)
    assert see(story, seen) == []


@pytest.mark.parametrize("artifact", [held("a", "ONE", metadata={"k": 1}), held("a", "one ", name="n")])
def test_a_snapshot_that_differs_replaces(artifact: Json) -> None:
    story = working()
    text = artifact["parts"][0]["text"]
    assert see(story, task("WORKING", "1", "m1", artifacts=[artifact])) == [f"a = {text}"]


def test_a_snapshot_of_a_rerun_skips_the_shown_statuses() -> None:
    story = working()
    story.tell(status("WORKING", "2", "m2"), status("WORKING", "3", "m3"), status("WORKING", "4", "m4"))
    story.again()
    assert see(story, task("WORKING", "3", "n3", history=[message("1", "n1"), message("2", "n2")])) == []
    assert story.tell(status("WORKING", "4", "n4"), status("WORKING", "5", "n5")) == ["working 5"]
    # The sidecar restarts: the history goes back to where the run began.
    story.restart(fresh=False)
    said = [message(str(n), f"n{n}") for n in range(1, 6)]
    assert see(story, task("WORKING", "6", "n6", history=said)) == ["working 6"]


def test_an_answer_that_was_replayed_before_a_restart_is_used_up() -> None:
    story = working()
    story.tell(status("INPUT_REQUIRED", "why", "m2"))
    story.answer("because")
    story.tell(status("WORKING", "2", "m3"))
    story.again()
    assert story.tell(status("INPUT_REQUIRED", "why", "n1"), status("WORKING", "x", "n2")) == [
        "replay",
        "rewind 0",
        "working x",
    ]
    story.restart(fresh=False)
    history = [message("why", "n1"), message("because", "i1", "ROLE_USER")]
    assert see(story, task("WORKING", "x", "n2", history=history)) == []
    history.append(message("x", "n2"))
    assert see(story, task("INPUT_REQUIRED", "why", "n3", history=history)) == [
        *WITHDRAWAL,
        "input_required why",
        "suspend",
    ]


def test_an_open_question_that_is_in_the_history_too_gets_its_recorded_answer() -> None:
    story = Story()
    story.tell(task("SUBMITTED"))
    story.tell(status("INPUT_REQUIRED", "why", "m2"))
    story.answer("because")
    story.again()
    waiting = task("INPUT_REQUIRED", "why", "o1")
    waiting["history"] = [{**waiting["status"]["message"]}, message("note", "o2")]
    assert see(story, waiting)[-1] == "replay"


def test_an_agent_that_resumed_inside_an_artifact_shows_only_the_rest_of_it() -> None:
    story = working()
    story.note(story.run.receive(art("a", "two ", append=True), Marks("s")))
    story.again()
    assert story.tell(art("a", "three", append=True)) == ["a += three"]
    rest = held("a", "three", " four", metadata={CONTINUES: True, "k": 2})
    begun_here = held("b", "x", metadata={CONTINUES: True})
    assert see(story, task(artifacts=[rest, begun_here])) == ["a +=  four", "b = x"]
    assert story.held() == {"a": "one two three four", "b": "x"}
    assert story.run.shown.artifacts["a"].head == {"metadata": {"k": 2}}
    story.restart(fresh=False)
    assert see(story, task(artifacts=[rest, begun_here])) == []


def test_a_question_replayed_out_of_order_is_not_shown_after_a_restart() -> None:
    story = working()
    story.tell(status("INPUT_REQUIRED", "why", "m2"))
    story.answer("because")
    story.tell(status("WORKING", "2", "m3"))
    run = story.again()
    assert story.tell(status("INPUT_REQUIRED", "why", "n1")) == ["replay"]
    story.note(run.receive(status("WORKING", "x", "n2"), Marks("s")))
    story.restart(fresh=False)
    answer = message("because", "i1", "ROLE_USER")
    history = [message("why", "n1"), answer, message("x", "n2")]
    assert see(story, task("WORKING", "y", "n3", history=history)) == ["working y"]


@pytest.mark.parametrize("is_rerun", [False, True])
@pytest.mark.parametrize("end", ["COMPLETED", "FAILED", "INPUT_REQUIRED"])
def test_an_agent_may_revise_one_message_until_its_turn_ends(end: str, is_rerun: bool) -> None:
    story = Story()
    story.tell({"task": task()})
    if is_rerun:
        story.restart(fresh=False)

    def revised(state: str, text: str) -> list[str]:
        return see(story, task(state, text, "m", history=[message(text, "m")]))

    assert revised("WORKING", "one") == ["working one"]
    assert revised("WORKING", "one") == []
    assert revised("WORKING", "one two") == ["working one two"]
    assert revised(end, "one two")[0] == f"{end.lower()} one two"


def test_an_older_revision_does_not_undo_a_question() -> None:
    story = working()
    story.tell(status("INPUT_REQUIRED", "1?", "m1"))
    assert see(story, task("WORKING", "1", "m1")) == []
