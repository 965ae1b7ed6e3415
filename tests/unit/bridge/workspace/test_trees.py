"""Trees of files, their snapshots in a journal, and the files with which a next turn begins."""

import stat

import pytest

from bridge.calls.stored.ledger import FILES_TARGET, CallLedger
from bridge.errors import MalformedJson
from bridge.journal import Kind
from bridge.jsontext import parse_stored, write
from bridge.workspace.tree import Exclusions, Node, from_row, to_row
from bridge.workspace.turns import next_turn
from tests.unit.bridge.workspace.journals import DIRECTORY, Journal, tree

NOTHING = Exclusions([])


@pytest.mark.parametrize("path", ["a b/c\n", "100%25", "\udcff\udc80é", "-rf", "..."])
@pytest.mark.parametrize("node", [None, DIRECTORY, Node(stat.S_IFLNK | 0o777, content="../\udcfe%41")])
def test_any_name_survives_json(path, node):
    assert from_row(parse_stored(write({"row": to_row(path, node)}))["row"]) == (path, node)


@pytest.mark.parametrize(
    "row", [["../a"], ["/a"], ["a//b"], ["%2E%2E/a"], ["a%00"], ["a", stat.S_IFIFO, 0, 0, ""]]
)
def test_a_stored_row_cannot_leave_the_directory_or_make_a_device(row):
    with pytest.raises(MalformedJson):
        from_row(row)


def test_exclusions_match_names_at_any_depth_and_paths_from_the_root():
    exclusions = Exclusions(["node_modules/", "*.log", "./out/tmp"])
    assert all(map(exclusions.matches, ["node_modules", "a/node_modules", "a/b.log", "out/tmp"]))
    assert not any(map(exclusions.matches, ["a/out/tmp", ".git/refs/heads/node_modules", "node_modules/a"]))
    assert exclusions.covers("node_modules/a")
    assert not NOTHING.covers("a/b")


def test_every_snapshot_can_be_rebuilt():
    journal = Journal({})
    positions = [journal.snapshot({"a": str(each)}) for each in range(8)]
    assert [journal.history.tree(each)["a"].content for each in reversed(positions)] == [*"76543210"]


def test_a_message_after_a_turns_end_begins_a_turn_that_is_not_saved_yet():
    journal = Journal({})
    journal.add({"id": "during"}, Kind.INPUT)
    assert not journal.history.unsaved_turn
    journal.snapshot({}, ends="")
    journal.add({"id": "answer"}, Kind.INPUT)
    assert journal.history.unsaved_turn == "answer"
    journal.snapshot({}, begins="answer")
    assert not journal.history.unsaved_turn


def test_files_need_a_sidecar_that_saves_them_and_a_doubt_needs_a_review():
    ledger = CallLedger()
    ledger.apply({"phase": "files", "call": 0})
    assert ledger.review() is None
    assert not ledger.has_calls
    assert ledger.review(records=lambda target: target != FILES_TARGET)["reason"] == "not_recorded_here"
    ledger.apply({"phase": "doubt", "call": 0, "reason": "why"})
    review = ledger.review(rerun=False)
    assert (review["reason"], review["effects"][0]["call"]) == ("workspace", "why")
    ledger.settle(review["effects"])
    assert ledger.review() is None


def earlier(first: dict[str, str], last: dict[str, str], began_in: str = "there"):
    journal = Journal(first, began_in)
    journal.directory = "there"
    journal.snapshot(last, ends="")
    return [(journal.history, journal.history.last)]


def test_an_empty_directory_gets_the_last_turns_files_without_those_that_it_excludes():
    tasks = earlier({}, {"a": "1", "cache/": "", "cache/b": "1"})
    assert next_turn({}, "here", tasks, Exclusions(["cache"])) == (tree({"a": "1"}), [])


def test_another_clone_gets_the_last_turns_files():
    tasks = earlier({"a": "1", ".git/": "", ".git/index": "1"}, last := {"a": "2", ".git/": "", ".git/index": "2"})
    clone = tree({"a": "1", ".git/": "", ".git/index": "3"})
    assert next_turn(clone, "here", tasks, NOTHING) == (tree(last), [])
