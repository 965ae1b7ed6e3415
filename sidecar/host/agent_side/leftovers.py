"""The files that a command leaves outside the snapshots: stores small temporary ones, and lists the others.

All functions block.
"""

from __future__ import annotations

import errno
import os
import re
import stat
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple

from bridge.admission import CACHES
from bridge.workspace.tree import escaped, unescaped

DIRECTORY = 1
"""In place of a time in ``Result.left``: a directory's time changes with what is in it."""
FILES_MAX, FILE_BYTES_MAX = 8, 64 << 10
LISTED_MAX = 32
"""With a workspace, the newest paths stand for the others: a package is not half there on another machine."""


class _Written(NamedTuple):
    """A path that a command has written, and its ``time_of`` afterwards."""

    path: str
    time_ns: int

    def importance(self) -> tuple[bool, bool, bool]:
        """Ranks a path that exists above a removed one, a file above a directory, and any path above a cache."""
        exists, is_file = self.time_ns > 0, self.time_ns > DIRECTORY
        return exists, is_file, not re.fullmatch(CACHES, self.path)


def time_of(path: str) -> int:
    """Returns a path's time as ``Result.left`` has it: 0 if it is missing, ``DIRECTORY`` for a directory."""
    try:
        found = os.lstat(path)
    except (OSError, ValueError):
        return 0
    return DIRECTORY if stat.S_ISDIR(found.st_mode) else max(DIRECTORY, found.st_mtime_ns)


def holds(path: str, time_ns: int, *, exactly: bool = False) -> bool:
    """Returns whether a path is as a command has left it, or else has been written since."""
    now = time_of(path)
    return now == time_ns if exactly or not time_ns else now >= time_ns


def times_of(paths: Sequence[str]) -> list[int]:
    """Returns ``time_of`` for each path."""
    return [*map(time_of, paths)]


def undone(tracked: Mapping[tuple[int, str], tuple[str, int]]) -> list[tuple[int, str]]:
    """Returns the keys of the paths and times for which ``holds`` is false."""
    return [key for key, each in tracked.items() if not holds(*each)]


def temporary_directories(own: str) -> set[str]:
    """Returns the directories in which a command with this ``TMPDIR`` may make temporary files."""
    known = (own, os.environ.get("TMPDIR"), "/tmp", "/var/tmp", "/dev/shm")  # noqa: S108
    return {os.path.realpath(each) for each in known if each}


def collect(
    scratch: Collection[str], named: Sequence[str], times: Sequence[int]
) -> tuple[list[list[Any]], bytes, set[str]]:
    """Returns ``Result.files``, their content, and their paths.

    Args:
        scratch: the temporary paths that the command has written.
        named: the paths that the agent has added to the command.
        times: the ``time_of`` each named path before the command.
    """
    changed = {path: at for at, path in enumerate(named) if time_of(path) != times[at]}
    files, content, paths = list[list[Any]](), b"", set[str]()
    for path in [*changed, *sorted(set(scratch) - changed.keys())]:
        with suppress(OSError):
            found = os.lstat(path)
            if stat.S_ISREG(found.st_mode) and found.st_size <= FILE_BYTES_MAX and len(files) < FILES_MAX:
                data = Path(path).read_bytes()
                files.append([changed.get(path, escaped(path)), stat.S_IMODE(found.st_mode), len(data)])
                content += data
                paths.add(path)
    return files, content, paths


def restore(
    files: Sequence[Sequence[Any]], content: bytes, named: Sequence[str], temporary: Collection[str]
) -> list[str]:
    """Writes the files of ``Result.files`` that differ on disk, and returns their paths.

    Raises:
        OSError: a file cannot be written.
    """
    at, written = 0, []
    for name, mode, size in files:
        path = unescaped(name) if isinstance(name, str) else "".join(named[name : name + 1])
        if isinstance(name, str) and str(Path(path).parent) not in temporary:  # an export may name any path
            raise PermissionError(errno.EPERM, "not a temporary file", path)
        with os.fdopen(os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, mode & 0o777), "r+b") as file:
            if file.read(size + 1) != content[at : at + size]:
                file.seek(0)
                file.truncate(file.write(content[at : at + size]))
                written.append(path)
        at += size
    return written


def listed(written: Sequence[str], root: str, *, has_workspace: bool) -> list[list[Any]]:
    """Returns ``Result.left``. A path in the workspace is relative, since another host may have that elsewhere."""
    found = [_Written(path, time_of(path)) for path in written]
    if not has_workspace:
        return [[escaped(path), time] for path, time in found]
    found.sort(key=_Written.importance)
    return [[escaped(path.removeprefix(f"{root}/")), time] for path, time in found[-LISTED_MAX:]]


def missing(left: Sequence[Sequence[Any]], root: str, rewritten: Collection[str], *, exactly: bool) -> list[str]:
    """Returns the paths in ``Result.left`` that are not as the command has left them.

    A ``rewritten`` path is newer than the command has left it, but has the content of an earlier command.
    """
    paths = ((name, str(Path(root, unescaped(name))), time) for name, time in left)
    return [
        name
        for name, path, time in paths
        if (path in rewritten and time > DIRECTORY) or not holds(path, time, exactly=exactly)
    ]
