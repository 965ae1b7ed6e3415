"""Access to a database file that preserves SQLite's POSIX locks.

When a process closes any descriptor of a file, it loses all its POSIX locks on that file. Another process could
then believe that it holds the last connection and delete the WAL. So an existing database is never opened outside
SQLite; it is inspected through one of SQLite's own descriptors.
"""

from __future__ import annotations

import errno
import os
from collections.abc import Callable
from contextlib import closing, suppress
from pathlib import Path
from typing import Final, TypeVar

from sidecar.errors import StoreUnavailable
from sidecar.store.connect import connect
from sidecar.store.place import place_of

T = TypeVar("T")

_OWN: Final = Path("/proc/self/fd")


def create(path: Path) -> None:
    """Creates an empty database file with mode 0600, unless the file exists.

    Raises:
        OSError: the file cannot be created.
    """
    with suppress(FileExistsError):
        os.close(os.open(path.resolve(), os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))


def through(path: Path, look: Callable[[int], T]) -> T:
    """Calls ``look`` with one of SQLite's descriptors for the database and returns its result.

    ``look`` must not close the descriptor or change its offset.

    Raises:
        StoreUnavailable: the file was replaced during the call.
        sqlite3.Error, OSError: the caller must translate them.
    """
    permitted(path, os.R_OK)
    with closing(connect(path, readonly=True)):
        place = place_of(path)
        for link in _OWN.iterdir():
            # Another thread may close a descriptor and reuse its number for a different file.
            with suppress(OSError):
                if _place(descriptor := int(link.name)) == place:
                    found = look(descriptor)
                    if _place(descriptor) == place:
                        return found
    raise StoreUnavailable(f"{path} was replaced while it was being opened", "open it again")


def permitted(path: Path, mode: int) -> None:
    """Checks that this process may access the database in the given ``os.access`` mode.

    SQLite would only report that it cannot open the file, or would silently open it read-only.

    Raises:
        OSError: access is denied.
    """
    if not os.access(path, mode, effective_ids=True):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), str(path))


def _place(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino
