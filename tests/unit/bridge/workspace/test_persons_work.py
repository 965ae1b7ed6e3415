"""The rules that keep a restore from undoing a person's work."""

from __future__ import annotations

import pytest

from bridge.workspace import authors, displaced, excluded, git, outer
from bridge.workspace.outer import Checkout, Since
from tests.unit.bridge.workspace.journals import Journal, read, tree

A, B, C = "a" * 40, "b" * 40, "c" * 40
GIT = {".git/": "", ".git/HEAD": "ref: refs/heads/main", ".git/objects/": "", ".git/refs/": ""}
OBJECT = {".git/objects/bb/": "", f".git/objects/bb/{B[2:]}": "commit"}
MS = 10**6


def times(paths, ms: int) -> dict[str, int]:
    return dict.fromkeys((each.rstrip("/") for each in paths), ms * MS)


# --- who has made a change ---------------------------------------------------------------------------------------


def test_only_a_change_after_the_last_sign_of_life_is_late():
    seen, current = tree({"run": "1", "edited": "1", "gone": "1"}), tree({"run": "2", "edited": "2", "new": "1"})
    when = times(["run"], 10) | times(["edited", "gone", "new"], 11)
    assert authors.after_death(seen, current, when, 10 * MS) == ["edited", "gone", "new"]


@pytest.mark.parametrize(
    ("change", "late"),
    [
        ({".git/index": "two", ".git/FETCH_HEAD": A, ".git/refs/remotes/": "", ".git/index.lock": ""}, []),
        (OBJECT | {".git/branches/": ""}, []),
        ({".git/index": "larger"}, [".git/index"]),
        (OBJECT | {".git/index": "two"}, [".git/index"]),
        ({".git/refs/stash": A}, [".git/refs/stash"]),
    ],
)
def test_what_git_does_when_it_looks_or_fetches_is_nobodys_work(change, late):
    seen = GIT | {".git/index": "one"}
    assert authors.after_death(tree(seen), tree(seen | change), times(change, 1), 0) == late


def test_a_change_while_the_run_only_waits_for_a_model_is_not_its_own():
    journal = Journal(files := GIT | {"a": "1", "log": "1", "own": "1"})
    point = journal.intent(files := files | {"own": "2", ".git/HEAD": A}, "model", idle=["log"], reflogs={"": 5})
    current = tree(files | (change := {"a": "2", "log": "2", "own": "3", ".git/HEAD": B, ".git/index": ""}))
    assert authors.while_waiting(journal.history, current, times(change, 9000)) == [".git/HEAD", "a"]
    assert [authors.moved_while_waiting(journal.history, "", each, 9000 * MS) for each in (5, 6)] == [False, True]

    journal.position = 1000  # the time of an entry is its position
    journal.add({"phase": "answer", "call": point.call})
    journal.intent(files, "tool")
    assert authors.while_waiting(journal.history, current, times(change, 900)) == [".git/HEAD", "a"]
    assert authors.while_waiting(journal.history, current, times(change, 1000)) == []


# --- commits -----------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("change", "pinned"),
    [
        ({".git/refs/heads/main": B}, [B]),
        ({".git/HEAD": B, ".git/worktrees/w/HEAD": C}, [B, C]),
        ({".git/packed-refs": f"{B} refs/tags/v1\n^{A}\n{C} refs/remotes/origin/main\n"}, [B]),
        ({".git/logs/refs/stash": f"{'0' * 40} {B} Name\n{B} {C} Name\n{C} {'0' * 40} Name\n"}, [B, C]),
        ({".git/refs/heads/old": A, ".git/refs/remotes/origin/main": B, ".git/refs/heads/x.lock": C}, []),
    ],
)
def test_each_commit_that_leaves_the_refs_is_pinned(change, pinned):
    target = GIT | {".git/refs/heads/main": A}
    pins = git.needed_pins(read, tree(target | change), tree(target))
    assert pins == [f".git/refs/dhp-sidecar/{each}" for each in pinned]
    nodes, chunks = git.pin_files(pins)
    assert [chunks[nodes[each].content] for each in pins] == [f"{each}\n".encode() for each in pinned]
    assert git.needed_pins(read, tree(target), tree(target)) == []


