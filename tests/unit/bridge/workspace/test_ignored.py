"""The git-ignored paths that a task leaves out of its snapshots."""

from __future__ import annotations

import re

from bridge.workspace import ignored
from bridge.workspace.tree import Exclusions

SIZES = {"src": 1, "src/a": 20, "src/a.o": 30, "out": 1, "out/x": 40, "out/y": 40, "local.json": 2}
IGNORED = ["src/a.o", "out", "out/x", "out/y", "local.json"]


def test_the_largest_ignored_paths_are_left_out_and_only_above_the_limit():
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 134, 5) == []
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 133, 5) == ["out", "src/a.o"]
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 21, 5) == ["out", "src/a.o", "local.json"]
    assert ignored.choose(SIZES, IGNORED, ["src/a"], 20, 5) == []


def test_no_tracked_file_and_no_repository_is_left_out():
    assert ignored.choose(SIZES, IGNORED, ["out/x"], 133, 5) == ["out/y", "src/a.o"]
    assert ignored.choose(SIZES | {"out/z/.git": 1}, IGNORED, [], 133, 50) == ["out/x", "out/y"]


def test_the_observers_expression_matches_them_literally():
    by_path = re.compile(Exclusions([], ["a[1].o"]).expressions[1])
    assert [bool(by_path.match(each)) for each in ("a[1].o", "a1.o", "a[1].old")] == [True, False, False]
