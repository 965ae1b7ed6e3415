"""Which of a task's changes a replay makes again, and which edits of a person come back."""

import pytest

from bridge.calls.identity.keys import COMMANDS
from bridge.workspace.displaced import Change, Displaced, left_alone
from bridge.workspace.history import MODEL, TOOL
from bridge.workspace.turns import changes_at, edits_of, has_writing_command
from tests.unit.bridge.workspace.journals import Journal, tree


def test_only_the_edits_of_the_agents_own_code_are_made_again():
    journal = Journal(first := {"own": "1", "untouched": "1"})
    journal.model(files := first | {"own": "2", "app.log": "1", ".git/HEAD": "1"})
    journal.tool(files, files := files | {"tool": "1"})
    journal.snapshot(files := files | {"after the tool": "1"}, ends="")
    journal.snapshot(files := files | {"between turns": "1"}, begins="answer")
    journal.intent(files := files | {"shared": "1"}, TOOL)
    journal.snapshot(files := files | {"unanswered": "1"}, ends="answer")

    before, edited, others = edits_of(journal.history, tree(files | {"shared": "2"}))
    assert (before, edited - others) == (tree(first), {"own", "after the tool"})


def test_in_a_test_a_file_of_the_same_size_counts_as_the_one_that_the_task_has_left():
    journal = Journal({}, directory="")
    journal.snapshot({"history": "id 1", "edited": "1"}, ends="")

    _, edited, others = edits_of(journal.history, tree({"history": "id 2", "edited": "12"}))
    assert edited - others == {"history"}


@pytest.mark.parametrize("more", [{}, {"reset": True}])
def test_nothing_is_known_of_a_task_whose_snapshots_have_stopped(more):
    (journal := Journal({})).add({"phase": "unprotected", "call": 0, "reason": "full", **more})
    assert edits_of(journal.history, {}) is None


def test_a_replayed_task_gets_its_tools_changes_and_at_a_quiet_model_call_all_others():
    journal = Journal(first := {"a": "1", "b": "1"})
    tool, last = journal.tool(first, first | {"a": "2"}), {"a": "2", "b": "2"}
    calls = tool.call, journal.model(last).call, journal.model(last, busy=True).call, 0
    current = tree(first | {".git/index.lock": ""})

    assert [changes_at(journal.history, each, current) for each in calls] == [tree({"a": "2"}), tree(last), {}, {}]
    assert not has_writing_command(journal.history)
    tool.target = COMMANDS
    assert has_writing_command(journal.history)


def waited(outcome="answer", **marks):
    """Returns a journal whose model call lasts until the time 1000, and that call."""
    journal = Journal({"a": "1"})
    point, journal.position = journal.intent({"a": "1"}, MODEL, **marks), 999
    journal.add({"phase": outcome, "call": point.call})
    return journal, point.call


def edit(at_ms=500):
    return tree({"a": "2"})["a"]._replace(mtime_ns=at_ms * 10**6)


@pytest.mark.parametrize(("run", "text", "is_back"), [(2, "1", True), (3, "1", False), (2, "own", False)])
def test_an_edit_is_put_back_if_its_call_was_replayed_and_its_file_left_alone(run, text, is_back):
    journal, call = waited()
    journal.add({"phase": "replayed", "call": call, "run": 2})
    undone = Displaced("", journal.start, [Change("a", tree({"a": "1"})["a"], edit())])
    assert bool(left_alone(journal.history, undone, tree({"a": text}), run)) == is_back
