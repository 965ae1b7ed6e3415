"""Late writes: an agent's writes just after a turn has ended, as when it appends its answer to a history file.

No snapshot of that turn has them, but its replay makes them again. The next turn in the directory finds them by
their modification times.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Final, NamedTuple

from bridge.admission import has_log_name
from bridge.jsontext import Json
from bridge.workspace.history import FIRST_TURN, History
from bridge.workspace.tree import Tree, escaped, same

DELAY_MS_MAX: Final = 10_000
"""A change that comes later than this after a turn's end is not that turn's write."""
PROMPT_MS: Final = 100
"""A delay up to this is not stored, because every replay waits longer than that for the files to settle."""
WRITES_MAX: Final = 256


class LateWrites(NamedTuple):
    """The recent late writes in one directory.

    Attributes:
        delay_ms: how long after its turn the last of them came, or 0 if that is at most ``PROMPT_MS``.
        files: by path, the task and the modification time; oldest first.
    """

    delay_ms: int
    files: Mapping[str, Sequence[Any]]

    def after_pause(self, task: str, tree: Tree, ended_ns: int, until_ns: int) -> LateWrites:
        """Returns these writes plus those that were made in the pause after a task's turn.

        Args:
            task: the last one that has used the directory.
            tree: the files with which the next turn begins.
            ended_ns: when that task's turn has ended.
            until_ns: when the next turn begins, or the agent was restarted before that.
        """
        last_ns = min(until_ns, ended_ns + DELAY_MS_MAX * 10**6)
        times = {path: node.mtime_ns for path, node in tree.items() if ended_ns < node.mtime_ns <= last_ns}
        times = {path: time for path, time in times.items() if not has_log_name(path)}
        delay_ms = (max(times.values(), default=ended_ns) - ended_ns) // 10**6
        if until_ns - ended_ns < 2 * self.delay_ms * 10**6:  # a write may still be to come
            delay_ms = max(delay_ms, self.delay_ms)
        files = [(path, each) for path, each in self.files.items() if path not in times]
        files += [(path, (task, time)) for path, time in times.items()]
        return LateWrites(delay_ms if delay_ms > PROMPT_MS else 0, dict(files[-WRITES_MAX:]))

    def members(self, previous: str, tree: Tree) -> Json:
        """Returns the members of a snapshot that begins the turn after task ``previous`` in its conversation."""
        paths = [
            escaped(path) for path, (task, time) in self.files.items()
            if task == previous and path in tree and tree[path].mtime_ns == time
        ]  # fmt: skip
        return {name: value for name, value in (("late_ms", self.delay_ms), ("late", paths)) if value}


def has_followed(previous: History, task: History) -> bool:
    """Returns whether a task began after the late writes of ``previous``. If not, its own snapshots have them."""
    ends = [each.at for each in previous.snapshots.values()]
    return all(max(ends, default=0) + task.late_ms < each.at for each in task.starts(FIRST_TURN)[:1])


def longest_wait_s(task: History) -> float:
    """Returns how long to wait for the late writes before a task. One may be a person's, and never come."""
    return 2 * task.late_ms / 1000 + 1


def are_made(task: History, ended: Tree, current: Tree) -> bool:
    """Returns whether a replay has made the late writes before a task.

    A replay may write other ids and times, so a file needs only its recorded size, and must have changed.

    Args:
        task: the one that follows those writes.
        ended: the files with which the replayed task has ended.
        current: the files now.
    """
    if not (task.late_paths and (starts := task.starts(FIRST_TURN))):
        return False
    wanted = task.tree(starts[-1].position)
    paths = [path for path in wanted.keys() & task.late_paths if not same(wanted[path], ended.get(path))]
    return all(
        path in current and current[path].size == wanted[path].size and not same(current[path], ended.get(path))
        for path in paths
    )
