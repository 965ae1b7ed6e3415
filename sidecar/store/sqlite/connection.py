"""SQLite connections and the database file: opening, error translation, file checks and WAL preallocation."""

from __future__ import annotations

import errno
import os
import sqlite3
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Final, TypeVar
from urllib.parse import quote

from sqlalchemy import Connection, Engine, create_engine, event
from sqlalchemy.exc import DBAPIError, SQLAlchemyError
from sqlalchemy.pool import NullPool, QueuePool

from sidecar.base.config.store_url import redacted
from sidecar.base.errors import (
    ConfigError,
    SidecarError,
    StoreCorrupt,
    StoreError,
    StoreFull,
    StoreReadOnly,
    StoreUnavailable,
)
from sidecar.base.util.files import on_failure, opened
from sidecar.base.util.host import FileStat, open_descriptors, stat_file
from sidecar.store import sealing

T = TypeVar("T")


def file_identity(path: Path | bytes) -> tuple[int, int]:
    """Returns (device, inode) of the file at a path. Raises the same errors as ``stat_file``."""
    return stat_file(path).identity


# -----------------------------------------------------------------------------------------------------------------
# SQLite connections: store paths, pragmas and SQLAlchemy engines.
#
# SQLite runs in WAL mode with ``synchronous=FULL``: a commit returns after its fsync, and readers never wait for
# the writer. Transactions are begun explicitly, because the driver's implicit BEGIN comes too late for a
# conditional write.
#
# Automatic checkpoints are off; ``wal`` says why.


BUSY_TIMEOUT_MS = 2000
STATEMENTS_CACHED = 256


def path_of(url: str | Path) -> Path:
    """Returns the absolute path of the file that a store URL names.

    Args:
        url: ``sqlite:///relative``, ``sqlite:////absolute``, or a plain path.

    Raises:
        ConfigError: the URL has another scheme or names no file.
    """
    text = str(url)
    if text.startswith("sqlite:///"):
        text = text.removeprefix("sqlite:///")
    elif "://" in text:
        raise ConfigError(
            f"{redacted(text)}: this release does not support this kind of store",
            "use sqlite:///path/to/journal.db or postgresql://USER@HOST/DATABASE",
        )
    if not text or text == ":memory:":
        raise ConfigError("the store must be a file", "use sqlite:///path/to/journal.db")
    return Path(text).absolute()


def auxiliary_path(path: Path, suffix: str) -> Path:
    """Returns the path of one of the store's auxiliary files: ``<path>-<suffix>``."""
    return path.with_name(f"{path.name}-{suffix}")


def connect(
    path: Path, *, readonly: bool = False, create: bool = True, synchronous: str = "FULL"
) -> sqlite3.Connection:
    """Opens a sqlite3 connection in autocommit mode; the caller begins transactions explicitly.

    Args:
        path: the database file.
        readonly: open the database read-only.
        create: create the file if it is missing, unless ``readonly``.
        synchronous: SQLite's ``synchronous`` level. Acknowledged writes need FULL.

    Raises:
        sqlite3.Error: the caller must translate it.
    """
    mode = "ro" if readonly else "rwc" if create else "rw"
    connection = sqlite3.connect(
        f"file:{quote(os.fsencode(path))}?mode={mode}",
        uri=True,
        isolation_level=None,
        check_same_thread=False,
        timeout=BUSY_TIMEOUT_MS / 1000,
        cached_statements=STATEMENTS_CACHED,
    )
    with on_failure(connection.close):
        connection.create_function("opened", 1, sealing.opened)  # see ``schema.opened``
        if not readonly:
            connection.execute(f"PRAGMA synchronous={synchronous}")
            connection.execute("PRAGMA fullfsync=ON")  # on macOS, a plain fsync stops at the drive's cache
            connection.execute("PRAGMA wal_autocheckpoint=0")
            connection.execute("PRAGMA secure_delete=ON")  # overwrite deleted content; the default in many builds
    return connection


