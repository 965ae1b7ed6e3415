"""An input-required with ``final: false`` is shown at once, and suspends the task only when its stream closes."""

import pytest

from bridge.a2a.protocol.dialect import ends_stream, final_of
from bridge.a2a.protocol.lenient import Layout, read_events
from bridge.a2a.reconciliation.notices import Notices
from bridge.a2a.reconciliation.outcomes import Replay, Show, Suspend, drafts
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.turns.side_response import mark_working
from bridge.a2a.turns.turn_end import TurnEnd, closing_event
from bridge.journal import Kind
from bridge.jsontext import parse
from sidecar.runtime.journals.streams import event_text
from tests.unit.bridge.a2a.reconcile.test_turn_end import ASKS, WORKING, said, status, task

ANSWER = {"id": "m", "message": said("yes", "ROLE_USER")}


def progress(text=None):
    return status(ASKS, text, final=False)


def kinds(outcomes):
    return [type(each) for each in outcomes]


def first_run(*steps):
    """Returns the run, after a Task and these events or answers."""
    run = RunReconciler(ShownOutput(), fresh=True)
    for step in (task(WORKING), *steps):
        run.shown.apply(Kind.INPUT, step) if step is ANSWER else run.receive(step)
    return run


def rerun(*steps):
    return RunReconciler(first_run(*steps).shown, fresh=False)


@pytest.mark.parametrize(
    ("layout", "state", "flag", "kept"),
    [
        (Layout.V03_RPC, "input-required", {"final": False}, False),
        (Layout.V03_RPC, "input-required", {"final": True}, True),
        (Layout.V03_RPC, "input-required", {}, None),
        (Layout.V03_REST, "input-required", {}, False),
        (Layout.V03_RPC, "auth-required", {"final": True}, True),
        (Layout.V03_RPC, "working", {"final": False}, None),
        (Layout.V03_RPC, "completed", {"final": False}, None),
    ],
)
def test_the_flag_is_kept_where_the_state_does_not_imply_it(layout, state, flag, kept):
    (event,) = read_events({"kind": "status-update", "status": {"state": state}, **flag}, layout)
    assert final_of(event) is kept
    assert ends_stream(event) is (state in ("input-required", "completed") and kept is not False)


@pytest.mark.parametrize("final", [True, False])
def test_the_flag_is_journalled_beside_its_event(final):
    (draft,) = drafts([Show(status(ASKS, "a", final=final))])
    assert parse(event_text(draft.body)) == status(ASKS, "a")
    shown = ShownOutput()
    shown.apply(draft.kind, parse(draft.body))
    assert shown.questions[0].final is final


def test_only_a_close_makes_it_the_end_of_the_turn():
    turn = TurnEnd(has_task=True)
    assert turn.feed([progress("a"), progress("b"), task(ASKS, "b")]) == [progress("a"), progress("b")]
    turn.feed([progress("c")])
    assert turn.release(closed=False) == progress("c")
    turn.feed([progress("d")])
    assert turn.release(closed=True) == status(ASKS, "d")


def test_an_ending_that_is_shown_as_working_is_not_final():
    assert mark_working(status(ASKS, final=True)) == status(WORKING)


def test_a_later_close_suspends_without_showing_the_question_again():
    run = first_run()
    assert kinds(run.receive(progress("which?"))) == [Show]
    assert run.at_interim_question
    assert kinds(run.receive(closing_event("t"))) == [Suspend]


def test_a_later_close_shows_the_text_that_only_the_stored_task_has():
    closing = closing_event("t")
    closing["statusUpdate"]["status"]["message"] = said("which?")
    assert kinds(first_run(progress()).receive(closing)) == [Show, Suspend]


def test_a_close_after_the_answer_changes_nothing():
    assert first_run(progress("which?"), ANSWER).receive(closing_event("t")) == []


def test_a_task_that_is_read_during_progress_does_not_end_the_turn():
    run = first_run(progress("a"))
    assert kinds(run.snapshot(task(ASKS, "b")["task"])) == [Show]
    assert run.at_interim_question


def test_a_rerun_repeats_progress_silently():
    run = rerun(progress("a"), progress("b"))
    assert (run.receive(progress("a")), run.at_interim_question) == ([], False)
    assert (run.receive(progress("b")), run.at_interim_question) == ([], True)
    assert kinds(run.receive(progress("b"))) == [Show]


@pytest.mark.parametrize("first", [status(ASKS, "which?"), progress("which?")], ids=["closed at once", "later"])
def test_a_rerun_gets_the_answer_to_a_question_without_the_flag(first):
    assert kinds(rerun(first, ANSWER).receive(progress("which?"))) == [Replay]


def test_a_rerun_waits_at_the_open_question_however_late_its_stream_closes():
    assert kinds(rerun(status(ASKS, "which?")).receive(progress("which?"))) == [Suspend]


def test_progress_neither_takes_the_answer_to_a_final_question_nor_counts_as_asking_again():
    run = rerun(status(ASKS, final=True), ANSWER)
    outcomes = run.receive(progress())
    assert kinds(outcomes)[-1] is Show
    assert not Notices({}, {}).note_question(outcomes, run, 2)
    assert kinds(run.receive(status(ASKS, final=True))) == [Replay]
