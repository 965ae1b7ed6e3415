"""Blocking access to the store, for workers, their supervisor and commands."""

from __future__ import annotations

import json
import os
import secrets
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, Self, TypeVar

from sqlalchemy import Connection

from bridge.consensus.lease import LEASE_MARGIN_MS, Evidence
from bridge.consensus.quorum import Append, Appended, Claim, Refused, VoterView, decide_append, decide_dispatch
from bridge.consensus.takeover import decide_takeover
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Entry
from bridge.lifecycle.deadletter import is_open_dead_letter
from bridge.lifecycle.work import IDLE_STATES, PRINCIPAL
from sidecar.base.errors import StoreError
from sidecar.base.records import DeadlineRow, OrphanRow, RenewalResult, SessionRow, TaskView
from sidecar.base.util.files import check_open, on_failure
from sidecar.base.util.host import boot_id, uptime_ms
from sidecar.store.grouping import GroupCommit, Outcome
from sidecar.store.sqlite import entries, retention
from sidecar.store.sqlite.batch import RowCache
from sidecar.store.sqlite.connection import ReadConnections, path_of
from sidecar.store.sqlite.queries import OPEN_WORK
from sidecar.store.sqlite.schema import AT_WORK, ORPHANED, TO_DO, opened
from sidecar.store.sqlite.sessions import SessionFile
from sidecar.store.sqlite.store import StoreFiles, open_files
from sidecar.store.sqlite.voter import Decision, apply_append
from sidecar.store.sqlite.writer import Operation, Transactions

# -----------------------------------------------------------------------------------------------------------------
# A blocking store interface for workers, in which the calling thread commits.
#
# A sidecar has a dedicated writer thread (``writer``). A worker waits for each write, so such a thread would only
# add two thread switches per checkpoint. Operations that arrive during a commit are grouped into the next one.
#
# The files, rules, write lock and sessions are the same as a sidecar's, so sidecars, commands and workers can
# share one store.


T = TypeVar("T")

_DISPATCH, _APPEND = partial(decide_dispatch, voters=1), partial(decide_append, voters=1)

READERS = 8

TTL_MS = 10_000
"""The lease of a worker's session.

The kernel reports a dead worker at once, so the lease only detects hangs. It must outlast a worker that holds the
GIL for seconds.
"""

_ALL = 1 << 31


