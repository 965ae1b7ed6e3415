"""The files that a command leaves outside the snapshots: stores small temporary ones, and lists the others.

All functions block.
"""

from __future__ import annotations

import os
import stat
import tempfile
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bridge.workspace.tree import escaped, unescaped
from sidecar.recording.commands import holds, time_of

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
) -> str:
    """Writes ``Result.files``. Returns the path of one that cannot be written, or ""."""
    at = 0
    for name, mode, size in files:
        path = unescaped(name) if isinstance(name, str) else "".join(named[name : name + 1])
        if isinstance(name, str) and str(Path(path).parent) not in temporary:  # an export may name any path
            return name
        try:
            descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_NOFOLLOW, mode & 0o777)
            with os.fdopen(descriptor, "wb") as file:
                file.write(content[at : at + size])
        except OSError:
            return escaped(path) or "a temporary file"
        at += size
    return ""


def listed(written: Sequence[str], root: str, *, all_of_them: bool) -> list[list[Any]]:
    """Returns ``Result.left``. A path inside the root is relative, since another host may have it elsewhere."""
    return [
        [escaped(path.removeprefix(f"{root}/")), time_of(path)]
        for path in (written if all_of_them else written[-LISTED_MAX:])
    ]


def missing(left: Sequence[Sequence[Any]], root: str, *, exactly: bool) -> list[str]:
    """Returns the paths in ``Result.left`` that are not as the command has left them."""
    return [path for path, time in left if not holds(str(Path(root, unescaped(path))), time, exactly=exactly)]
