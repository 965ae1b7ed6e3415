"""SQLite connections: store paths, pragmas and SQLAlchemy engines.

SQLite runs in WAL mode with ``synchronous=FULL``: a commit returns after its fsync, and readers never wait for the
writer. Transactions are begun explicitly, because the driver's implicit BEGIN comes too late for a conditional
write.

``wal_autocheckpoint`` is 4,000 pages (16 MiB) instead of SQLite's 1,000. Frequently changed pages are written back
less often, at the cost of a larger WAL file.
"""

from __future__ import annotations

import os
import sqlite3
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from urllib.parse import quote

from sqlalchemy import Connection, Engine, create_engine, event
from sqlalchemy.exc import DisconnectionError
from sqlalchemy.pool import ConnectionPoolEntry, QueuePool

from sidecar.errors import ConfigError
from sidecar.store.place import place_of

BUSY_TIMEOUT_MS = 2000
CHECKPOINT_PAGES = 4000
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
            f"{text}: this release does not support this kind of store", "use sqlite:///path/to/journal.db"
        )
    if not text or text == ":memory:":
        raise ConfigError("the store must be a file", "use sqlite:///path/to/journal.db")
    return Path(text).absolute()


def beside(path: Path, suffix: str) -> Path:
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
    try:
        if not readonly:
            connection.execute(f"PRAGMA synchronous={synchronous}")
            connection.execute(f"PRAGMA wal_autocheckpoint={CHECKPOINT_PAGES}")
            connection.execute("PRAGMA secure_delete=ON")  # overwrite deleted content; the default in many builds
    except BaseException:
        connection.close()
        raise
    return connection


def reading_engine(path: Path, threads: int) -> Engine:
    """Returns a SQLAlchemy engine with one read-only connection per reader thread.

    Each statement reads its own snapshot. If the database file was replaced, a connection is reopened before its
    next use.
    """
    engine = create_engine(
        "sqlite://",
        creator=lambda: connect(path, readonly=True),
        poolclass=QueuePool,
        pool_size=threads,
        max_overflow=threads,
    )

    def checked_out(_: object, record: ConnectionPoolEntry, __: object) -> None:
        place = place_of(path)
        if record.info.setdefault("place", place) != place:
            raise DisconnectionError(f"{path} was replaced")

    event.listen(engine, "checkout", checked_out)
    return engine


class ReadingConnections:
    """A cache of one ``reading_engine`` connection per reader thread.

    Checking a connection out of the pool and back in costs more than most reads.

    Args:
        path: the database file.
        threads: the number of reader threads.
    """

    def __init__(self, path: Path, threads: int) -> None:
        self._path, self._engine = path, reading_engine(path, threads)
        self._kept: dict[int, Connection] = {}

    @contextmanager
    def of_this_thread(self) -> Iterator[Connection]:
        """Yields this thread's connection, reopened if the file was replaced.

        After a failed read the connection goes back to the pool.
        """
        thread = threading.get_ident()
        connection = self._kept.pop(thread, None) or self._engine.connect()
        try:
            if connection.info["place"] != place_of(self._path):
                connection.close()
                connection = self._engine.connect()
            yield connection
        except BaseException:
            connection.close()
            raise
        self._kept[thread] = connection

    def close(self) -> None:
        """Closes all connections. No read may be in progress."""
        while self._kept:
            self._kept.popitem()[1].close()
        self._engine.dispose()


def writing_engine(path: Path, *, synchronous: str = "FULL") -> Engine:
    """Returns a SQLAlchemy engine with one write connection whose transactions use BEGIN IMMEDIATE."""
    engine = create_engine(
        "sqlite://",
        creator=lambda: connect(path, synchronous=synchronous),
        poolclass=QueuePool,
        pool_size=1,
        max_overflow=0,
    )
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    return engine
