"""A store's use of its disk: the reserve, the limit on the WAL, the admission of new tasks, and shrinking.

Even a deletion needs free space: it is written to the WAL first, and the WAL can start again only after the
database has grown by the pages that it holds. So a file beside the store, the reserve, occupies that much space
and ``RESERVE_BYTES`` more. As the disk fills, writes stop in this order:

1. New tasks, when only the headroom is left (or at ``store.bytes_max``). Running tasks use the headroom to finish.
2. Writes to unfinished tasks, when they would need the reserve.
3. Writes to finished tasks, such as the order to erase one, when they would need more than half of it.

Deletions, checkpoints and opening the store may use all of it.
"""

from __future__ import annotations

import errno
import os
import sqlite3
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from enum import IntEnum
from pathlib import Path
from typing import Final, NamedTuple, TypeVar

from sidecar.base.errors import StoreFull
from sidecar.base.util.files import opened
from sidecar.base.util.host import FileStat, allocate, stat_file
from sidecar.store.sqlite import wal
from sidecar.store.sqlite.connection import LOG_BYTES, PART_BYTES, auxiliary_path, is_full, preallocate_wal

T = TypeVar("T")

MIB: Final = 1 << 20
PAGE_BYTES: Final = 4096
RESERVE_BYTES: Final = MIB
INDEX_BYTES: Final = 64 << 10
"""Enough for the WAL's index, which the first connection creates and the last one deletes."""

HEADROOM_BYTES_MAX: Final = 64 * MIB
"""The headroom is a sixteenth of the file system, up to this size."""

BYTES_MAX: Final = "bytes_max"
"""The key in the ``meta`` table that holds ``store.bytes_max``, so that workers obey it too."""


# -----------------------------------------------------------------------------------------------------------------
# The reserve.


def resize_reserve(path: Path, size: int) -> None:
    """Makes the reserve of the store at ``path`` occupy ``size`` bytes.

    Raises:
        OSError: the disk lacks the space, or the file cannot be written.
    """
    with opened(auxiliary_path(path, "reserve"), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC) as file:
        reserved = os.fstat(file).st_size
        if size < reserved:
            os.ftruncate(file, size)
        elif size > reserved:
            allocate(file, size)


def with_reserve(path: Path, action: Callable[[], T]) -> T:
    """Runs a repeatable action. If it finds the disk full, runs it again with the space of the store's reserve."""
    try:
        return action()
    except Exception as error:
        if not (is_full(error) and (reserved := _reserve_size(path))):
            raise
    resize_reserve(path, 0)
    try:
        return action()
    finally:
        _refill(path, reserved, leaving=INDEX_BYTES)  # before another program takes the rest


def _refill(path: Path, size: int, leaving: int = 0) -> None:
    """Resizes the reserve as far as the disk allows."""
    with suppress(OSError):
        resize_reserve(path, min(size, max(0, _available(path) - leaving)))


def _reserve_size(path: Path) -> int:
    return _size(auxiliary_path(path, "reserve"))


def _available(path: Path) -> int:
    return _reserve_size(path) + _disk(path)[0]


def _size(file: Path) -> int:
    try:
        return stat_file(file).size
    except FileNotFoundError:
        return 0


def _padded(wal_size: int) -> int:
    return wal_size + -wal_size % PART_BYTES


def _disk(path: Path) -> tuple[int, int]:
    """Returns the free and the total bytes of a store's file system. One without a size counts as unlimited."""
    found = os.statvfs(path.parent)
    return (found.f_bavail * found.f_frsize, found.f_blocks * found.f_frsize) if found.f_blocks else (1 << 50,) * 2


# -----------------------------------------------------------------------------------------------------------------
# Measurement.


_PAGES = f"""
SELECT page_count * page_size, freelist_count * page_size, auto_vacuum,
    (SELECT CAST(value AS INTEGER) FROM meta WHERE name = '{BYTES_MAX}')
FROM pragma_page_count, pragma_freelist_count, pragma_page_size, pragma_auto_vacuum
"""  # noqa: S608


