"""Detection of a database or WAL file that was removed or replaced while it was open.

SQLite keeps using such a file, and would acknowledge writes that no later process can read. A replaced database is
reopened, unless this process is a voter with peers, because a different file is a different voter.

A removed WAL cannot be reopened: all processes share the old WAL's index, and a new WAL would corrupt their
writes. So the old WAL is checkpointed into the database while it is still open, and all writes fail until the
sidecars are restarted.
"""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from pathlib import Path

from sidecar.errors import StoreUnavailable
from sidecar.store.connect import beside
from sidecar.store.place import Seen, look, place_of


class InPlace:
    """Tracks the identity of one writer's database and WAL files.

    Args:
        path: the database.
        replaceable: allow the database file to be replaced while this process runs.

    Attributes:
        log: the WAL's identity and size at the last check; None before the first check or if it was missing.
    """

    def __init__(self, path: Path, *, replaceable: bool = True) -> None:
        self.log: Seen | None = None
        self._path, self._log = path, beside(path, "wal")
        self._path_bytes, self._log_bytes = bytes(self._path), bytes(self._log)
        self._replaceable = replaceable
        self._database: tuple[int, int] | None = None
        self._opened: tuple[int, int] | None = None
        self._lost: StoreUnavailable | None = None

    def moved(self) -> bool:
        """Returns whether the database file was replaced since the last call, and if so forgets the old WAL.

        Raises:
            OSError: the database is missing.
            StoreUnavailable: the file was replaced and is not ``replaceable``.
        """
        place = place_of(self._path_bytes)
        if place == self._database:
            return False
        if self._database is not None and not self._replaceable:
            told = f"{self._path} was replaced under a running voter: the new file lacks the voter's promises"
            raise StoreUnavailable(told, "start the sidecar again")
        self._database, self._opened, self._lost = place, None, None
        return True

    def begun(self) -> None:
        """Records the WAL's identity after a transaction begins. It is fixed until all connections close."""
        if self._opened is None:
            with suppress(FileNotFoundError):
                self._opened = place_of(self._log)

    def closed(self) -> None:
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
        if self._lost is None and self._opened is not None and self._opened != self._there():
            told = f"{self._log} was removed under a running sidecar: nothing more is written to {self._path}"
            self._lost = StoreUnavailable(
                told, "restart every sidecar that uses this store, and do not delete its WAL file"
            )
            if connection is not None and self._there() is None:
                with suppress(sqlite3.Error):
                    connection.execute("PRAGMA wal_checkpoint(TRUNCATE)")
        if self._lost is not None:
            raise StoreUnavailable(self._lost.message, self._lost.hint)

    def _there(self) -> tuple[int, int] | None:
        try:
            self.log = look(self._log_bytes)
        except FileNotFoundError:
            self.log = None
        return self.log and self.log.place