class DirectVoter:
    """The SQLite implementation of ``ports.BlockingStore``. That protocol documents the members."""

    def __init__(self, path: Path, files: StoreFiles, ttl_ms: int) -> None:
        self.ttl_ms = ttl_ms
        self._path, self._use, self._files = path, files.use, files.files
        self._transactions = Transactions(path, boot_id())
        self._readers = ReadConnections(path, READERS)
        self._group = GroupCommit(self._commit)
        self._closed, self._pid = False, os.getpid()
        # The name is random, so no later process registers under it.
        self.session = self._files.register(f"worker-{secrets.token_hex(8)}", role="worker").session

    @classmethod
    def open(cls, url: str | Path, *, ttl_ms: int = TTL_MS) -> Self:
        """Opens a store, creating it if necessary. Arguments and errors are those of ``SqliteStore.open``."""
        path = path_of(url)
        files = open_files(path, ttl_ms, LEASE_MARGIN_MS, alone=True)
        with on_failure(files.use.close), on_failure(files.files.close):
            return cls(path, files, ttl_ms)

    def read(self, task: str, after: int = 0) -> list[Entry]:
        return self._read(lambda connection: entries.entries(entries.driver(connection), task, after, _ALL))

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        return self._run(partial(apply_append, append, _DISPATCH, view, (), ()))

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Claims a journal and appends to it in one transaction.

        The claim is refused if the journal does not end where the append expects.
        """
        return self._run(partial(_take_over, claim, append, view, self._files.blocks))

    def seize(self, prepare: Callable[[], tuple[Claim, Append, TaskView | None]]) -> Appended | Refused:
        return self._run(lambda rows: _take_over(*prepare(), lambda _: False, rows))

    def open_work(self) -> list[str]:
        return self._read(lambda connection: [*connection.exec_driver_sql(OPEN_WORK).scalars()])

    def erase(self, tombstone: Tombstone) -> None:
        retention.carry_out_blocking(self._run, retention.erase_op(tombstone))

    def purge(self, before_ms: int) -> tuple[int, int]:
        old = self._read(lambda connection: retention.purgeable_work(entries.driver(connection), before_ms))
        purgeable = [task for task, doubtful in old if not (doubtful and is_open_dead_letter(self.read(task)))]
        for task in purgeable:
            retention.carry_out_blocking(self._run, retention.purge_op(task))
        return len(purgeable), len(old) - len(purgeable)

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        return self._run(partial(apply_append, append, _APPEND, view, (), ()))

    def gone(self, session: str) -> str:
        self._check()
        if session in ("", self.session) or self._files.blocks(session):
            return ""
        rows = self._files.rows(session)
        evidence = rows[0].evidence if rows else Evidence.LOCK_FREED
        return (evidence or Evidence.EXPIRED).value

    def renew(self) -> bool:
        self._check()
        return self._files.renew(self.session, ready=False) is RenewalResult.RENEWED

    def close(self) -> None:
        with self._group.committing:
            if self._closed:
                return
            self._closed = True
            if os.getpid() == self._pid:
                with suppress(StoreError):  # the freed lock also shows that the session has ended
                    self._files.release(self.session)
                self._transactions.close()
            self._files.close()
            self._readers.close()
            self._use.close()

    def _check(self) -> None:
        check_open(self._path, self._pid, is_closed=self._closed)

    def _read(self, read: Callable[[Connection], T]) -> T:
        self._check()
        return self._readers.run(read)

    def _run(self, operation: Operation) -> Appended | Refused:
        answer: Appended | Refused = self._group.run(operation)
        return answer

    def _commit(self, batch: Sequence[Operation]) -> list[Outcome]:
        transactions = self._transactions
        try:
            self._check()
            if (refusal := transactions.refusal()) is not None:
                raise refusal
            with transactions.write_lock():
                outcomes = transactions.commit(batch)
        except Exception as error:  # noqa: BLE001 - every thread in the batch receives the error
            return transactions.fail_all(batch, error)
        transactions.changes.clear()  # workers have no subscribers; do not accumulate changes
        return outcomes


def _take_over(
    claim: Claim, append: Append, view: TaskView | None, holder_blocks: Callable[[str], bool], rows: RowCache
) -> Appended | Refused:
    state = rows.state_of(claim.task)
    holder = state.view.tip.fence.session
    free = holder in ("", claim.candidate) or state.summary.released or state.summary.state in IDLE_STATES
    blocks = not free and holder_blocks(holder)

    def decide(voter: VoterView, append: Append, stored_hash: Callable[[int], str | None]) -> Decision:
        return decide_takeover(voter, claim, append, stored_hash, holder_blocks=blocks, now_ms=uptime_ms())

    return apply_append(append, decide, view, (), (), rows)


# -----------------------------------------------------------------------------------------------------------------
# The supervisor's queries: live sessions, worker handoffs without a live owner, and deadlines.
#
# A poll costs time in proportion to the sessions and orphans. Running handoffs are scanned only after a process
# has died, and each deadline is read once, when its handoff is new.
#
# Any number of supervisors may poll, but only the oldest live one acts, so that two never start the same program.
# The others detect its death through its session lock. These queries never write a journal.


ROLE: Final = "supervisor"

_OF_WORKERS = """
FROM handoffs JOIN tasks ON tasks.handoff = handoffs.id AND tasks.principal = ? AND NOT tasks.listed
"""
_ORPHANS = f"SELECT handoffs.task, tip_seq {_OF_WORKERS} WHERE {ORPHANED}"
_OWNED_BY_OTHERS = f"""
SELECT handoffs.task, tip_seq {_OF_WORKERS} WHERE {AT_WORK} AND handoffs.state IN ('claimed', 'running')
AND tip_session NOT IN (SELECT value FROM json_each(?))
"""  # noqa: S608
_DEADLINE = f"json_extract(CAST({opened('entries.body')} AS TEXT), '$.intent.contract.deadline')"
_STARTED = f"""
SELECT handoffs.task, {_DEADLINE} {_OF_WORKERS} JOIN entries ON entries.position = (handoffs.id << 32) + 1
"""
_AT_WORK = f"{_STARTED} WHERE {AT_WORK} AND {_DEADLINE} IS NOT NULL"
_NEW = f"{_STARTED} WHERE handoffs.id > ? AND handoffs.id <= ? AND {_DEADLINE} IS NOT NULL"
_IN_REVIEW = f"""
SELECT handoffs.task, json_extract(CAST({opened("entries.body")} AS TEXT), '$.expires_ms') {_OF_WORKERS}
JOIN entries ON entries.position = (handoffs.id << 32) + tip_seq
WHERE {TO_DO} AND handoffs.state = 'review' AND json_valid(CAST(entries.body AS TEXT))
"""


class SqliteMonitor:
    """A ``ports.StoreMonitor`` of an existing store.

    Args:
        url: as for ``SqliteStore.open``.
        name: the supervisor's display name; it need not be unique.
    """

    def __init__(self, url: str | Path, name: str) -> None:
        path = path_of(url)
        self.location = str(path)
        self._files = SessionFile(path, TTL_MS, LEASE_MARGIN_MS)
        self._readers = ReadConnections(path, 1)
        # Sessions are listed by name, so the timestamp puts the oldest supervisor first. The name must be unique:
        # registering it again would fence the earlier supervisor for good.
        unique = f"{ROLE}-{uptime_ms():015}-{name}-{secrets.token_hex(4)}"
        self._session = self._files.register(unique, role=ROLE).session
        self._live_sessions: frozenset[str] = frozenset()
        self._dead_sessions: frozenset[str] = frozenset()
        self._unsettled = True
        self._newest: int | None = None

    def first(self) -> bool:
        self._files.renew(self._session, ready=False)
        rows = self._files.rows()
        live = frozenset(row.session for row in rows if _is_alive(row))
        dead = frozenset(row.session for row in rows) - live
        self._unsettled |= bool(self._live_sessions - live or dead - self._dead_sessions)
        self._live_sessions, self._dead_sessions = live, dead
        return next((row.session for row in rows if row.role == ROLE and _is_alive(row)), "") == self._session

    def orphans(self) -> list[OrphanRow]:
        found = self._read(_ORPHANS, PRINCIPAL)
        if self._unsettled:
            owned = self._read(_OWNED_BY_OTHERS, PRINCIPAL, json.dumps(sorted(self._live_sessions)))
            self._unsettled = bool(owned)  # keep scanning until they are claimed or recorded as orphans
            found += owned
        return [OrphanRow(*row) for row in found]

    def deadlines(self) -> list[DeadlineRow]:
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
        """
        rows = self._read(_IN_REVIEW, PRINCIPAL) if self._unsettled else []
        return {task: expires_ms for task, expires_ms in rows if isinstance(expires_ms, int)}

    def close(self) -> None:
        self._files.release(self._session)
        self._files.close()
        self._readers.close()

    def _read(self, statement: str, *values: object) -> list[Any]:
        return self._readers.run(lambda connection: [*connection.exec_driver_sql(statement, values)])


def _is_alive(row: SessionRow) -> bool:
    return row.evidence is None and row.age_ms < TTL_MS + LEASE_MARGIN_MS
