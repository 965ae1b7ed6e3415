"""An input-required with ``final: false`` is shown at once, and suspends the task only when its stream closes."""

import pytest

from bridge.a2a.reconciliation.outcomes import Replay, Show, Suspend
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.turns.turn_end import TurnEnd, closing_event
from bridge.journal import Kind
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


def test_only_a_close_makes_it_the_end_of_the_turn():
    turn = TurnEnd(has_task=True)
    assert turn.feed([progress("a"), progress("b"), task(ASKS, "b")]) == [progress("a"), progress("b")]
    turn.feed([progress("c")])
    assert turn.release(closed=False) == progress("c")
    turn.feed([progress("d")])
    assert turn.release(closed=True) == status(ASKS, "d")


def test_a_later_close_suspends_without_showing_the_question_again():
    run = first_run()
    assert kinds(run.receive(progress("which?"))) == [Show]
    assert run.at_interim_question
    assert kinds(run.receive(closing_event("t"))) == [Suspend]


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