class ReadConnections:
    """Lends read-only connections, up to ``size`` at a time. Each statement reads its own snapshot.

    It does not use SQLAlchemy's pool, because checking a connection out and back in costs more than most reads.
    """

    def __init__(self, path: Path, size: int) -> None:
        self._path, self._slots = path, threading.Semaphore(size)
        self._engine = create_engine("sqlite://", creator=lambda: connect(path, readonly=True), poolclass=NullPool)
        self._idle: list[Connection] = []

    def run(self, read: Callable[[Connection], T]) -> T:
        """Calls a function with a connection, which is reopened if the file was replaced or a read has failed.

        Raises:
            StoreError: the read failed.
        """
        with self._slots, translate_errors(f"reading from {self._path}"):
            connection = self._take()
            try:
                found = read(connection)
            except BaseException:
                connection.close()
                raise
            self._idle.append(connection)
            return found

    def close(self) -> None:
        """Closes the idle connections."""
        with suppress(IndexError):
            while True:
                self._idle.pop().close()

    def _take(self) -> Connection:
        place = file_identity(self._path)
        with suppress(IndexError):
            while (connection := self._idle.pop()).info["place"] != place:
                connection.close()
            return connection
        connection = self._engine.connect()
        connection.info["place"] = place
        return connection


def writing_engine(path: Path) -> Engine:
    """Returns a SQLAlchemy engine with one write connection whose transactions use BEGIN IMMEDIATE."""
    engine = create_engine(
        "sqlite://",
        creator=lambda: connect(path),
        poolclass=QueuePool,
        pool_size=1,
        max_overflow=0,
    )
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    return engine


# -----------------------------------------------------------------------------------------------------------------
# Translation of sqlite3, SQLAlchemy and OS errors into ``StoreError`` subclasses.
#
# Database and file access in this package runs inside ``translate_errors``, so callers can tell whether to retry
# without knowing sqlite3.


_BY_CODE: dict[int, type[StoreError]] = {
    sqlite3.SQLITE_BUSY: StoreUnavailable,
    sqlite3.SQLITE_LOCKED: StoreUnavailable,
    sqlite3.SQLITE_PROTOCOL: StoreUnavailable,
    sqlite3.SQLITE_CANTOPEN: StoreUnavailable,
    sqlite3.SQLITE_IOERR: StoreUnavailable,
    sqlite3.SQLITE_NOMEM: StoreUnavailable,
    sqlite3.SQLITE_INTERRUPT: StoreUnavailable,
    sqlite3.SQLITE_PERM: StoreReadOnly,
    sqlite3.SQLITE_READONLY: StoreReadOnly,
    sqlite3.SQLITE_FULL: StoreFull,
    sqlite3.SQLITE_CORRUPT: StoreCorrupt,
    sqlite3.SQLITE_NOTADB: StoreCorrupt,
}
# SQLite reports a shared memory file that cannot grow as an I/O error.
_BY_EXTENDED_CODE: dict[int, type[StoreError]] = {
    sqlite3.SQLITE_IOERR_SHMSIZE: StoreFull,
    sqlite3.SQLITE_IOERR_CORRUPTFS: StoreCorrupt,
}
_BY_ERRNO: dict[int, type[StoreError]] = {
    errno.ENOSPC: StoreFull,
    errno.EDQUOT: StoreFull,
    errno.EROFS: StoreReadOnly,
    errno.EACCES: StoreReadOnly,
    errno.EPERM: StoreReadOnly,
    errno.ENAMETOOLONG: StoreError,
}
_HINTS: dict[type[StoreError], str] = {
    StoreFull: "free some space on the store's file system",
    StoreReadOnly: "give this user permission to read and write the store's files and their directory",
    StoreUnavailable: "try again in a moment",
    StoreCorrupt: "check it with `dhp-sidecar verify`, or put a backup in its place with `dhp-sidecar restore`",
}


