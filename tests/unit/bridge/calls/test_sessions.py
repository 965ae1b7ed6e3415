"""The entries about the sessions that frameworks keep."""

from types import SimpleNamespace

import pytest

from bridge.calls.stored.ledger import CallLedger
from bridge.calls.stored.sessions import FORKED, notes_for, valid_marks
from bridge.journal import Kind
from bridge.jsontext import write


def mark(run, turn=0, **more):
    return {"phase": "mark", "call": 0, "run": run, "turn": turn, "notes": [{"key": f"{run}.{turn}"}], **more}


def entry(kind, body):
    return SimpleNamespace(kind=kind, body=body and write(body))


@pytest.mark.parametrize(("phase", "expected"), [("mark", (True, False)), ("memory", (False, True))])
def test_the_ledger_knows_where_a_framework_keeps_its_sessions(phase, expected):
    ledger = CallLedger()
    ledger.apply({"phase": phase, "call": 0})

    assert (ledger.has_lasting_session, ledger.has_volatile_session) == expected
    assert ledger.review() is None


def test_a_session_that_cannot_be_set_back_needs_a_review():
    ledger = CallLedger()
    ledger.apply({"phase": "doubt", "call": 0, "reason": "why", "of": "session"})
    review = ledger.review()
    assert (review["reason"], review["effects"][0]["call"]) == ("stored_session", "why")

    ledger.settle([{"step": "stored_session"}])
    assert ledger.review() is None


@pytest.mark.parametrize(("decision", "runs"), [("done", [2]), ("not_done", [1, 2])])
def test_marks_end_when_an_operator_accepts_the_session_as_it_is(decision, runs):
    entries = [
        entry(Kind.CALL, mark(1)),
        entry(Kind.CALL, {"phase": "memory", "call": 0}),
        entry(Kind.RESOLVED, None),
        entry(Kind.RESOLVED, {"effects": [{"step": "stored_session", "phase": decision}]}),
        entry(Kind.CALL, mark(2)),
        entry(Kind.RESOLVED, {"effects": [{"step": "call-3", "phase": "done"}]}),
    ]

    assert [each["run"] for each in valid_marks(entries)] == runs


def test_a_run_gets_the_notes_of_the_turns_that_it_repeats():
    marks = [mark(0, forked=True), mark(1), mark(1, 1), mark(2, 1)]
    later = [{"key": "1.1"}, {"key": "2.1", "own": True}]

    assert notes_for(marks, 2) == [{"key": "0.0", "unsafe": FORKED}, {"key": "1.0"}, *later]
    assert notes_for(marks, 2, from_turn=1) == later
