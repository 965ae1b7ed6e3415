"""The event that ends a turn comes last, and what only the stored Task has is added to it."""

import pytest

from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.reconciliation.stored_task import patch_for
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.turns.turn_end import INTERIM, TurnEnd
from bridge.journal import Kind

WORKING, DONE, ASKS = "TASK_STATE_WORKING", "TASK_STATE_COMPLETED", "TASK_STATE_INPUT_REQUIRED"


def said(text, role="ROLE_AGENT", id_=None):
    return {"messageId": id_ or text, "role": role, "parts": [{"text": text}]}


def state(name, text=None):
    return {"state": name, **({"message": said(text)} if text else {})}


def status(name, text=None, **more):
    return {"statusUpdate": {"status": state(name, text), **more}}


def task(name, text=None, **more):
    return {"task": {"id": "t", "status": state(name, text), **more}}


def artifact(*texts, id_="a"):
    return {"artifactId": id_, "parts": [{"text": text} for text in texts]}


def chunk(text, **more):
    return {"artifactUpdate": {"artifact": artifact(text), **more}}


def message(text):
    return {"message": said(text)}


@pytest.mark.parametrize(
    ("events", "ordered"),
    [
        ([status(DONE), chunk("a")], [chunk("a"), status(DONE)]),
        ([status(DONE, "a"), status(DONE, "a"), status("TASK_STATE_FAILED")], [status(DONE, "a")]),
        ([status(DONE, "a"), message("b")], [status(WORKING, "a"), status(DONE, "b")]),
        ([status(DONE), message("b")], [status(DONE, "b")]),
        ([status(DONE), status(WORKING, "b")], [status(WORKING, "b"), status(DONE)]),
        ([status(DONE, metadata={"n": 1}), task(WORKING, artifacts=[])],
         [task(DONE, artifacts=[], metadata={"n": 1})]),
        ([status(ASKS), task(ASKS, "which?")], [task(ASKS, "which?")]),
        ([status(ASKS), chunk("a")], [status(ASKS), chunk("a")]),
        ([message("a"), message("b")], [{**message("a"), INTERIM: True}, message("b")]),
        ([status(DONE, taskId="other", contextId="c"), chunk("a")],
         [status(DONE, taskId="other", contextId="c"), chunk("a")]),
        ([status(DONE, taskId="made-up"), chunk("a")], [chunk("a"), status(DONE, taskId="made-up")]),
    ],
)  # fmt: skip
def test_late_events_go_ahead_of_the_ending(events, ordered):
    turn = TurnEnd(has_task=True, agent_task="t")
    ready = turn.feed(events)
    assert ready + ([turn.release(closed=True)] if turn.holds else []) == ordered


def test_stored_artifacts_and_a_closed_stream_complete_a_task():
    run = RunReconciler(ShownOutput(), fresh=True)
    run.receive(task(WORKING))
    (shown,) = run.stored_artifacts({"artifacts": [artifact("x")]})
    assert (shown.event["artifactUpdate"]["artifact"], shown.event["artifactUpdate"]["lastChunk"]) == (
        artifact("x"),
        True,
    )
    assert run.close_turn()[-1].kind is Kind.COMPLETED


ONE, TWO = said("one", "ROLE_USER"), said("two", "ROLE_USER")


@pytest.mark.parametrize(
    ("shown", "stored", "history"),
    [
        ([ONE, said("a")], [ONE], "one a"),
        ([ONE, said("a")], [ONE, said("a", id_="again")], "one a"),
        ([ONE, said("a"), said("ab")], [ONE, said("ab", id_="whole")], "one ab"),
        ([ONE, said("a"), said("b")], [ONE, said("b")], "one a b"),
        ([ONE, said("token")], [ONE, said("whole")], "one whole"),
        ([ONE, said("a"), TWO], [said("x"), TWO, said("a"), said("b")], "one a x two b"),
    ],
)
def test_the_stored_history_replaces_the_shown_one_only_if_it_covers_all_turns(shown, stored, history):
    fold = TaskFold.from_task(task(DONE, history=shown)["task"])
    fold.patch(patch_for(fold.task(), {"history": stored}))
    assert " ".join(each["parts"][0]["text"] for each in fold.task()["history"]) == history


@pytest.mark.parametrize(
    ("stored", "history"),
    [
        ([ONE, said("c", id_="again")], "one a b c"),
        ([ONE, said("c", id_="again"), said("new")], "one a b c new"),
        ([ONE, said("whole")], "one a b whole"),
        ([ONE, said("a"), said("b"), said("whole")], "one a b whole"),
        ([said("new")], "one a b c new"),
    ],
)
def test_the_stored_history_of_a_resumed_run_keeps_the_messages_before_its_checkpoint(stored, history):
    shown = ShownOutput()
    fold = TaskFold.from_task(task(WORKING, history=[ONE])["task"])
    for event in (status(WORKING, "a"), status(WORKING), status(WORKING, "b"), None, status(WORKING, "c")):
        if event is None:
            shown.step(1, [], {"same": True})
        else:
            shown.show(event)
            fold.apply(event)
    assert not shown.inherited
    shown.begin_run()
    fold.apply(status(DONE))
    fold.patch(patch_for(fold.task(), {"history": stored}, shown.inherited))
    assert " ".join(each["parts"][0]["text"] for each in fold.task()["history"]) == history


@pytest.mark.parametrize(
    ("state", "history"),
    [("CANCELED", "one a b c"), ("FAILED", "one a b c"), ("REJECTED", "one a b c"), ("COMPLETED", "one a")],
)
def test_a_rerun_that_is_cut_short_keeps_the_messages_of_earlier_runs(state, history):
    shown = ShownOutput()
    fold = TaskFold.from_task(task(WORKING, history=[ONE])["task"])
    for text in "abc":
        shown.show(status(WORKING, text))
        fold.apply(status(WORKING, text))
    shown.begin_run()
    fold.apply(status(f"TASK_STATE_{state}"))
    fold.patch(patch_for(fold.task(), {"history": [ONE, said("a", id_="again")]}, shown.retained(fold.task())))
    assert " ".join(each["parts"][0]["text"] for each in fold.task()["history"]) == history


def test_the_first_message_stays_first_if_only_the_stored_history_has_it():
    shown = task(DONE, history=[said("a"), said("b")])["task"]
    assert patch_for(shown, {"history": [ONE, said("b")]}, {"a"}) == {"history": [ONE, 0, 1]}


def test_an_event_of_an_unknown_kind_in_a_journal_changes_nothing():
    shown = ShownOutput()
    shown.apply(Kind.EVENT, {"event": {"newer": {}}})
    assert (shown.begun, shown.replies) == (False, [])