OLD = Checkout("ref: refs/heads/main", 100, A, "staged", is_clean=True)
COMMITTED = Since(OLD._replace(commit=B, staged="other"), ["commit: One"], inside=True)


@pytest.mark.parametrize(
    ("old", "change", "may_rewind"),
    [
        ({}, {}, (True, True)),
        ({}, {"is_late": True}, (False, True)),
        ({}, {"is_shared": True}, (False, True)),
        ({}, {"moves": ["pull: Fast-forward"]}, (False, True)),
        ({}, {"outside": True}, (False, False)),
        ({"head": "other"}, {}, (False, False)),
        ({"commit": ""}, {}, (False, False)),
        ({"is_clean": False}, {}, (False, False)),
    ],
)
def test_only_plain_commits_are_taken_back_without_an_operator(old, change, may_rewind):
    old, since = OLD._replace(**old), COMMITTED._replace(**change)
    assert tuple(not outer.obstacle(old, since, is_decided=each) for each in (False, True)) == may_rewind


# --- the notice --------------------------------------------------------------------------------------------------


def test_a_restore_that_replaces_a_file_by_its_like_undoes_nothing():
    ours, theirs = (tree({"a": f"at 10:00:0{each}", "b": each * "line\n"}) for each in (2, 1))
    assert [each.path for each in displaced.undone(read, {}, ours, theirs)] == ["b"]


def test_a_new_file_that_the_target_has_under_another_id_is_not_undone():
    target = {"0123456789a": "at 10:00:01", "0123456789b.txt": "old"}
    current = target | {"9876543210a": "at 10:00:02", "9876543210b.txt": "new"}
    assert [each.path for each in displaced.undone(read, tree(target), tree(current), tree(target))] == [
        "9876543210b.txt"
    ]


def test_another_process_id_in_a_lock_undoes_nothing():
    ours, theirs = (tree({"a.pid": each, "b": each, "uv.lock": f"version = {each}"}) for each in ("18", "75"))
    assert [each.path for each in displaced.undone(read, {}, ours, theirs)] == ["b", "uv.lock"]


# --- kept changes and left objects in a re-run -------------------------------------------------------------------


def test_kept_changes_are_added_to_every_earlier_snapshot_that_they_fit():
    journal = Journal(start := {"log": "1", "d/": "", "a": "1"})
    fits, conflicts = journal.snapshot(start | {"a": "2"}), journal.snapshot(start | {"log": "run"})
    assert journal.history.kept_changes(fits) == {}
    journal.snapshot(start)
    journal.snapshot(start | (kept := {"log": "2", "d/new": ""}), kept=["log"])
    later, history = journal.snapshot({}), journal.history
    assert [history.kept_changes(each) for each in (fits, conflicts, later)] == [tree(kept), None, {}]
    assert history.agent_files == ["log"]


# --- excluded paths ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("present", "leaving", "moves"),
    [
        ({"app/.env": [1, 9]}, {}, {}),
        ({"web/.env": [1, 6], "app/.env": [2, 7]}, {}, {"web/.env": "app/.env"}),
        ({"other/.env": [3, 7], "web/.env": [1, 5]}, {}, {"web/.env": "app/.env"}),
        ({"web/.env": [2, 7]}, {}, {"web/.env": "app/.env"}),
        ({"web/.env": [2, 7], "other/.env": [3, 7]}, {}, {}),
        ({}, {"app/env.bak": [1, 5]}, {"app/env.bak": "app/.env"}),
        ({}, {"app/reused-inode": [1, 8]}, {}),
    ],
)
def test_an_excluded_path_returns_to_its_place_if_it_is_certain_which_it_is(present, leaving, moves):
    assert excluded.moves({"app/.env": [1, 5], "gone/.env": [4, 5]}, present, leaving, tree({"app/": ""})) == moves


# --- contexts ----------------------------------------------------------------------------------------------------
