"""Group commit on one connection: take the fair lock, run a batch of operations, commit, return each outcome.

Both ``writer`` and ``direct`` write through this module. A batch is atomic, and the connection is reopened after a
failed commit. An operation that raises fails alone, without affecting the rest of its batch.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, NamedTuple, Protocol

from bridge.errors import InvariantViolation
from sidecar.errors import StoreError, StoreUnavailable
from sidecar.failpoints import reach
from sidecar.store.ahead import write_ahead
from sidecar.store.changes import Changes
from sidecar.store.connect import beside, connect
from sidecar.store.faults import translate
from sidecar.store.inplace import InPlace
from sidecar.store.rows import Rows
from sidecar.store.turns import Turns

_MALFORMED = (sqlite3.DataError, sqlite3.InterfaceError, ValueError, OverflowError, TypeError, AttributeError)


class Runnable(Protocol):
    """An operation that changes rows inside a transaction."""

    def run(self, rows: Rows) -> Any:
        """Changes ``rows`` and returns the result. If it raises, it must not have changed anything."""
        ...


class Outcome(NamedTuple):
    """The result of one operation, or the error that it raised."""

    answer: Any
    error: BaseException | None = None


class Transactions:
    """Runs write transactions on one connection. Only one thread may use it at a time.

    Args:
        path: the database.
        boot: the host's boot id.
        replaceable: see ``InPlace``.

    Attributes:
        commits, operations: totals since creation.
        longest_wait_s: the longest wait for the fair lock.
        halted: the invariant violation that occurred, if any. No further writes are allowed after one.
        changes: the changes of recent commits. The caller takes them and sends the notifications.
    """

    def __init__(self, path: Path, boot: str, *, replaceable: bool = True) -> None:
        self.commits = self.operations = 0
        self.longest_wait_s = 0.0
        self.halted: BaseException | None = None
        self.changes = Changes()
        self._path, self._log = path, beside(path, "wal")
        self._rows = Rows(boot)
        self._connection: sqlite3.Connection | None = None
        self._in_place = InPlace(path, replaceable=replaceable)
        self._turns: Turns | None = None
        self._seen_version: int | None = None

    @contextmanager
    def turn(self) -> Iterator[None]:
        """Holds the fair lock between processes (``Turns``) for the duration of the block."""
        turns = self._ready()
        turns.take()
        try:
            self.longest_wait_s = max(self.longest_wait_s, turns.waited_s)
            yield
        finally:
            turns.give()

    def commit(self, batch: Sequence[Runnable]) -> list[Outcome]:
        """Runs and commits a batch. Call it inside ``turn``.

        Returns:
            One outcome for each operation, in order.

        Raises:
            Exception: the write failed or its outcome is unknown. Pass the error to ``failed``.
        """
        try:
            return self._transaction(batch)
        except _MALFORMED:
            # A value cannot be stored. Retry each operation separately, so that only the faulty one fails.
            return [self._alone(operation) for operation in batch]

    def failed(self, batch: Sequence[Runnable], error: Exception) -> list[Outcome]:
        """Drops the connection after a failed commit and returns an error outcome for each operation."""
        self._rows.forget()
        self.drop_connection()
        fault = error if isinstance(error, StoreError) else translate(error, f"writing to {self._path}")
        return [Outcome(None, type(fault)(fault.message, fault.hint)) for _ in batch]

    def others_wrote(self) -> bool:
        """Returns whether another process has committed since the last call; False if the check fails."""
        try:
            self._ready()
            assert self._connection is not None
            (version,) = self._connection.execute("PRAGMA data_version").fetchone()
        except (sqlite3.Error, OSError, StoreUnavailable):
            self.drop_connection()
            return False
        seen, self._seen_version = self._seen_version, version
        return bool(seen != version)

    def drop_connection(self) -> None:
        """Closes the connection. The next use opens a new one."""
        if self._connection is not None:
            with suppress(sqlite3.Error):
                self._connection.close()
            self._connection = None
            self._in_place.closed()

    def close(self) -> None:
        """Closes the connection and the fair lock."""
        self.drop_connection()
        if self._turns is not None:
            self._turns.close()
            self._turns = None

    def _ready(self) -> Turns:
        if self._turns is None:
            self._turns = Turns(beside(self._path, "turns"))
        if self._in_place.moved():
            self.drop_connection()
        self._in_place.check(self._connection)
        if self._connection is None:
            self._connection = connect(self._path, create=False)
            self._rows.forget()
            self._seen_version = None
        return self._turns

    def _alone(self, operation: Runnable) -> Outcome:
        try:
            return self._transaction([operation])[0]
        except _MALFORMED as error:
            return Outcome(None, StoreError(f"{self._path}: cannot store the value: {error}"))

    def _transaction(self, batch: Sequence[Runnable]) -> list[Outcome]:
        connection, rows = self._connection, self._rows
        assert connection is not None
        outcomes: list[Outcome] = []
        reach("store.before_begin")
        connection.execute("BEGIN IMMEDIATE")
        try:
            self._in_place.begun()
            if self._in_place.log is not None:
                write_ahead(self._log, self._in_place.log)
            foreign = rows.begin(connection)
            for operation in batch:
                try:
                    outcomes.append(Outcome(operation.run(rows)))
                except (InvariantViolation, Exception) as error:
                    if isinstance(error, sqlite3.Error):
                        raise
                    outcomes.append(Outcome(None, error))
                    if isinstance(error, InvariantViolation):
                        self.halted = error
            rows.flush()
            reach("store.before_commit")
            connection.execute("COMMIT")
        except BaseException:
            rows.forget()
            if connection.in_transaction:
                connection.execute("ROLLBACK")
            raise
        reach("store.after_commit")
        self._in_place.check(connection)  # never acknowledge a write that went to a removed WAL
        self.commits += 1
        self.operations += len(batch)
        rows.tell(self.changes, foreign=foreign)
        return outcomes
