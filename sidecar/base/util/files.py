"""Opening and flushing files, cleaning up after an open that fails halfway, and checking an open store."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

from sidecar.base.errors import StoreUnavailable
from sidecar.base.util.host import flush


@contextmanager
def opened(path: Path | str, flags: int, *, dir_fd: int | None = None) -> Iterator[int]:
    """Provides a file's descriptor, and closes it afterwards. Only its owner can use a file that this creates."""
    descriptor = os.open(path, flags, 0o600, dir_fd=dir_fd)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


@contextmanager
def on_failure(clean_up: Callable[[], None]) -> Iterator[None]:
    """Calls ``clean_up`` if the block raises anything, and lets the exception pass."""
    try:
        yield
    except BaseException:
        clean_up()
        raise


def sync(path: Path) -> None:
    """Flushes a file, or a directory's list of names, to the disk."""
    with opened(path, os.O_RDONLY) as descriptor:
        flush(descriptor)


def check_open(store: object, pid: int, *, is_closed: bool) -> None:
    """Raises StoreUnavailable if a store that process ``pid`` opened is closed, or was inherited by a fork."""
    if is_closed:
        raise StoreUnavailable(f"{store}: the store is closed", "open it again")
    if os.getpid() != pid:
        message = f"{store} was opened by process {pid}, of which this one is a fork"
        raise StoreUnavailable(message, "open the store in the process that uses it")
