"""The hook's own use of files and of sleep, below the functions that a program may have replaced.

A detector of blocking calls replaces ``os.readlink``, ``os.path.abspath``, ``time.sleep``, a buffered file's
``read`` and so on, and raises if an event loop calls them. The hook has to block there, because a report must
precede the use. So it calls the ``posix`` module directly, and these functions for the rest.
"""

import posix
import select
from _io import FileIO
from os import fsdecode
from os.path import join, normpath

from .lazy import Any

_LINKS_MAX = 40
_TYPE, _REGULAR, _DIRECTORY = 0o170000, 0o100000, 0o040000


def sleep(seconds: float) -> None:
    """Blocks this thread, or under gevent this greenlet."""
    select.select((), (), (), seconds)


def read(path: str, size: int = -1) -> bytes:
    """Returns a file's content, or its first bytes."""
    with FileIO(path) as file:
        return file.read(size)


def write(path: str, content: bytes) -> None:
    """Creates or overwrites a file."""
    with FileIO(path, "w") as file:
        while content:
            content = content[file.write(content) :]


def status(path: Any, *, follows: bool = True) -> "posix.stat_result | None":
    """Returns a file's status, or None if it has none."""
    try:
        return posix.stat(path, follow_symlinks=follows)
    except (OSError, ValueError):
        return None


def exists(path: Any) -> bool:
    """Like ``os.path.exists``."""
    return status(path) is not None


def isfile(path: Any) -> bool:
    """Like ``os.path.isfile``."""
    return (found := status(path)) is not None and found.st_mode & _TYPE == _REGULAR


def isdir(path: Any) -> bool:
    """Like ``os.path.isdir``."""
    return (found := status(path)) is not None and found.st_mode & _TYPE == _DIRECTORY


def _rooted(path: Any) -> str:
    name = fsdecode(path)
    return name if name.startswith("/") else join(posix.getcwd(), name)


def abspath(path: Any) -> str:
    """Like ``os.path.abspath``, but always returns text."""
    return normpath(_rooted(path))


def realpath(path: Any) -> str:
    """Like ``os.path.realpath``, but always returns text."""
    resolved, names, links = "/", _rooted(path).split("/"), 0
    while names:
        step = normpath(join(resolved, names.pop(0)))
        try:
            target = posix.readlink(step) if links < _LINKS_MAX else ""
        except OSError:  # it is no link
            target = ""
        if target:
            resolved, links = "/" if target.startswith("/") else resolved, links + 1
            names[:0] = target.split("/")
        else:
            resolved = step
    return resolved
