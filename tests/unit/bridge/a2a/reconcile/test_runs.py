"""Reconciliation of the start, steps and end of a run."""

from __future__ import annotations

from typing import Any

from bridge.a2a.protocol.extension import NO_MARKS, Marks
from bridge.a2a.reconciliation.outcomes import Finish, Show, Step
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.journal import Kind
from tests.unit.bridge.a2a.support.reconcile_events import Story, art, status, task

Json = dict[str, Any]


def test_a_first_run_passes_untouched() -> None:
    story = Story()
    events = [
        {"task": task()},
        status("WORKING"),
        art("a", "x"),
        art("a", "y", append=True),
        art("a", "z"),
        status("COMPLETED"),
    ]
    outcomes = [story.run.receive(event) for event in events]
    assert [each.event for out in outcomes for each in out if isinstance(each, Show | Finish)] == events
    assert outcomes[4] == [Show(events[4], None, 1)]


def test_a_task_that_ends_in_review_before_any_event_has_one_entry() -> None:
    [finish] = Story().run.sidecar_status("TASK_STATE_CANCELED", in_review=True)
    assert (finish.kind, finish.event["task"]["status"]) == (Kind.CANCELED, {"state": "TASK_STATE_CANCELED"})


def step_of(run: RunReconciler, event: Json, state: Any = "s", **marks: Any) -> Step:
    steps = [each for each in run.receive(event, Marks(state, **marks)) if isinstance(each, Step)]
    assert len(steps) == 1
    return steps[0]


def test_a_run_that_repeats_its_open_question_waits_there() -> None:
    """Its step is durable and that it waits is not: the run is begun again, and clients look at the question."""
    story = Story()
    story.tell(status("INPUT_REQUIRED", "why"))
    story.answer("because")
    story.note(story.run.receive(status("INPUT_REQUIRED", "why", "m2"), Marks("asked twice")))
    assert story.again().owed is None
    assert story.tell(status("INPUT_REQUIRED", "why", "m3")) == ["suspend"]
    story.answer("once more", 2)
    story.again()
    assert story.tell(status("INPUT_REQUIRED", "how")) == ["input_required how", "suspend"]


def test_a_replayed_answer_whose_request_was_lost_is_still_pending() -> None:
    """But never to a run that was heard of since, or whose Task shows that it has its answer."""
    story = Story()
    story.tell(status("INPUT_REQUIRED", "why"))
    story.answer("because")
    story.tell(status("WORKING", "thanks"))
    asking = {"status": status("INPUT_REQUIRED", "why")["statusUpdate"]["status"], "history": []}
    run = story.again()
    assert story.note(run.receive(status("INPUT_REQUIRED", "why"))) == ["replay"]
    run.answer_sent()
    answer = run.owes(asking)
    assert answer is not None
    assert answer["id"] == "i1"
    assert run.owes({**asking, "history": [answer["message"]]}) is None
    assert run.owes({**asking, "status": status("INPUT_REQUIRED", "how")["statusUpdate"]["status"]}) is None
    for news in (
        (status("WORKING", "thanks"), NO_MARKS),
        (art("a", "x"), NO_MARKS),
        (status("INPUT_REQUIRED", "why"), Marks("went on", bare=True)),
    ):
        run = story.again()
        assert story.note(run.receive(status("INPUT_REQUIRED", "why"))) == ["replay"]
        run.answer_sent()
        run.receive(*news)
        assert run.owes(asking) is None


def test_a_lost_answer_belongs_to_the_runs_open_question() -> None:
    """The same question was asked twice: the run that asks it for the first time gets the first answer."""
    story = Story()
    for number in (1, 2):
        story.tell(status("INPUT_REQUIRED", "why"))
        story.answer(f"because {number}", number)
    run = story.again()
    asking = {"status": status("INPUT_REQUIRED", "why")["statusUpdate"]["status"], "history": []}
    told: list[Json] = []
    for number in (1, 2):
        assert story.note(run.receive(status("INPUT_REQUIRED", "why", f"m{number}"))) == ["replay"]
        run.answer_sent()
        answer = run.owes({**asking, "history": told})
        assert answer is not None
        assert answer["id"] == f"i{number}"
        told.append(answer["message"])
    assert run.owes({**asking, "history": told}) is None


def test_receipts_are_journalled_at_once_and_move_no_cut() -> None:
    story = Story()
    intended, done = {"step": "1", "phase": "intended"}, {"step": "2", "phase": "done"}
    assert story.note(story.run.receive(status("WORKING"), Marks(effects=(intended,)))) == [
        "task", "working", "receipts",
    ]  # fmt: skip
    assert story.run.shown.cut is None
    step = step_of(story.run, art("a", append=True), effects=(done,), bare=True)
    assert step.receipts == (done,)
    assert step_of(story.run, art("a", append=True), bare=True).receipts == ()
    assert story.run.shown.receipts == [intended, done]
    assert "a" not in story.run.shown.artifacts
    ended = story.run.receive(status("COMPLETED"), Marks(effects=(done,)))
    assert story.note(ended) == ["completed"]


def test_an_answer_that_was_to_be_replayed_when_its_owner_fell_is_still_owed() -> None:
    story = Story()
    story.tell({"task": task()})
    story.tell(status("INPUT_REQUIRED", "why"))
    story.answer("because")
    assert story.tell(status("WORKING", "thanks")) == ["working thanks"]
    again = story.again()
    asking = {"status": status("INPUT_REQUIRED", "why")["statusUpdate"]["status"], "history": []}
    assert again.owes(asking) is None, "nobody has heard of its question yet"
    assert story.note(again.receive(status("INPUT_REQUIRED", "why"), Marks("s"))) == ["step", "replay"]
    reattached = story.restart(fresh=False)
    answer = reattached.owes(asking)
    assert answer is not None
    assert answer["id"] == "i1"
    assert reattached.owes({**asking, "history": [answer["message"]]}) is None
    assert reattached.owes({**asking, "status": {"state": "TASK_STATE_WORKING"}}) is None
