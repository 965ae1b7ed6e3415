"""Decides with which files a new turn begins, when the last turn may have run in another directory."""

from __future__ import annotations

from collections.abc import Collection, Sequence

from bridge.admission import has_log_name
from bridge.step_kinds import StepKind, kind_of_target
from bridge.workspace.git import is_bookkeeping
from bridge.workspace.history import FIRST_TURN, MODEL, TOOL, History, Snapshot
from bridge.workspace.tree import Changes, Exclusions, Tree, changes, differing, is_git_data, merge, without


def final_snapshot(history: History, *, ended: bool) -> Snapshot | None:
    """Returns the snapshot from which a task's conversation goes on. A turn that is still open does not count."""
    return history.last if ended else next(reversed(history.boundaries()), None)


def is_related(saved: Tree, current: Tree) -> bool:
    """Returns whether a snapshot may be from a directory: it has no file, or one of its files is there."""
    files = [(path, node) for path, node in saved.items() if node.mtime_ns]
    return not files or any(current.get(path) == node for path, node in files)


def next_turn(
    current: Tree, directory: str, earlier: Sequence[tuple[History, Snapshot]], exclusions: Exclusions
) -> tuple[Tree, list[str]]:
    """Returns the files with which a turn begins, and the paths that have conflicting changes.

    Args:
        current: the directory's files.
        directory: its id.
        earlier: the conversation's tasks with their final snapshots, newest first, back to the first one that has
            a snapshot from this directory.
        exclusions: the paths that this directory leaves alone.
    """
    theirs = _files(*earlier[0], exclusions)
    if not current:
        return theirs, []
    base, seen = common_state(directory, earlier, exclusions), earlier[-1][0].was_in(directory)
    # Two clones of one repository differ in their .git directories, which cannot be merged file by file.
    if not seen and all(map(is_git_data, differing(base, current))):
        return theirs, []
    return merge(base, current, theirs)


def common_state(directory: str, earlier: Sequence[tuple[History, Snapshot]], exclusions: Exclusions) -> Tree:
    """Returns the files that a conversation has last seen in a directory, or else its first. See ``next_turn``."""
    oldest = earlier[-1][0]
    seen = [each for each in oldest.snapshots.values() if each.directory == directory]
    return _files(oldest, seen[-1] if seen else next(iter(oldest.snapshots.values())), exclusions)


def edits_of(task: History, after: Tree, late: Collection[str] = ()) -> tuple[Tree, set[str], set[str]] | None:
    """Returns a task's first files, the paths that it has changed, and those that no replay brings to ``after``.

    A replay makes only the edits of the agent's own code again. ``late`` has the paths that this code has written
    after the task's end. The result is None if snapshots are missing.
    """
    if task.unprotected or task.valid_from or not (starts := task.starts(FIRST_TURN)):
        return None
    before, final = task.tree(starts[-1].position), task.tree(max(task.snapshots))
    edited = {path for path in differing(before, final) if not (is_git_data(path) or has_log_name(path))}
    edited.update(path for path in late if not is_git_data(path))
    others, local = {*differing(final, after)}.difference(late), (StepKind.COMMAND, StepKind.FUNCTION)
    if not starts[-1].directory:  # in a test, the next task has its recorded files, with other ids and times
        others -= {path for path in final.keys() & after.keys() if final[path].size == after[path].size}
    tools = [each for each in task.points.values() if each.role == TOOL or kind_of_target(each.target) in local]
    for each in task.snapshots.values():
        is_by_tool = any(tool.before <= each.base < (tool.after or tool.before + 1) for tool in tools)
        if is_by_tool or each.begins or each is task.kept:
            others.update(each.changes)
    return before, edited, others


def has_writing_command(task: History) -> bool:
    """Returns whether files have changed during one of a task's commands."""
    commands = (each for each in task.points.values() if kind_of_target(each.target) is StepKind.COMMAND)
    return any(each.after not in (0, each.before) for each in commands)


def changes_at(task: History, call: int, current: Tree) -> Changes:
    """Returns the changes that a replayed task needs with a call's answer: the tool's, or any that it lacks."""
    if (point := task.points.get(call)) is None:
        return {}
    before = task.tree(point.before)
    if point.after:
        return changes(before, task.tree(point.after))
    paths = differing(current, before) if point.role == MODEL and not point.busy else []
    return {path: before.get(path) for path in paths if path in before or not is_bookkeeping(path)}


def _files(history: History, snapshot: Snapshot, exclusions: Exclusions) -> Tree:
    tree = history.tree(snapshot.position)
    if history.exclude == exclusions.patterns:
        return without(tree, exclusions.left_out)
    return {path: node for path, node in tree.items() if not exclusions.covers(path)}
