"""Who lives at a store, and what nobody living owns: for whoever looks after workers' handoffs all day.

A look costs what there is of sessions and of orphans, however many handoffs run: those are gone through only
when a process has died. What has a deadline is learnt once, when it is new. Any number of processes may look; the
eldest one that lives is the one to act, and the kernel tells the others of its death.

This file must not decide what is done about anything, and must not write a journal. The failures it prevents: a
supervisor that costs more the more work there is, and two that start the same program.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any, Final, NamedTuple

from bridge.lease import LEASE_MARGIN_MS
from bridge.work import PRINCIPAL
from sidecar.store.connect import path_of, reading_engine
from sidecar.store.direct import TTL_MS
from sidecar.store.faults import translated
from sidecar.store.hosttime import now_ms
from sidecar.store.schema import AT_WORK, ORPHANED, TO_DO
from sidecar.store.sessionfile import SessionFile
from sidecar.store.sessionrow import SessionRow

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


class Left(NamedTuple):
    """A handoff that nobody living owns, and the end of its journal: it moves when somebody does something."""

    task: str
    seq: int


class Due(NamedTuple):
    """A handoff and its deadline, as its contract has it."""

    task: str
    deadline: str


class Lookout:
    """One supervisor's look at a store that exists. Not for several threads.

    Args:
        url: as for ``Store.open``.
        name: of the supervisor, for people; several may have the same.
    """

    def __init__(self, url: str | Path, name: str) -> None:
        self.path = path_of(url)
        self._files = SessionFile(self.path, TTL_MS, LEASE_MARGIN_MS)
        self._reading = reading_engine(self.path, 1)
        # Sessions are listed by name, so the eldest comes first.
        self._session = self._files.register(f"{ROLE}-{now_ms():015}-{name}", role=ROLE).session
        self._living: frozenset[str] = frozenset()
        self._buried: frozenset[str] = frozenset()
        self._unsettled = True
        self._newest: int | None = None

    def first(self) -> bool:
        """Say that this supervisor lives, and find out whether it is the one to act.

        Raises:
            StoreError: nobody knows.
        """
        self._files.renew(self._session, ready=False)
        rows = self._files.rows()
        living = frozenset(row.session for row in rows if _lives(row))
        dead = frozenset(row.session for row in rows) - living
        self._unsettled |= bool(self._living - living or dead - self._buried)
        self._living, self._buried = living, dead
        return next((row.session for row in rows if row.role == ROLE and _lives(row)), "") == self._session

    def left(self) -> list[Left]:
        """What nobody living owns and somebody has begun; as of the last ``first``.

        Raises:
            StoreError: it could not be read.
        """
        found = self._read(_ORPHANS, PRINCIPAL)
        if self._unsettled:
            owned = self._read(_OWNED_BY_OTHERS, PRINCIPAL, json.dumps(sorted(self._living)))
            self._unsettled = bool(owned)  # until somebody has taken them, or written down that they are orphans
            found += owned
        return [Left(*row) for row in found]

    def deadlines(self) -> list[Due]:
        """Of the handoffs that are new since the last time; at first of all that are at work.

        Raises:
            StoreError: they could not be read.
        """
        before = self._newest
        ((newest,),) = self._read("SELECT coalesce(max(id), 0) FROM handoffs")
        if newest == before:
            return []
        rows = self._read(_AT_WORK, PRINCIPAL) if before is None else self._read(_NEW, PRINCIPAL, before, newest)
        self._newest = newest
        return [Due(*row) for row in rows]

    def requests(self) -> dict[str, int]:
        """When requests for an approval expire (ms), by task. Read only after a death: the living end their own.

        Raises:
            StoreError: they could not be read.
        """
        rows = self._read(_ASKING, PRINCIPAL) if self._unsettled else []
        return {task: expires_ms for task, expires_ms in rows if isinstance(expires_ms, int)}

    def close(self) -> None:
        """Another one acts from now on."""
        self._files.release(self._session)
        self._files.close()
        self._reading.dispose()

    def _read(self, statement: str, *values: object) -> list[Any]:
        with translated(f"reading from {self.path}"), self._reading.connect() as connection:
            return [*connection.exec_driver_sql(statement, values)]


def _lives(row: SessionRow) -> bool:
    return row.evidence is None and row.age_ms < TTL_MS + LEASE_MARGIN_MS