def translate(error: BaseException, operation: str) -> StoreError:
    """Returns the ``StoreError`` that corresponds to a library error.

    Args:
        error: an error from sqlite3, SQLAlchemy or the OS.
        operation: the attempted action and its file; it starts the message.
    """
    if isinstance(error, DBAPIError) and error.orig is not None:
        return translate(error.orig, operation)
    if str(error) == "user-defined function raised exception":  # sqlite3 drops the error of ``opened``
        return sealing.key_missing()
    kind: type[StoreError] = StoreError
    if isinstance(error, sqlite3.Error):
        code = getattr(error, "sqlite_errorcode", None)
        if code is None:  # raised by the module itself: a closed connection, a wrong thread
            kind = StoreUnavailable if isinstance(error, sqlite3.ProgrammingError) else StoreError
        else:
            kind = _BY_EXTENDED_CODE.get(code) or _BY_CODE.get(code & 0xFF, StoreError)
    elif isinstance(error, OSError):
        kind = _BY_ERRNO.get(error.errno or 0, StoreUnavailable)
    return kind(f"{operation}: {error}", _HINTS.get(kind, ""))


def is_full(error: Exception) -> bool:
    """Returns whether an error, translated or not, means that the disk is full."""
    return isinstance(error if isinstance(error, StoreError) else translate(error, ""), StoreFull)


@contextmanager
def translate_errors(operation: str) -> Iterator[None]:
    """Translates sqlite3, SQLAlchemy and OS errors raised in the block into ``StoreError``."""
    try:
        yield
    except SidecarError:
        raise
    except (sqlite3.Error, SQLAlchemyError, OSError) as error:
        raise translate(error, operation) from error


# -----------------------------------------------------------------------------------------------------------------
# Access to a database file that preserves SQLite's POSIX locks.
#
# When a process closes any descriptor of a file, it loses all its POSIX locks on that file. Another process could
# then believe that it holds the last connection and delete the WAL. So an existing database is never opened
# outside SQLite; it is inspected through one of SQLite's own descriptors.


def create(path: Path) -> None:
    """Creates an empty database file with mode 0600, unless the file exists.

    Raises:
        OSError: the file cannot be created.
    """
    with suppress(FileExistsError):
        os.close(os.open(path.resolve(), os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600))


def with_descriptor(path: Path, inspect: Callable[[int], T]) -> T:
    """Calls ``inspect`` with one of SQLite's descriptors for the database and returns its result.

    ``inspect`` must not close the descriptor or change its offset.

    Raises:
        StoreUnavailable: the file was replaced during the call.
        sqlite3.Error, OSError: the caller must translate them.
    """
    check_access(path, os.R_OK)
    with closing(connect(path, readonly=True)):
        place = file_identity(path)
        for descriptor in open_descriptors():
            # Another thread may close a descriptor and reuse its number for a different file.
            with suppress(OSError):
                if _identity(descriptor) == place:
                    found = inspect(descriptor)
                    if _identity(descriptor) == place:
                        return found
    raise StoreUnavailable(f"{path} was replaced while it was being opened", "open it again")


def check_access(path: Path, mode: int) -> None:
    """Checks that this process may access the database in the given ``os.access`` mode.

    SQLite would only report that it cannot open the file, or would silently open it read-only.

    Raises:
        OSError: access is denied.
    """
    if not os.access(path, mode, effective_ids=True):
        raise PermissionError(errno.EPERM, os.strerror(errno.EPERM), str(path))


def _identity(descriptor: int) -> tuple[int, int]:
    found = os.fstat(descriptor)
    return found.st_dev, found.st_ino


# -----------------------------------------------------------------------------------------------------------------
# Detection of a database or WAL file that was removed or replaced while it was open.
#
# SQLite keeps using such a file, and would acknowledge writes that no later process can read. A replaced database
# is reopened, unless this process is a voter with peers, because a different file is a different voter.
#
# A removed WAL cannot be reopened: all processes share the old WAL's index, and a new WAL would corrupt their
# writes. So the old WAL is checkpointed into the database while it is still open, and all writes fail until the
# sidecars are restarted.