class Usage(NamedTuple):
    """A store's sizes, in bytes.

    Attributes:
        file: the database file.
        wal: the WAL file.
        used: the pages that hold content, including those that are only in the WAL.
        unused: the free pages inside the database.
        limit: ``store.bytes_max``, or 0.
        free, capacity: of the file system.
        shrinks: free pages can be given back one by one. A store of release 0.1 must be rebuilt for that.
    """

    file: int
    wal: int
    used: int
    unused: int
    limit: int
    free: int
    capacity: int
    shrinks: bool

    @classmethod
    def measure(cls, connection: sqlite3.Connection, path: Path) -> Usage:
        """Measures a store, as the connection's open transaction sees it."""
        size, unused, vacuum, limit = connection.execute(_PAGES).fetchone()
        files = _size(path), _size(auxiliary_path(path, "wal"))
        return cls(*files, size - unused, unused, limit or 0, *_disk(path), bool(vacuum))

    @property
    def pending_growth(self) -> int:
        """The growth of the database file at the next checkpoint."""
        return max(0, self.used + self.unused - self.file)

    @property
    def pending_shrinkage(self) -> int:
        """The bytes by which the next complete checkpoint cuts the database file."""
        return max(0, self.file - self.used - self.unused)

    @property
    def disk_is_full(self) -> bool:
        """Whether no more than the headroom is left."""
        return self.free + self.unused < min(HEADROOM_BYTES_MAX, self.capacity // 16)

    @property
    def refusal(self) -> StoreFull | None:
        """The error for a new task, or None if there is room for one."""
        if self.disk_is_full:
            return StoreFull(
                f"new tasks cannot be written: the store's disk is full ({self.free / MIB:.1f} MiB are free)",
                "free some space there, or delete finished tasks",
            )
        if 0 < self.limit <= self.used:
            return StoreFull(
                f"new tasks cannot be written: the store is full (store.bytes_max is {self.limit / MIB:.1f} MiB)",
                "raise the limit, or delete finished tasks",
            )
        return None


# -----------------------------------------------------------------------------------------------------------------
# The writer's side: the steps before and after each commit.
#
# With plenty of space they cost a comparison, and the reserve is as large as the WAL, which bounds the database's
# growth. Below ``LOW_BYTES`` every transaction is measured, and reserves its growth before it commits.


LOW_BYTES: Final = 256 * MIB
LOW_S: Final = 10.0
"""How long the disk counts as nearly full after a write has failed. Free space does not reflect quotas."""

LOG_BYTES_MIN: Final = 64 << 10
MEASURE_S: Final = 1.0
REBUILD_BYTES_MAX: Final = 32 * MIB
"""The most content that is rewritten in one transaction, to make a store of release 0.1 shrink."""


class Need(IntEnum):
    """The kind of a write, as the number of bytes that it must leave in the reserve."""

    ORDINARY = RESERVE_BYTES
    ESSENTIAL = RESERVE_BYTES // 2
    FREEING = 0


class Space:
    """Manages the disk space for one writing connection. Call it only during that writer's turn.

    Attributes:
        low: the disk is nearly full.
        wal_limit: the size beyond which the WAL is checkpointed.
    """

    def __init__(self, path: Path) -> None:
        self.low, self.wal_limit = False, LOG_BYTES
        self._path, self._log = path, auxiliary_path(path, "wal")
        self._limited = self._reserve_released = self._truncate = self._rebuild = self._shrinking = False
        self._wal_size, self._next_check_at, self._low_until = 0, 0.0, 0.0

    def stale(self) -> None:
        """Makes the next transaction measure the store and adapt the reserve first."""
        self._next_check_at = 0.0

    def on_begin(self, connection: sqlite3.Connection, log: FileStat | None) -> None:
        """Prepares for a transaction that has just begun."""
        if time.monotonic() > self._next_check_at or (log is not None and log.size != self._wal_size):
            self._measure(connection)
        if log is not None and log.size < self.wal_limit >= PART_BYTES:
            preallocate_wal(self._log, log)
            self._wal_size = _padded(self._wal_size)  # the reserve already covers the padding

    def admit(self, connection: sqlite3.Connection, *, limited: bool = True) -> None:
        """Raises StoreFull if the disk has no room for a new task or, with ``limited``, the limit is reached."""
        if self.low or self._limited:
            usage = Usage.measure(connection, self._path)
            if (refusal := usage.refusal) and (limited or usage.disk_is_full):
                raise refusal

    def before_commit(self, connection: sqlite3.Connection, need: Callable[[], Need], *, retry: bool) -> None:
        """Reserves the space that the checkpoint of the open transaction will take.

        Args:
            connection: the writer's connection.
            need: returns the kind of the transaction.
            retry: it has failed once, so it also gets the part of the reserve that its kind may use.

        Raises:
            OSError: the disk is full; the transaction must be rolled back.
        """
        if self.low:
            size = need() + Usage.measure(connection, self._path).pending_growth
            if size > _available(self._path):
                raise OSError(errno.ENOSPC, "the disk is full")  # even for root, which has reserved blocks
            if retry or size > _reserve_size(self._path):
                resize_reserve(self._path, size)
            self._reserve_released = retry

    def after_commit(self, connection: sqlite3.Connection, log: FileStat | None) -> None:
        """Checkpoints the WAL if that is due. It never raises: the commit is durable, and the next one retries."""
        size = log.size if log else 0
        reserve_used, self._reserve_released = self._reserve_released, False
        if size <= self.wal_limit and not (self._truncate or reserve_used):
            return
        with suppress(sqlite3.Error, OSError):
            if self._rebuild:
                self._rebuild = False
                connection.executescript("PRAGMA temp_store=MEMORY; PRAGMA auto_vacuum=INCREMENTAL; VACUUM")
            self._truncate |= size > 2 * LOG_BYTES or (self.low and size > self.wal_limit)
            self._checkpoint(connection)
            self._measure(connection)

    def make_room(self, connection: sqlite3.Connection) -> None:
        """Gives the WAL's space back, after a write has found the disk full."""
        self._truncate = True
        with suppress(sqlite3.Error, OSError):
            self._checkpoint(connection)
        self._low_until = time.monotonic() + LOW_S
        self._measure(connection)

    @contextmanager
    def deleting(self, connection: sqlite3.Connection, *, overwrite: bool) -> Iterator[None]:
        """Lets the block delete a large row on a nearly full disk, by not overwriting the pages that it frees.

        Those writes would take as much of the WAL as the row has, and ``shrink`` removes the pages anyway. A store
        that cannot shrink keeps them, so it still overwrites content that must vanish (``overwrite``).
        """
        if self.low and (not overwrite or Usage.measure(connection, self._path).shrinks):
            connection.execute("PRAGMA secure_delete=FAST")
        try:
            yield
        finally:
            connection.execute("PRAGMA secure_delete=ON")

    def shrink(self, connection: sqlite3.Connection, *, fully: bool) -> bool:
        """Gives some free pages back to the file system, in the open transaction. Returns whether more are left.

        Args:
            connection: the writer's connection.
            fully: shrink even if few pages are free, and then empty the WAL, so that no deleted content is left.
        """
        usage = Usage.measure(connection, self._path)
        if not (fully or self._shrinking or self.low or usage.unused > max(PART_BYTES, usage.used // 8)):
            return False
        if usage.shrinks and usage.unused:
            for _ in range(min(usage.unused, self.piece_bytes) // PAGE_BYTES or 1):
                connection.execute("PRAGMA incremental_vacuum(1)")  # sqlite3 would stop after one page anyway
        # Go on to the end, because the file gets smaller only with the checkpoint that follows it.
        self._shrinking = usage.shrinks and bool(Usage.measure(connection, self._path).unused)
        if self._shrinking:
            return True
        self._rebuild = not usage.shrinks and usage.used < min(REBUILD_BYTES_MAX, usage.unused, usage.free // 3)
        self._truncate |= fully or usage.shrinks or self._rebuild
        return False

    def request_truncation(self) -> None:
        """Makes the next commits checkpoint and empty the WAL, until that has succeeded."""
        self._truncate = True

    @property
    def piece_bytes(self) -> int:
        """How much one transaction of a deletion may write."""
        return min(MIB, max(LOG_BYTES_MIN, self.wal_limit // 2))

    @property
    def is_truncated(self) -> bool:
        """Whether the last requested truncation of the WAL has happened. A reader can delay it."""
        return not self._truncate

    def close(self) -> None:
        """Leaves room for the checkpoint with which SQLite closes its last connection."""
        if _reserve_size(self._path) > RESERVE_BYTES:
            resize_reserve(self._path, RESERVE_BYTES)

    def _measure(self, connection: sqlite3.Connection) -> None:
        """Adapts the WAL's limit and the reserve to the free space."""
        usage = Usage.measure(connection, self._path)
        self.low, self._limited = usage.free < LOW_BYTES or time.monotonic() < self._low_until, bool(usage.limit)
        self._wal_size, self._next_check_at = usage.wal, time.monotonic() + MEASURE_S
        share = min(usage.free, usage.limit or usage.free) // 8
        self.wal_limit = max(LOG_BYTES_MIN, min(LOG_BYTES, share - share % PART_BYTES))
        connection.execute(f"PRAGMA journal_size_limit={self.wal_limit}")
        growth = (
            usage.pending_growth if self.low else max(usage.pending_growth, min(_padded(usage.wal), LOG_BYTES))
        )
        _refill(self._path, RESERVE_BYTES + growth)

    def _checkpoint(self, connection: sqlite3.Connection) -> None:
        if with_reserve(self._path, lambda: wal.checkpoint(connection, self._path)) and self._truncate:
            wal.truncate(connection)
            self._truncate = _size(self._log) > LOG_BYTES_MIN // 8
