"""The files that a command leaves outside the snapshots: stores small temporary ones, and lists the others.

All functions block.
"""

from __future__ import annotations

import errno
import os
import re
import stat
import tempfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bridge.calls.coding_agents import CACHES
from bridge.workspace.tree import escaped, unescaped
from sidecar.recording.commands import DIRECTORY, holds, time_of

FILES_MAX, FILE_BYTES_MAX = 8, 64 << 10
LISTED_MAX = 32
"""With a workspace, the newest paths stand for the others: a package is not half there on another machine."""


def temporary_directories(env: Mapping[str, str]) -> set[str]:
    """Returns the directories in which a command with these variables may make temporary files."""
    known = (env.get("TMPDIR"), tempfile.gettempdir(), "/tmp", "/var/tmp", "/dev/shm")  # noqa: S108
    return {os.path.realpath(each) for each in known if each}


def resolved(paths: Sequence[str]) -> list[str]:
    """Returns paths as the observer sees them."""
    return [*map(os.path.realpath, paths)]


def collect(
    scratch: Collection[str], named: Sequence[str], times: Sequence[int]
) -> tuple[list[list[Any]], bytes, set[str]]:
    """Returns ``Result.files``, their content, and their paths.

    Args:
        scratch: the temporary paths that the command has written.
        named: the paths that the agent has added to the command.
        times: theirs before the command.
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
    """Writes those of ``Result.files`` that differ, and returns their paths.

    Raises:
        OSError: one cannot be written.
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
    found = [(path, time_of(path)) for path in written]
    if not has_workspace:
        return [[escaped(path), time] for path, time in found]
    found.sort(key=lambda each: (each[1] > 0, each[1] > DIRECTORY, not re.fullmatch(CACHES, each[0])))
    return [[escaped(path.removeprefix(f"{root}/")), time] for path, time in found[-LISTED_MAX:]]


def missing(left: Sequence[Sequence[Any]], root: str, rewritten: Collection[str], *, exactly: bool) -> list[str]:
    """Returns the paths in ``Result.left`` that are not as the command has left them.

    A ``rewritten`` one is newer than that, but has the content of an earlier command.
    """
    paths = ((name, str(Path(root, unescaped(name))), time) for name, time in left)
    return [
        name
        for name, path, time in paths
        if (path in rewritten and time > DIRECTORY) or not holds(path, time, exactly=exactly)
    ]