class FileIdentityGuard:
    """Tracks the identity of one writer's database and WAL files.

    Args:
        replaceable: allow the database file to be replaced while this process runs.

    Attributes:
        log: the WAL's identity and size at the last check; None before the first check or if it was missing.
    """

    def __init__(self, path: Path, *, replaceable: bool = True) -> None:
        self.log: FileStat | None = None
        self._path, self._log = path, auxiliary_path(path, "wal")
        self._path_bytes, self._log_bytes = bytes(self._path), bytes(self._log)
        self._replaceable = replaceable
        self._database: tuple[int, int] | None = None
        self._opened: tuple[int, int] | None = None
        self._lost: StoreUnavailable | None = None

    def was_replaced(self) -> bool:
        """Returns whether the database file was replaced since the last call, and if so forgets the old WAL.

        Raises:
            OSError: the database is missing.
            StoreUnavailable: the file was replaced and is not ``replaceable``.
        """
        place = file_identity(self._path_bytes)
        if place == self._database:
            return False
        if self._database is not None and not self._replaceable:
            message = f"{self._path} was replaced under a running voter: the new file lacks the voter's promises"
            raise StoreUnavailable(message, "start the sidecar again")
        self._database, self._opened, self._lost = place, None, None
        return True

    def on_begin(self) -> None:
        """Records the WAL's identity after a transaction begins. It is fixed until all connections close."""
        if self._opened is None:
            with suppress(FileNotFoundError):
                self._opened = file_identity(self._log)

    def on_close(self) -> None:
        """Forgets the WAL's identity after the connection closes, because the last connection deletes the WAL."""
        if self._lost is None:
            self._opened = None

    def check(self, connection: sqlite3.Connection | None) -> None:
        """Checks that the open WAL is still the file at its path.

        Args:
            connection: the connection that has the WAL open.

        Raises:
            StoreUnavailable: the WAL was removed. Every later call raises too, until the database is replaced.
        """
        if self._lost is None and self._opened is not None and self._opened != self._wal_identity():
            message = f"{self._log} was removed under a running sidecar: nothing more is written to {self._path}"
            self._lost = StoreUnavailable(
                message, "restart every sidecar that uses this store, and do not delete its WAL file"
            )
            if connection is not None and self._wal_identity() is None:
                with suppress(sqlite3.Error):
                    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if self._lost is not None:
            raise StoreUnavailable(self._lost.message, self._lost.hint)

    def _wal_identity(self) -> tuple[int, int] | None:
        try:
            self.log = stat_file(self._log_bytes)
        except FileNotFoundError:
            self.log = None
        return self.log and self.log.identity


# -----------------------------------------------------------------------------------------------------------------
# Preallocation of the WAL file, so that a commit does not have to extend it.
#
# A commit that extends a file costs two disk writes: the data and the file system's record of the new length. So
# the WAL is padded with zeros, one chunk at a time, until it reaches its usual size. The padding is safe because
# SQLite ignores whatever follows the last commit.
#
# Measured on ext4 with a worker's 100-byte checkpoints: 2,500 per second without preallocation, 3,000 with it and
# ``stat_file``.


PART_BYTES: Final = 256 << 10
LOG_BYTES: Final = 16 << 20
"""The WAL's usual size. It is four times SQLite's default, so that busy pages are written back less often."""


def preallocate_wal(path: Path, log: FileStat) -> None:
    """Pads the WAL with zeros to the next chunk boundary if a commit has written past the previous one.

    Call this only inside a write transaction, so that no other process extends the WAL at the same time.

    Args:
        path: the WAL file.
        log: its identity and size after the last commit. A different file at ``path`` is left alone.
    """
    if log.size % PART_BYTES == 0:
        return
    # The commit reports a full disk if it needs the space.
    with suppress(OSError), opened(path, os.O_WRONLY | os.O_CLOEXEC) as file:
        now = os.fstat(file)
        if (now.st_dev, now.st_ino) == log.identity:
            os.pwrite(file, bytes(-now.st_size % PART_BYTES), now.st_size)
