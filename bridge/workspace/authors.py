"""Finds the changes that a lost run cannot have made. A restore must not undo them without a review.

A file does not show who changed it, but its status time shows when, and no program can set that time.

The time is compared with the run's last sign of life: the end of the agent's last process below a keeper, or
else the end of its stream, or the sidecar's last heartbeat. A missing path has the time of its directory.
"""

from __future__ import annotations

from collections.abc import Mapping
from stat import S_IMODE, S_ISREG

from bridge.step_kinds import StepKind, kind_of_target
from bridge.workspace.content import BYTES_MAX
from bridge.workspace.git import is_bookkeeping, is_stored
from bridge.workspace.history import TICK_MS, CallPoint, History, Wait
from bridge.workspace.tree import Node, Tree, differing, escaped, is_directory, is_git_data, same

Times = Mapping[str, int]
"""When paths were last changed, in nanoseconds since 1970 UTC. A missing path has the time of its directory."""

COMMAND_SLACK_NS = 250_000_000
NEW_FILE_MODE, NEW_DIRECTORY_MODE = 0o600, 0o700
"""The permissions of a node while a restore creates it."""


def is_work(path: str, *nodes: Node | None) -> bool:
    """Returns whether a change of a path, from and to some nodes, may be a person's work."""
    return not (is_bookkeeping(path) or (is_git_data(path) and any(map(is_directory, nodes))))


def last_seen(history: History, directory: str) -> Tree:
    """Returns the files as a task has last seen them in a directory; none if it has never been there."""
    seen = [each.position for each in history.snapshots.values() if each.directory == directory]
    return history.tree(seen[-1] if seen else 0)


def alive_until(history: History, sign_ns: int) -> int:
    """Returns until when a run may have changed files, given its last sign of life or 0.

    A command that was interrupted may have been writing right until its end, which came between two heartbeats.
    """
    run = max((each.run for each in history.points.values()), default=0)
    points = (
        each
        for each in history.points.values()
        if each.run == run and kind_of_target(each.target) is StepKind.COMMAND
    )
    return sign_ns + COMMAND_SLACK_NS if sign_ns and any(not each.ended_at for each in points) else sign_ns


def after_death(seen: Tree, current: Tree, times: Times, alive_ns: int) -> list[str]:
    """Returns the paths that were changed after the last sign of a run's life.

    Args:
        seen: the files at the run's last snapshot.
        current: the files now.
        times: of the paths at which they differ.
        alive_ns: the time of that sign.
    """
    late = [path for path in differing(seen, current) if times[path] > alive_ns]
    has_objects = any(map(is_stored, late))

    def is_staging(path: str) -> bool:  # git rewrites its index whenever it looks, but then keeps its size
        is_index = path.endswith("/index") and path in seen and path in current
        return is_index and (has_objects or seen[path].size != current[path].size)

    return [path for path in late if is_work(path, seen.get(path), current.get(path)) or is_staging(path)]


def is_being_restored(node: Node | None, target: Node | None) -> bool:
    """Returns whether an interrupted restore may have left a path in this state."""
    if node is None or same(node, target):
        return True
    if is_directory(node):
        return S_IMODE(node.mode) == NEW_DIRECTORY_MODE
    return S_IMODE(node.mode) == NEW_FILE_MODE and target is not None and node.size <= target.size


def is_saved(history: History, path: str, node: Node | None) -> bool:
    """Returns whether one of a task's snapshots has a path in this state."""
    return any(path in each.changes and same(each.changes[path], node) for each in history.snapshots.values())


def while_waiting(history: History, current: Tree, times: Times) -> list[str]:
    """Returns the paths that were changed while the run did nothing but wait for a model.

    A file that the run was writing just before such a call is left out, because its writer may have gone on.
    Only the paths in ``times`` are considered.
    """
    found = set[str]()
    for wait in history.waits.values():
        snapshot, before = history.snapshots[wait.before], history.tree(wait.before)
        recent = () if snapshot.begins is not None else snapshot.changes
        found.update(
            path
            for path, changed_ns in times.items()
            if _is_within(wait, changed_ns) and not same(before.get(path), current.get(path))
            if path not in wait.open_files and (path not in recent or is_git_data(path))
            if is_work(path, before.get(path), current.get(path))
        )
    return sorted(found)


def wait_of_edit(history: History, path: str, node: Node | None) -> CallPoint | None:
    """Returns the answered model call during which an ordinary file got its content, if there is one.

    A new file may be a tool's temporary one, so it counts only if nothing else was at work.
    """
    if node is None or not S_ISREG(node.mode) or node.size > BYTES_MAX or is_git_data(path):
        return None
    written_ms = node.mtime_ns // 10**6
    for point in history.points.values():
        if point.wait_ms and point.wait_ms[0] - TICK_MS <= written_ms <= point.wait_ms[1]:
            old = history.tree(point.before).get(path)
            if not same(old, node) and (old or (point.was_idle and written_ms < point.wait_ms[1] - TICK_MS)):
                return point
    return None


def comes_back(history: History, path: str, node: Node | None) -> bool:
    """Returns whether a re-run gets an edit back: at a later model call, or else at the end of its turn."""
    steps = (each for each in history.snapshots.values() if each.begins is None)
    saved = [each.changes[path] for each in steps if path in each.changes]
    if wait_of_edit(history, path, node) is None or not all(same(each, node) for each in saved):
        return False
    last = max((each.before for each in history.points.values() if each.was_idle), default=0)
    return not saved or same(history.tree(last).get(path), node)


def moved_while_waiting(history: History, repository: str, log_bytes: int, changed_ns: int) -> bool:
    """Returns whether the reflog of an outer repository, given by its size and time, has grown in such a wait."""
    earlier = (each for each in history.waits.values() if each.reflogs.get(escaped(repository)) != log_bytes)
    return any(_is_within(each, changed_ns) for each in earlier)


def _is_within(wait: Wait, changed_ns: int) -> bool:
    return wait.until is None or changed_ns < (wait.until - TICK_MS) * 10**6
