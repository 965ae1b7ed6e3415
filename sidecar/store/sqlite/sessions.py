"""The asynchronous interface to sessions: which sidecars use the store, and the evidence that one has died.

It reports facts (ages, locks, newer boots, releases), which ``bridge.consensus.lease`` interprets. Renewals have
their own thread and database, so a busy journal cannot make a healthy owner look dead.
"""

from __future__ import annotations

import sqlite3
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any

from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS, Lease, may_claim
from sidecar.base.failpoints import reach
from sidecar.base.records import RenewalResult, Session, SessionRow, new_session
from sidecar.base.util.files import on_failure
from sidecar.base.util.host import boot_id, stat_file, uptime_ms
from sidecar.store.sqlite import wal
from sidecar.store.sqlite.connection import (
    auxiliary_path,
    connect,
    create,
    file_identity,
    is_full,
    translate_errors,
)
from sidecar.store.sqlite.locks import DeathWatch, LockState, SessionLocks
from sidecar.store.sqlite.notify import ChangeNotifier
from sidecar.store.sqlite.space import with_reserve
from sidecar.store.threads import Threads

# -----------------------------------------------------------------------------------------------------------------
# The sessions database: registrations, renewals and a boot counter per sidecar name.
#
# It is separate from the journal database, so a renewal never waits behind appends. Registering a name increments
# its boot counter, which fences older sessions of that name.
#
# Ages use the uptime and are valid only within one boot of the host; a row from another boot belongs to a dead
# process. Renewals are not fsynced, because only the boot counters matter after a power failure.


RETENTION_MS = 3_600_000
"""How long the rows of ended sessions are kept, for the console and as evidence.

A row whose lock is still held is never deleted: its process may have been paused, or its disk full, for longer.
"""

WAL_BYTES = 1 << 20

_SCHEMA = """
CREATE TABLE IF NOT EXISTS sessions (
    session TEXT PRIMARY KEY, name TEXT NOT NULL, boot INTEGER NOT NULL, group_name TEXT NOT NULL,
    role TEXT NOT NULL, url TEXT NOT NULL, address TEXT NOT NULL, host_boot TEXT NOT NULL,
    renewed_ms INTEGER NOT NULL, ready INTEGER NOT NULL DEFAULT 0, draining INTEGER NOT NULL DEFAULT 0,
    capacity INTEGER NOT NULL DEFAULT 0, released INTEGER NOT NULL DEFAULT 0
) WITHOUT ROWID;
CREATE INDEX IF NOT EXISTS sessions_by_name ON sessions (name, boot);
CREATE TABLE IF NOT EXISTS boots (name TEXT PRIMARY KEY, boot INTEGER NOT NULL) WITHOUT ROWID;
"""
_COLUMNS = (
    "session, name, s.boot, group_name, role, url, address, host_boot, renewed_ms, ready, draining, "
    "capacity, released"
)
_ROWS = f"""
SELECT {_COLUMNS}, s.boot < (SELECT b.boot FROM boots b WHERE b.name = s.name) AS fenced FROM sessions s
"""  # noqa: S608
_RENEW = """
UPDATE sessions SET renewed_ms = ?, ready = ?, draining = ?, capacity = ?, group_name = coalesce(?, group_name)
WHERE session = ? AND released = 0 AND host_boot = ?
AND boot = (SELECT b.boot FROM boots b WHERE b.name = sessions.name)
"""
_NEXT_BOOT = """
INSERT INTO boots (name, boot) VALUES (?, 1) ON CONFLICT (name) DO UPDATE SET boot = boot + 1 RETURNING boot
"""
_REGISTER = """
INSERT INTO sessions (session, name, boot, group_name, role, url, address, host_boot, renewed_ms)
VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?)
"""
_OLD = "SELECT session FROM sessions WHERE session != ? AND (host_boot != ? OR renewed_ms < ?)"
_NEWEST = """
SELECT max(
    (SELECT count(*) FROM sessions WHERE session = ?),
    coalesce((SELECT boot > ? FROM boots WHERE name = ?), 0))
"""
_RESTORE_BOOT = """
INSERT INTO boots (name, boot) VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET boot = max(boot, excluded.boot)
"""


class SessionFile:
    """Blocking, thread-safe access to a store's sessions. ``Sessions`` wraps it for the event loop.

    Args:
        path: the store's database. The sessions database and the lock files are next to it.
        ttl_ms: how long a renewal lasts.
        margin_ms: the extra time that other processes wait before they treat a lease as expired.
    """

    def __init__(self, path: Path, ttl_ms: int = LEASE_TTL_MS, margin_ms: int = LEASE_MARGIN_MS) -> None:
        self._store, self._path = path, auxiliary_path(path, "sessions")
        self.locks = SessionLocks(auxiliary_path(path, "locks"))
        self._ttl_ms, self._margin_ms = ttl_ms, margin_ms
        self._host_boot = boot_id()
        self._mutex = threading.Lock()
        self._connection: sqlite3.Connection | None = None
        self._identity: tuple[int, int] | None = None
        self._own_sessions: dict[str, tuple[str, int, tuple[str, str, str, str]]] = {}
        with translate_errors(f"opening {self._path}"):
            self.locks.create()
            self._execute("SELECT 1")

    def register(self, name: str, *, group: str = "", role: str = "", url: str = "", address: str = "") -> Session:
        """Starts a session and fences all older sessions of the same name.

        Raises:
            StoreError: the session was not registered.
        """
        session, described = new_session(), (group, role, url, address)
        with translate_errors(f"registering {name!r} in {self._path}"):
            self.locks.hold(session)
            with on_failure(lambda: self.locks.let_go(session)), self._mutex:
                boot = with_reserve(self._store, lambda: self._register(session, name, described))
        self._own_sessions[session] = name, boot, described
        return Session(session, name, boot)

    def _register(self, session: str, name: str, described: tuple[str, str, str, str]) -> int:
        connection = self._open()
        with connection:  # commits, or rolls back
            connection.execute("BEGIN IMMEDIATE")
            (boot,) = connection.execute(_NEXT_BOOT, (name,)).fetchone()
            connection.execute(_REGISTER, (session, name, boot, *described, self._host_boot, uptime_ms()))
            old = connection.execute(_OLD, (session, self._host_boot, uptime_ms() - RETENTION_MS)).fetchall()
            gone = [row for row in old if self.locks.state_of(row[0]) is not LockState.HELD]
            connection.executemany("DELETE FROM sessions WHERE session = ?", gone)
        for (each,) in gone:
            self.locks.remove(each)
        self._checkpoint(connection, above=WAL_BYTES)
        return int(boot)

    def renew(
        self,
        session: str,
        *,
        ready: bool = True,
        draining: bool = False,
        capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:
        """Renews a session and records its sidecar's status.

        Args:
            session: the session id.
            ready: the agent is usable.
            draining: the sidecar is shutting down.
            capacity: how many more handoffs the sidecar would accept.
            group: the agent group, which may be known only after the agent's card is read. None leaves it
                unchanged.

        Raises:
            StoreError: the outcome is unknown; the session is not necessarily lost.
        """
        reach("session.before_renew")
        with suppress(OSError):  # a timely renewal is enough; the next one retries the lock file
            self.locks.keep(session)
        values = (uptime_ms(), ready, draining, capacity, group, session, self._host_boot)
        for _ in range(2):
            if self._execute(_RENEW, values).rowcount == 1:
                return RenewalResult.RENEWED
            with self._mutex, translate_errors(f"renewing {session} in {self._path}"):
                if not self._restore_row(session):
                    break
        return RenewalResult.FENCED

    def _restore_row(self, session: str) -> bool:
        """Restores the missing row of one of our sessions, unless its name has a newer boot. True on success."""
        if session not in self._own_sessions:
            return False
        name, boot, described = self._own_sessions[session]
        connection = self._open()
        with connection:
            connection.execute("BEGIN IMMEDIATE")
            (newer,) = connection.execute(_NEWEST, (session, boot, name)).fetchone()
            if not newer:
                connection.execute(_RESTORE_BOOT, (name, boot))
                connection.execute(_REGISTER, (session, name, boot, *described, self._host_boot, uptime_ms()))
        return not newer

    def release(self, session: str) -> None:
        """Ends a session, so that other processes may take over its handoffs at once."""
        self._execute("UPDATE sessions SET released = 1 WHERE session = ?", (session,))
        self._own_sessions.pop(session, None)
        self.locks.let_go(session)

    def rows(self, session: str | None = None) -> list[SessionRow]:
        """Returns all sessions, or only the given one."""
        if session is None:
            found = self._execute(f"{_ROWS} ORDER BY name, s.boot").fetchall()
        else:
            found = self._execute(f"{_ROWS} WHERE session = ?", (session,)).fetchall()
        now = uptime_ms()
        return [self._row(row, now) for row in found]

    def blocks(self, session: str) -> bool:
        """Returns whether a session still blocks claims on its handoffs (``bridge.consensus.lease``)."""
        rows = self.rows(session)
        if not rows:
            return self.locks.state_of(session) is LockState.HELD
        row, now = rows[0], uptime_ms()
        lease = Lease(
            session, now - row.age_ms, self._ttl_ms, self._margin_ms, self._host_boot if row.this_boot else "-"
        )
        return not may_claim(lease, row.evidence, now, boot=self._host_boot)

    def close(self) -> None:
        """Frees the locks and closes the database. Unreleased sessions look as if their process had died."""
        self.locks.close()
        with self._mutex:
            if self._connection is not None:
                self._connection.close()
                self._connection = None

    def _row(self, row: Any, now: int) -> SessionRow:
        (session, name, boot, group, role, url, address, host_boot, renewed, *flags) = row
        ready, draining, capacity, released, fenced = flags
        age_ms, hold = max(0, now - renewed), self.locks.state_of(session)
        # A session that renewed in time is alive, even if its lock file was removed.
        silent = released or age_ms >= self._ttl_ms + self._margin_ms
        free = hold is LockState.FREE or (hold is LockState.MISSING and bool(silent))
        return SessionRow(
            session, name, boot, group, role, url, address, bool(ready), bool(draining), capacity,
            age_ms, host_boot == self._host_boot, free, bool(fenced), bool(released),
        )  # fmt: skip

    def _open(self) -> sqlite3.Connection:
        if self._connection is not None and self._identity != self._current_identity():
            self._connection.close()  # the file was removed or replaced
            self._connection = None
        if self._connection is None:
            create(self._path)
            connection = connect(self._path, synchronous="NORMAL")
            with on_failure(connection.close):
                connection.execute("PRAGMA journal_mode=WAL")
                connection.execute(f"PRAGMA journal_size_limit={WAL_BYTES}")
                connection.executescript(_SCHEMA)
            self._connection, self._identity = connection, self._current_identity()
        return self._connection

    def _current_identity(self) -> tuple[int, int] | None:
        try:
            return file_identity(self._path)
        except FileNotFoundError:
            return None

    def _execute(self, statement: str, values: tuple[Any, ...] = ()) -> sqlite3.Cursor:
        with self._mutex, translate_errors(f"using {self._path}"):
            try:
                return self._run(self._open(), statement, values)
            except sqlite3.Error:
                if self._connection is not None:
                    self._connection.close()
                    self._connection = None
                raise

    def _run(self, connection: sqlite3.Connection, statement: str, values: tuple[Any, ...]) -> sqlite3.Cursor:
        try:
            cursor = connection.execute(statement, values)
        except sqlite3.Error as error:
            if not is_full(error):
                raise
            self._checkpoint(connection, above=0)  # the WAL then starts again, in the space that it has
            return with_reserve(self._store, lambda: connection.execute(statement, values))
        if cursor.rowcount > 0:
            self._checkpoint(connection, above=WAL_BYTES)
        return cursor

    def _checkpoint(self, connection: sqlite3.Connection, *, above: int) -> None:
        with suppress(sqlite3.Error, OSError):  # the next write tries again
            if stat_file(auxiliary_path(self._path, "wal")).size > above:
                with_reserve(self._store, lambda: wal.checkpoint(connection, self._path))


# -----------------------------------------------------------------------------------------------------------------
# The asynchronous interface.


class Sessions:
    """The sessions of a store, for use from the event loop.

    Args:
        files: the blocking implementation.
        wake: receives the addresses of the live sessions after every renewal.
    """

    def __init__(self, files: SessionFile, wake: ChangeNotifier) -> None:
        self._files = files
        self._wake = wake
        # A dedicated thread, so that a renewal never queues behind other blocking work.
        self._thread = Threads(1, "store-sessions")
        self._deaths = DeathWatch(files.locks.wait)
        self.on_death = self._deaths.on_death
        self._own_sessions: set[str] = set()

    async def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        """Starts a session and fences all older sessions of the same name."""
        address = self._wake.address
        session = await self._thread.run(
            self._files.register, name, group=group, role=role, url=url, address=address
        )
        self._own_sessions.add(session.session)
        await self.list()
        return session

    async def renew(
        self, session: Session, *, ready: bool = True, draining: bool = False, capacity: int = 0,
        group: str | None = None,
    ) -> RenewalResult:  # fmt: skip
        """Renews a session's lease and records its sidecar's status."""
        renewal = await self._thread.run(
            self._files.renew, session.session, ready=ready, draining=draining, capacity=capacity, group=group
        )
        await self.list()
        return renewal

    async def list(self) -> list[SessionRow]:
        """Returns all sessions, including ended ones, and updates the wake-up peers and death watchers."""
        rows = await self._thread.run(self._files.rows)
        live = [row for row in rows if row.evidence is None]
        self._wake.set_peers({row.session: row.address for row in live})
        self._deaths.watch(row.session for row in live if row.session not in self._own_sessions)
        return rows

    async def release(self, session: Session) -> None:
        """Ends a session, so that other processes may take over its handoffs at once."""
        await self._thread.run(self._files.release, session.session)

    async def close(self) -> None:
        """Frees the locks of all this process's sessions and stops the thread."""
        await self._thread.run(self._files.close)
        await self._thread.close()
