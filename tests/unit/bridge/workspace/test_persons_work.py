"""The rules that keep a restore from undoing a person's work."""

from __future__ import annotations

import re
import stat

import pytest

from bridge.workspace import authors, displaced, excluded, git, outer
from bridge.workspace.content import contains_change
from bridge.workspace.contexts import directory_name, is_name
from bridge.workspace.displaced import Change, Displaced
from bridge.workspace.outer import REWIND_MESSAGE, Checkout, Since
from bridge.workspace.replay import FileReplay
from bridge.workspace.tree import Node, changed
from tests.unit.bridge.workspace.journals import DIRECTORY, Journal, read, tree

A, B, C = "a" * 40, "b" * 40, "c" * 40
GIT = {".git/": "", ".git/HEAD": "ref: refs/heads/main", ".git/objects/": "", ".git/refs/": ""}
OBJECT = {".git/objects/bb/": "", f".git/objects/bb/{B[2:]}": "commit"}
MS = 10**6


def node(text: str | None, mode: int = 0o644) -> Node | None:
    return None if text is None else tree({"f": text})["f"]._replace(mode=stat.S_IFREG | mode)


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


def test_the_files_of_an_interrupted_restore_are_told_from_a_persons():
    target = node("saved")
    left = [None, target, node("sa", 0o600), Node(stat.S_IFDIR | 0o700)]
    assert all(authors.is_being_restored(each, target) for each in left)
    assert not any(
        authors.is_being_restored(each, target) for each in (node("sa"), node("longer", 0o600), DIRECTORY)
    )


def test_a_directory_is_compared_with_the_last_snapshot_from_there():
    journal = Journal({"a": "1"})
    journal.directory = "there"
    journal.snapshot({"a": "2"})
    assert [authors.last_seen(journal.history, each) for each in ("here", "new")] == [tree({"a": "1"}), {}]
    assert [authors.is_saved(journal.history, "a", node(each)) for each in "123"] == [True, True, False]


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


@pytest.mark.parametrize("then", [{"phase": "replayed", "call": 1}, {"restored": ""}, {"kept": []}])
def test_a_model_call_is_no_wait_once_the_run_does_something_else(then):
    journal = Journal({})
    journal.intent({}, "model", idle=[])
    assert authors.while_waiting(journal.history, tree({"a": ""}), times("a", 1)) == ["a"]
    _ = journal.add(then) if "phase" in then else journal.snapshot({}, **then)
    assert authors.while_waiting(journal.history, tree({"a": ""}), times("a", 1)) == []


# --- commits -----------------------------------------------------------------------------------------------------


def test_a_restore_leaves_the_objects_of_a_repository_that_stays():
    nested = {f"lib/{path}": text for path, text in (GIT | OBJECT).items()}
    assert git.with_objects(tree(GIT | OBJECT | nested | {"a": ""}), tree(GIT)) == tree(GIT | OBJECT)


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


def test_a_pin_is_spare_once_another_ref_has_its_commit():
    pins = {f".git/refs/dhp-sidecar/{each}": each for each in (A, B)}
    files = tree(GIT | pins | {".git/refs/heads/main": A})
    assert git.spare_pins(read, files, [*pins, "/outer/refs/dhp-sidecar/c"]) == [f".git/refs/dhp-sidecar/{A}"]


def test_refs_that_cannot_be_read_and_other_worktrees_are_found():
    links = {".git/worktrees/in/gitdir": "/repo/in/.git", ".git/worktrees/out/gitdir": "/other/.git"}
    change = {".git/reftable/t": "", ".git/packed-refs": "long", ".git/worktrees/in/HEAD": A, "a": ""}
    current, target = tree(GIT | links | change | {".git/worktrees/out/HEAD": A}), tree(GIT | links)
    assert git.unpinnable(current, target, 3) == [".git/packed-refs", ".git/reftable/t"]
    assert git.other_worktrees(read, current, target, "/repo") == [".git/worktrees/out/HEAD"]


OLD = Checkout("ref: refs/heads/main", 100, A, "staged", is_clean=True)
COMMITTED = Since(OLD._replace(commit=B, staged="other"), ["commit: One"], inside=True)


@pytest.mark.parametrize(
    ("old", "since", "is_unaffected"),
    [
        (OLD, Since(OLD), True),
        (OLD, Since(OLD, ["commit: One", REWIND_MESSAGE]), True),
        (OLD, Since(OLD._replace(commit=B), ["commit: Mine"], outside=True), True),
        (OLD._replace(staged=""), Since(Checkout("other", 0, B), ["checkout"], outside=True), True),
        (OLD, Since(OLD, ["reset: moving to HEAD"]), False),
        (OLD, Since(OLD._replace(staged="other")), False),
        (OLD, COMMITTED, False),
        (Checkout("head", 1), Since(Checkout("head", 2), ["commit: One"]), False),
    ],
)
def test_an_outer_repository_is_left_alone_if_nothing_concerns_the_workspace(old, since, is_unaffected):
    assert outer.is_unaffected(old, since) is is_unaffected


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


def test_the_history_has_each_turns_outer_repositories():
    journal = Journal({})
    journal.snapshot({}, restored="", git={"100%25": [*OLD]})
    journal.add({"phase": "answer", "call": 1, "files": {"at": journal.start, "committed": True}})
    assert (journal.history.checkouts, journal.history.tool_committed) == ({"": ("here", {"100%": OLD})}, True)


