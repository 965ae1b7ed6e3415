"""Follows the changes that a restore has undone, to name those that the re-run did not make again.

The lost run has made most of them, and the re-run repeats those. Any other may be a person's.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import takewhile
from typing import Final, NamedTuple

from bridge.jsontext import Json
from bridge.workspace.authors import is_work, wait_of_edit
from bridge.workspace.content import Read, contains_change, is_pid_file, likeness, masked_name
from bridge.workspace.excluded import has_parent
from bridge.workspace.git import PINS
from bridge.workspace.history import History
from bridge.workspace.tree import Node, Tree, differing, escaped, is_below, is_directory, is_git_data, same

PATHS_MAX: Final = 100
TEXT: Final = (
    "A restore has undone these changes, and the task did not make them again. They may be a person's work. "
    "Each copy is on the sidecar's host, and each commit is still in its repository."
)


class Change(NamedTuple):
    """A change from ``base`` to ``node`` that a restore has undone. None stands for a missing path."""

    path: str
    base: Node | None
    node: Node | None


class Displaced(NamedTuple):
    """What one restore has undone.

    Attributes:
        place: the directory that holds the copies.
        since: the position after which the task's snapshots may have the changes again.
        pins: the refs that keep commits reachable. In the directory, each is a path; otherwise an absolute one.
        excluded: the excluded paths that were moved with their directories.
    """

    place: str
    since: int
    changes: Sequence[Change] = ()
    pins: Sequence[str] = ()
    excluded: Sequence[str] = ()


def undone(read: Read, base: Tree, current: Tree, target: Tree) -> list[Change]:
    """Returns the changes from ``base`` to ``current`` that ``target`` lacks."""
    found = (Change(path, base.get(path), current.get(path)) for path in differing(current, target))
    lacking = [
        each
        for each in found
        if is_work(*each) and not same(each.base, each.node) and not _has(read, each, target.get(each.path))
    ]
    return _without_renamed(read, lacking, target.items())


def _without_renamed(read: Read, changes: Sequence[Change], others: Iterable[tuple[str, Node]]) -> list[Change]:
    """Leaves out the new files that one of some others is like. Each run may draw another name for a file."""
    names = {masked_name(each.path) for each in changes if each.base is None}
    made = {likeness(read, path, node) for path, node in others if masked_name(path) in names} if names else ()
    return [
        each
        for each in changes
        if each.base or not (made and each.node and likeness(read, each.path, each.node) in made)
    ]


def _has(read: Read, change: Change, version: Node | None) -> bool:
    """Returns whether a state of a path includes a change."""
    if same(version, change.node):
        return True
    if version is None or change.node is None or same(version, change.base):
        return False
    is_lock = is_pid_file(change.path, max(version.size, change.node.size))
    return is_lock or contains_change(read, change.path, change.base, change.node, version)


def not_made_again(read: Read, history: History, displaced: Displaced) -> list[Change]:
    """Returns the changes that no snapshot on the way to the task's newest files has, and might have."""
    later = [*takewhile(lambda each: each.position > displaced.since, history.lineage(history.at))]
    left = [
        change
        for change in displaced.changes
        if not is_below(change.path, history.left_out)
        if not any(change.path in each.changes and _has(read, change, each.changes[change.path]) for each in later)
    ]
    old = history.tree(displaced.since) if left else {}
    new = ((path, node) for each in later for path, node in each.changes.items() if node and path not in old)
    return _without_renamed(read, left, new)


def left_alone(history: History, displaced: Displaced, current: Tree, run: int) -> dict[str, Node]:
    """Returns the undone edits that were made during a model call which a run has replayed, without a conflict."""
    later = takewhile(lambda each: each.position > displaced.since, history.lineage(history.at))
    touched = {path for each in later for path in each.changes}
    return {
        path: node
        for path, base, node in displaced.changes
        if node and path not in touched and same(current.get(path), base) and has_parent(path, current)
        if (wait := wait_of_edit(history, path, node)) and wait.replayed_in == run
    }


def notice(restores: Iterable[Displaced]) -> Json | None:
    """Returns the notice for the changes that are left of a task's restores, or None if there are none."""
    rows, pins = list[tuple[bool, str, Json]](), list[str]()
    for each in restores:
        parents = {change.path.rpartition("/")[0] for change in each.changes}
        for path, base, node in (*each.changes, *(Change(path, None, Node(0)) for path in each.excluded)):
            if not (is_directory(node or base) and path in parents):
                what = {"copy": escaped(f"{each.place}/{path}")} if node else {"removed": True}
                rows.append((is_git_data(path), path, {"path": escaped(path), **what}))
        pins += each.pins
    if not (rows or pins):
        return None
    rows.sort(key=lambda row: row[:2])
    commits = [
        {"commit": commit, "ref": f"{PINS}/{commit}", "repository": escaped(repository.rstrip("/"))}
        for repository, _, commit in (pin.rpartition(f"{PINS}/") for pin in dict.fromkeys(pins))
    ]
    found = {"paths": [row[2] for row in rows[:PATHS_MAX]], "commits": commits[:PATHS_MAX], "message": TEXT}
    return found | ({"more": len(rows) - PATHS_MAX} if len(rows) > PATHS_MAX else {})
