"""The modification times of directories and symbolic links.

A directory's time changes whenever a program makes a temporary file in it. So these times are kept beside a tree:
a new one is no change of the files, and no reason for a snapshot.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from bridge.workspace.tree import Tree, differing, escaped, unescaped

Times = Mapping[str, int]
"""Nanoseconds since 1970 UTC, by path. The root is ""."""

CALL_TIMES_MAX: Final = 100
"""How many times a call's entry may add to those of its snapshot."""


def newer(old: Times, new: Times) -> dict[str, int]:
    """Returns the times that have changed, by their escaped paths."""
    return {escaped(path): time for path, time in sorted(new.items() - old.items())}


def parsed(stored: Times) -> dict[str, int]:
    """Returns the times that ``newer`` has returned, by their paths."""
    return {unescaped(path): time for path, time in stored.items()}


def fitting(times: Times, recorded: Tree, tree: Tree) -> dict[str, int]:
    """Returns those of a snapshot's times that may be set in a tree.

    A directory with other names in it keeps its own time, because programs cache its listing by that time.
    """
    others = differing(recorded, tree)
    unfit = {*others, *(path.rpartition("/")[0] for path in others if (path in recorded) != (path in tree))}
    return {path: time for path, time in times.items() if path not in unfit and (path in tree or not path)}
