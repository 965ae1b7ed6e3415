"""The supervisor's queries: live sessions, worker handoffs without a live owner, and deadlines.

A poll costs time in proportion to the sessions and orphans. Running handoffs are scanned only after a process has
died, and each deadline is read once, when its handoff is new.

Any number of supervisors may poll, but only the oldest live one acts, so that two never start the same program.
The others detect its death through its session lock. This module never writes a journal.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final

from bridge.lease import LEASE_MARGIN_MS
from bridge.work import PRINCIPAL
from sidecar.records import DeadlineRow, OrphanRow, SessionRow
from sidecar.store.connect import path_of, reading_engine
from sidecar.store.direct import TTL_MS
from sidecar.store.faults import translated
from sidecar.store.hosttime import now_ms
from sidecar.store.schema import AT_WORK, ORPHANED, TO_DO
from sidecar.store.sessionfile import SessionFile

ROLE: Final = "supervisor"

_OF_WORKERS = """
FROM handoffs JOIN tasks ON tasks.handoff = handoffs.id AND tasks.principal = ? AND NOT tasks.listed
"""
_ORPHANS = f"SELECT handoffs.task, tip_seq {_OF_WORKERS} WHERE {ORPHANED}"
_OWNED_BY_OTHERS = f"""
SELECT handoffs.task, tip_seq {_OF_WORKERS} WHERE {AT_WORK} AND handoffs.state IN ('claimed', 'running')
AND tip_session NOT IN (SELECT value FROM json_each(?))
"""  # noqa: S608
_DEADLINE = "json_extract(CAST(entries.body AS TEXT), '$.intent.contract.deadline')"
_BEGUN = f"""
SELECT handoffs.task, {_DEADLINE} {_OF_WORKERS} JOIN entries ON entries.position = (handoffs.id << 32) + 1
"""
_AT_WORK = f"{_BEGUN} WHERE {AT_WORK} AND {_DEADLINE} IS NOT NULL"
_NEW = f"{_BEGUN} WHERE handoffs.id > ? AND handoffs.id <= ? AND {_DEADLINE} IS NOT NULL"
_ASKING = f"""
SELECT handoffs.task, json_extract(CAST(entries.body AS TEXT), '$.expires_ms') {_OF_WORKERS}
JOIN entries ON entries.position = (handoffs.id << 32) + tip_seq
WHERE {TO_DO} AND handoffs.state = 'review' AND json_valid(CAST(entries.body AS TEXT))
"""


class Lookout:
    """One supervisor's view of an existing store. Not thread safe.

    Args:
        url: as for ``SqliteStore.open``.
        name: the supervisor's display name; it need not be unique.
    """

    def __init__(self, url: str | Path, name: str) -> None:
        self.path = path_of(url)
        self._files = SessionFile(self.path, TTL_MS, LEASE_MARGIN_MS)
        self._reading = reading_engine(self.path, 1)
        # Sessions are listed by name, so the timestamp puts the oldest supervisor first.
        self._session = self._files.register(f"{ROLE}-{now_ms():015}-{name}", role=ROLE).session
        self._living: frozenset[str] = frozenset()
        self._buried: frozenset[str] = frozenset()
        self._unsettled = True
        self._newest: int | None = None

    @property
    def location(self) -> str:
        """The path of the database."""
        return str(self.path)

    def first(self) -> bool:
        """Renews this supervisor's session and returns whether it is the oldest live supervisor.

        Raises:
            StoreError: the sessions could not be read or written.
        """
        self._files.renew(self._session, ready=False)
        rows = self._files.rows()
        living = frozenset(row.session for row in rows if _lives(row))
        dead = frozenset(row.session for row in rows) - living
        self._unsettled |= bool(self._living - living or dead - self._buried)
        self._living, self._buried = living, dead
        return next((row.session for row in rows if row.role == ROLE and _lives(row)), "") == self._session

    def left(self) -> list[OrphanRow]:
        """Returns the started handoffs that have no live owner, using the sessions seen by the last ``first``.

        Raises:
            StoreError: the read failed.
        """
        found = self._read(_ORPHANS, PRINCIPAL)
        if self._unsettled:
            owned = self._read(_OWNED_BY_OTHERS, PRINCIPAL, json.dumps(sorted(self._living)))
            self._unsettled = bool(owned)  # keep scanning until they are claimed or recorded as orphans
            found += owned
        return [OrphanRow(*row) for row in found]

    def deadlines(self) -> list[DeadlineRow]:
        """Returns the deadlines of handoffs created since the last call; on the first call, of all active ones.

        Raises:
            StoreError: the read failed.
        """
        before = self._newest
        ((newest,),) = self._read("SELECT coalesce(max(id), 0) FROM handoffs")
        if newest == before:
            return []
        rows = self._read(_AT_WORK, PRINCIPAL) if before is None else self._read(_NEW, PRINCIPAL, before, newest)
        self._newest = newest
        return [DeadlineRow(*row) for row in rows]

    def requests(self) -> dict[str, int]:
        """Returns the expiry times (ms) of pending approval requests, by task.

        They are read only after a process has died, because a live worker expires its own requests.

        Raises:
            StoreError: the read failed.
        """
        rows = self._read(_ASKING, PRINCIPAL) if self._unsettled else []
        return {task: expires_ms for task, expires_ms in rows if isinstance(expires_ms, int)}

    def close(self) -> None:
        """Releases the session, so that another supervisor takes over, and closes the store."""
        self._files.release(self._session)
        self._files.close()
        self._reading.dispose()

    def _read(self, statement: str, *values: object) -> list[Any]:
        with translated(f"reading from {self.path}"), self._reading.connect() as connection:
            return [*connection.exec_driver_sql(statement, values)]


def _lives(row: SessionRow) -> bool:
    return row.evidence is None and row.age_ms < TTL_MS + LEASE_MARGIN_MS