# --- the notice --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("base", "change", "version", "expected"),
    [
        ("a\n", "a\nb\n", "a\nb\nc\n", True),
        ("a\n", "a\nat 10:00:01\n", "a\nat 10:00:09\n", True),
        ("a\nb\n", "a\n", "a\nc\n", True),
        ("a\n", "a\nb\nperson\n", "a\nb\nc\n", False),
        ("a\n", "a\nb\nb\n", "a\nb\n", False),
        ("a\nb\n", "a\n", "a\nb\nc\n", False),
        ("limit 5\n", "limit 7\n", "limit 6\n", False),
        (f"{A}\n", f"{B}\n", f"{A}\nc\n", False),
        ("a\nb\n", "b\na\n", "a\nb\nc\n", False),
        (None, "large one", "large other", False),
    ],
)
def test_a_change_is_made_again_if_its_lines_are(base, change, version, expected):
    assert contains_change(read, "f", node(base), node(change), node(version)) is expected


def test_a_mode_and_a_link_are_made_again_only_by_their_like():
    assert [
        contains_change(read, "f", node("a"), node("a", 0o755), node("b", each)) for each in (0o755, 0o644)
    ] == [True, False]
    assert not contains_change(read, "f", None, Node(stat.S_IFLNK, content="a"), node("a"))


def test_the_notice_names_what_the_rerun_has_not_made_again():
    start = GIT | {"own": "a\n", "edited": "a\n", "removed": "a\n", "cleared": "a\n"}
    lost = GIT | OBJECT | {"own": "a\nb\n", "edited": "b\n", "new/": "", "new/f": "", "tmp12345678": "t"}
    changes = displaced.undone(read, tree(start), tree(lost | {".git/HEAD": B}), tree(start))
    journal = Journal(start)
    journal.snapshot(GIT | {"own": "a\nb\nc\n", "edited": "a\n", "removed": "a\n", "tmpabcdefgh": "t"})
    restore = Displaced("/aside", journal.start, changes, [f".git/refs/dhp-sidecar/{B}"], ["app/.env"])
    notice = displaced.notice([restore._replace(changes=displaced.not_made_again(read, journal.history, restore))])
    assert notice["paths"] == [
        *({"path": each, "copy": f"/aside/{each}"} for each in ("app/.env", "edited", "new/f")),
        {"path": "removed", "removed": True},
        {"path": ".git/HEAD", "copy": "/aside/.git/HEAD"},
    ]
    assert notice["commits"] == [{"commit": B, "ref": f"refs/dhp-sidecar/{B}", "repository": ".git"}]
    assert displaced.not_made_again(read, journal.history, Displaced("", 0)) == []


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


def test_the_notice_is_bounded_and_absent_without_changes():
    many = [Change(f"{each}", None, node("")) for each in range(displaced.PATHS_MAX + 2)]
    assert (displaced.notice([Displaced("", 0, many)])["more"], displaced.notice([Displaced("", 0)])) == (2, None)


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


@pytest.mark.parametrize(("kept", "is_restored"), [("log", True), (".git/HEAD", False), ("gone/file", False)])
def test_a_rerun_is_brought_forward_around_its_kept_paths(kept, is_restored):
    journal = Journal(start := GIT | {"gone/": ""})
    point = journal.model(GIT | {"a": A, "log": "first run"})
    current = tree(start | {"a": B, kept: "kept"})
    replay = FileReplay(journal.history, journal.start, read, [kept])
    found = replay.at_call(point, current, lambda _: False, quiet=True)
    assert found == (tree(GIT | {"a": A, "log": "kept"}) if is_restored else current)


def test_left_objects_keep_a_rerun_neither_from_its_recordings_nor_from_its_next_turn():
    journal = Journal(GIT)
    point = journal.model(files := GIT | OBJECT)
    journal.snapshot(files, ends="")
    journal.snapshot(files | {"person": ""}, begins="answer")
    left = tree(OBJECT | {".git/objects/cc/": "", f".git/objects/cc/{C[2:]}": "other"})
    replay, current = FileReplay(journal.history, journal.start, read, left), changed(tree(GIT), left)
    assert replay.at_call(point, current, lambda _: False, quiet=True) == replay.to_save(current) == tree(files)
    assert replay.to_save(own := current | tree({"a": ""})) == own
    assert "person" in replay.at_turn_start(starts := journal.history.starts("answer"), current)
    assert replay.at == starts[0].position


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


def test_the_places_of_excluded_paths_follow_the_snapshots():
    journal = Journal({})
    first = journal.snapshot({"app/": ""}, excluded={"app/.env": [1, 5]})
    second = journal.snapshot({"web/": ""}, excluded={"app/.env": None, "web/.env": [1, 5]})
    assert [*map(journal.history.excluded, (first, second))] == [{"app/.env": [1, 5]}, {"web/.env": [1, 5]}]
    assert [*map(excluded.is_cache, ("a/__pycache__", ".mypy_cache", "a/.env"))] == [True, True, False]


# --- contexts ----------------------------------------------------------------------------------------------------


def test_each_context_has_a_name_of_its_own_and_a_plain_one_stays():
    plain = ["a", "A", "-a@b+c=d:e,f.", "x" * 200, "auth0|123", "\u00e9", "a~b"]
    odd = [
        "",
        ".",
        "..",
        ".git",
        "a/b",
        "a\\b",
        "a\0b",
        "a\n",
        " a",
        "e\u0301",
        "\ud800",
        "x" * 201,
        "\u00e9" * 101,
    ]
    odd += [directory_name("a/b"), directory_name("a/b").upper()]
    assert [*map(directory_name, plain)] == plain
    names = [*map(directory_name, odd)]
    assert all(is_name(each) and re.fullmatch(r"\w*~[0-9a-f]{32}", each) for each in names)
    assert len({*names, *odd}) == 2 * len(odd) - 1  # the name of "a/b" is one of the ids
