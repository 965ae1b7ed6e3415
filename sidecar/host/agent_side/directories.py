"""Finds the files that have changed in an agent's working directory, and in the paths that it was started with."""

from __future__ import annotations

import os
import re
import stat
import time
from collections import deque
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import NamedTuple

from bridge.admission import UNSEARCHED_NAMES, UNSEARCHED_ROOTS
from sidecar.base.system.processes import is_in_memory

ENTRIES_MAX = 2_000
"""How many entries a search reads below each root, the shallowest first."""
ROOTS_MAX = 8
DIRTY_MAX = 32
_DIRTY_NS = 40 * 10**9
"""Linux writes a dirty page back after 30 s."""
_FILE_CLOCK = 5
"""CLOCK_REALTIME_COARSE, from which files get their times."""
_OTHERS_VARIABLES = re.compile(
    r"DHP_.*|HOME|(OLD)?PWD|TMPDIR|XDG_.*|(CONDA|MAMBA|NVM|PYENV|npm)_.*|PYTHON.*|.*_ENV"
)


class Stamp(NamedTuple):
    """A file's time of change and its size; both 0 if it is missing."""

    changed_ns: int = 0
    size: int = 0


class Change(NamedTuple):
    """A changed file's size, the bytes that it has gained, and whether its file system has no disk."""

    size: int
    growth: int
    is_in_memory: bool


def stamp_of(path: str) -> Stamp:
    """Returns a file's stamp."""
    with suppress(OSError):
        return Stamp((found := os.lstat(path)).st_ctime_ns, found.st_size)
    return Stamp()


class Directories:
    """The files below some roots, as they were at the last search.

    Args:
        skipped: the directories that are left out.
    """

    def __init__(self, skipped: Collection[str]) -> None:
        self._skipped = tuple(f"{os.path.realpath(each)}/" for each in skipped)
        self._roots: list[str] = []
        self._in_memory: tuple[str, ...] = ()
        self._files: dict[str, Stamp] = {}
        self._dirty: list[str] = []
        self._since_ns = time.time_ns()

    def add(self, directory: str, arguments: Sequence[str], env: Mapping[str, str]) -> None:
        """Adds a process's working directory, and the absolute paths among its arguments and variables."""
        if commands := env.get("DHP_COMMANDS"):  # its parent has the keeper's files
            self._skipped = (*{*self._skipped, f"{os.path.dirname(commands)}/"},)
        values = [value for name, value in env.items() if not _OTHERS_VARIABLES.fullmatch(name)]
        named = (each.rpartition("=")[2] for each in (*arguments, *values))
        paths = [os.path.realpath(each) for each in named if each.startswith("/") and ":" not in each]
        for root in (directory, *(each for each in paths if not UNSEARCHED_ROOTS.fullmatch(each))):
            is_covered = f"{root}/".startswith((*self._skipped, *(f"{each}/" for each in self._roots)))
            is_full = os.path.isdir(root) and sum(map(os.path.isdir, self._roots)) >= ROOTS_MAX
            if not (is_covered or is_full):
                self._roots.append(root)
                self._in_memory += (root,) * is_in_memory(root)
                self._remember(self._files | dict(self._search(root)))

    def is_recent(self, stamp: Stamp) -> bool:
        """Returns whether a file has changed since the last call of ``changes`` or ``skip``."""
        return stamp.changed_ns >= self._since_ns

    def skip(self) -> None:
        """Leaves out all changes until now."""
        self._since_ns = time.time_ns()

    def changes(self, *, has_written: bool, has_dirtied: bool) -> dict[str, Change]:
        """Returns the files that have changed since the last call, among those that the agent may have changed.

        Args:
            has_written: the agent has written to some file, pipe or socket.
            has_dirtied: it has made a page on disk dirty. Otherwise it can only have written to dirty ones.
        """
        began_ns, before = time.clock_gettime_ns(_FILE_CLOCK), self._files
        found = {path: stamp_of(path) for path in self._dirty}
        for root in self._roots if has_dirtied else self._in_memory if has_written else ():
            found.update(self._search(root))
        new = {path: stamp for path, stamp in found.items() if stamp != before.get(path)}
        if not (has_written or has_dirtied):  # a write after the reading of the counters is found next time
            new = {path: stamp for path, stamp in new.items() if stamp.changed_ns < began_ns}
        changes = {
            path: Change(
                now.size, max(0, now.size - before.get(path, Stamp()).size), path.startswith(self._in_memory)
            )
            for path, now in new.items()
            if now.size and self.is_recent(now)
        }
        if new or has_dirtied:
            self._remember(found if has_dirtied else before | new)
        self._since_ns = max(self._since_ns, began_ns)
        return changes

    def _remember(self, files: dict[str, Stamp]) -> None:
        since_ns = time.time_ns() - _DIRTY_NS
        recent = sorted((stamp.changed_ns, path) for path, stamp in files.items() if stamp.changed_ns > since_ns)
        self._files, self._dirty = files, [path for _, path in recent[-DIRTY_MAX:]]

    def _search(self, root: str) -> Iterator[tuple[str, Stamp]]:
        queue, room = deque([root]), ENTRIES_MAX
        while queue:
            with suppress(OSError):
                found = os.lstat(path := queue.popleft())
                if stat.S_ISREG(found.st_mode):
                    yield path, Stamp(found.st_ctime_ns, found.st_size)
                elif stat.S_ISDIR(found.st_mode) and room and (path == root or not self._is_skipped(path)):
                    with os.scandir(path) as entries:
                        inside = [each.path for each in islice(entries, min(room, ENTRIES_MAX // 4))]
                    queue += inside
                    room -= len(inside)

    def _is_skipped(self, path: str) -> bool:
        is_system = path.count("/") == 1 and UNSEARCHED_ROOTS.fullmatch(path)
        return f"{path}/" in self._skipped or bool(is_system or UNSEARCHED_NAMES.fullmatch(os.path.basename(path)))
