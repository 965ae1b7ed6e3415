"""The git-ignored paths that a task leaves out of its snapshots."""

from __future__ import annotations

import re

from bridge.workspace import ignored
from bridge.workspace.displaced import Change, Displaced, not_made_again
from bridge.workspace.tree import Exclusions
from bridge.workspace.turns import next_turn
from tests.unit.bridge.workspace.journals import Journal, read, tree

SIZES = {"src": 1, "src/a": 20, "src/a.o": 30, "out": 1, "out/x": 40, "out/y": 40, "local.json": 2}
IGNORED = ["src/a.o", "out", "out/x", "out/y", "local.json"]


def leave_out(journal: Journal, *paths: str) -> None:
    journal.add({"phase": "ignored", "call": 0, "run": 1, "paths": paths})


def test_the_largest_ignored_paths_are_left_out_and_only_above_the_limit():
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 134, 5) == []
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 133, 5) == ["out", "src/a.o"]
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 21, 5) == ["out", "src/a.o", "local.json"]
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 20, 5) == []


def test_no_tracked_file_and_no_repository_is_left_out():
    assert ignored.choose(SIZES, IGNORED, ["out/x"], 133, 5) == ["out/y", "src/a.o"]
    assert ignored.choose(SIZES | {"out/z/.git": 1}, IGNORED, [], 133, 50) == ["out/x", "out/y"]


def test_each_checkout_is_asked_about_its_own_paths():
    paths = [".git", ".git/HEAD", "a", "lib", "lib/.git", "lib/.git/HEAD", "lib/src", "lib/src/b"]
    assert ignored.by_checkout(paths) == {"": ["a", "lib"], "lib/": ["src", "src/b"]}


def test_a_restore_keeps_the_directories_above_them():
    current = tree({"new/": "", "new/app/": "", "new/app/main": "1"})
    assert ignored.with_parents(["new/app/out"], current, {}) == tree({"new/": "", "new/app/": ""})
    assert ignored.with_parents(["new/app/out"], current, tree({"new": "a file"})) is None


def test_earlier_snapshots_lose_them_and_their_tools_have_left_them():
    first = {"a": "1", "out/": "", "out/old": "1"}
    journal = Journal(first)
    history = journal.history
    configure = journal.tool(first, second := {"a": "2", "out/": "", "out/100%": "1"})
    journal.snapshot(second, kept=[])
    build = journal.intent(second, "tool")
    assert history.left_by(configure.call) == []
    leave_out(journal, "out")
    assert history.half_written == {build.call}
    journal.add({"phase": "answer", "call": build.call, "files": {"at": history.at, "left": [["out/big", 7]]}})
    leave_out(journal, "other")
    assert not history.half_written

    assert [history.tree(each) for each in (journal.start, history.at)] == [tree({"a": "1"}), tree({"a": "2"})]
    assert history.dropped(journal.start) == tree({"out/": "", "out/old": "1"})
    assert history.left_by(configure.call) == [["out/old", 0], ["out/100%25", 1]]
    assert history.left_by(build.call) == [["out/big", 7]]
    assert ignored.missing({"out": 1, "out/old": 7, "out/big": 7}, tree(first)) == ["out/old", "out/big"]
    undone = Displaced("aside", journal.start, [Change("out/half", None, tree({"a": "1"})["a"])])
    assert not_made_again(read, history, undone) == []


def test_a_turn_from_another_directory_does_not_bring_them():
    journal = Journal({"a": "1", "out/": "", "out/old": "1"}, "there")
    earlier = [(journal.history, journal.history.last)]
    for patterns in ([], ["other"]):
        assert next_turn({}, "here", earlier, Exclusions(patterns, ["out"])) == (tree({"a": "1"}), [])


def test_the_observers_expression_matches_them_literally():
    by_path = re.compile(Exclusions([], ["a[1].o"]).expressions[1])
    assert [bool(by_path.match(each)) for each in ("a[1].o", "a1.o", "a[1].old")] == [True, False, False]


def test_the_notice_counts_the_paths_that_it_does_not_name():
    assert ignored.notice(["out"]) == {"paths": ["out"], "message": ignored.TEXT}
    assert ignored.notice(["out"] * (ignored.NAMED_MAX + 2))["more"] == 2
