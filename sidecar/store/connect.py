"""Connections to a store's files: where they are, which pragmas they get, how SQLAlchemy uses them.

SQLite runs in WAL mode with ``synchronous=FULL``: a commit returns after its fsync, readers never wait for the
writer. Transactions are begun explicitly (the driver's own guesses begin too late for a conditional write).
This file must not know the tables. The failure it prevents: a connection that acknowledges before the disk has it.

Trade-off: ``wal_autocheckpoint`` at 4,000 pages (16 MiB) instead of SQLite's 1,000: a streamed page is written
back less often, the WAL file stays larger.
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
    """The file that a store URL names.

    Args:
        url: ``sqlite:///relative``, ``sqlite:////absolute``, or a plain path.

    Raises:
        ConfigError: another kind of store.
    """
    text = str(url)
    if text.startswith("sqlite:///"):
        text = text.removeprefix("sqlite:///")
    elif "://" in text:
        raise ConfigError(f"{text}: not a store this release knows", "use sqlite:///path/to/journal.db")
    if not text or text == ":memory:":
        raise ConfigError("a store needs a file", "use sqlite:///path/to/journal.db")
    return Path(text).absolute()


def beside(path: Path, suffix: str) -> Path:
    """A file that belongs to a store: its path with ``-suffix`` behind the name."""
    return path.with_name(f"{path.name}-{suffix}")


def connect(
    path: Path, *, readonly: bool = False, create: bool = True, synchronous: str = "FULL"
) -> sqlite3.Connection:
    """A driver connection in autocommit: transactions are begun explicitly.

    Args:
        path: the database file.
        readonly: refuse every write on this connection.
        create: make the file if it is missing, unless ``readonly``.
        synchronous: SQLite's level; FULL for anything that is acknowledged.

    Raises:
        sqlite3.Error: to be translated by the caller.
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
            connection.execute("PRAGMA secure_delete=ON")  # what is deleted is gone; many builds do so by default
    except BaseException:
        connection.close()
        raise
    return connection


def reading_engine(path: Path, threads: int) -> Engine:
    """SQLAlchemy over read-only connections, one per reading thread. Each statement is a snapshot of its own.

    A connection to a file that was since replaced is made anew before its next use.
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
    """One connection of a ``reading_engine`` for each thread that reads, kept from one read to the next.

    Taking one from the pool and giving it back costs more than most reads do.

    Args:
        path: the database file.
        threads: how many read.
    """

    def __init__(self, path: Path, threads: int) -> None:
        self._path, self._engine = path, reading_engine(path, threads)
        self._kept: dict[int, Connection] = {}

    @contextmanager
    def of_this_thread(self) -> Iterator[Connection]:
        """To the file that stands under the path now. After a read that failed it is the pool's to look at."""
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
        """Close all of them; nobody reads any more."""
        while self._kept:
            self._kept.popitem()[1].close()
        self._engine.dispose()


def writing_engine(path: Path, *, synchronous: str = "FULL") -> Engine:
    """SQLAlchemy over one writing connection; every transaction may write from its first statement."""
    engine = create_engine(
        "sqlite://",
        creator=lambda: connect(path, synchronous=synchronous),
        poolclass=QueuePool,
        pool_size=1,
        max_overflow=0,
    )
    event.listen(engine, "begin", lambda connection: connection.exec_driver_sql("BEGIN IMMEDIATE"))
    return engine
