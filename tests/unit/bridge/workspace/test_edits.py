"""Which of a task's changes a replay makes again."""

import pytest

from bridge.workspace.history import TOOL
from bridge.workspace.turns import edits_of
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


@pytest.mark.parametrize("more", [{}, {"reset": True}])
def test_nothing_is_known_of_a_task_whose_snapshots_have_stopped(more):
    (journal := Journal({})).add({"phase": "unprotected", "call": 0, "reason": "full", **more})
    assert edits_of(journal.history, {}) is None
