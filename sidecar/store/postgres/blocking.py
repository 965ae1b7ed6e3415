"""Blocking access to the store, for workers, their supervisor and commands.

The calling thread commits. Operations of other threads that arrive meanwhile are grouped into the next commit.
"""

from __future__ import annotations

import secrets
import time
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Final, cast

from bridge.consensus.lease import LEASE_MARGIN_MS
from bridge.consensus.quorum import Append, Appended, Claim, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.errors import MalformedJson
from bridge.journal import Entry
from bridge.jsontext import parse_stored
from bridge.lifecycle.deadletter import is_open_dead_letter
from sidecar.base.errors import StoreError
from sidecar.base.records import DeadlineRow, OrphanRow, RenewalResult, TaskView
from sidecar.store.grouping import GroupCommit, Outcome
from sidecar.store.postgres.commits import Committer, Operation, append_op, takeover_op
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.maintenance import Maintenance
from sidecar.store.postgres.reads import UNLIMITED, Reads
from sidecar.store.postgres.sessions import SessionTable
from sidecar.store.postgres.statements import CLOCK, SCHEMA, Statement, json_list, texts
from sidecar.store.sealing import opened

TTL_MS = 10_000
"""The lease of a worker's session. It must outlast a worker that holds the GIL for seconds."""

RETRY_S = 15.0
"""A worker has no client to tell of an outage, so its calls wait out an ordinary restart."""

CHECK_EVERY_S = 2.0


class PostgresBlockingStore:
    """A ``ports.BlockingStore``, which describes the methods."""

    def __init__(self, database: Database, ttl_ms: int) -> None:
        self.ttl_ms, database.retry_s = ttl_ms, RETRY_S
        self._database, self._committer = database, Committer(database)
        self._reads, self._maintenance = Reads(database), Maintenance(database)
        self._sessions = SessionTable(database, ttl_ms, LEASE_MARGIN_MS)
        self._group = GroupCommit(self._commit_batch)
        self._renewed_at = self._committed_at = time.monotonic()
        # The name is random, so no later process registers under it.
        self.session = self._sessions.register(f"worker-{secrets.token_hex(8)}", role="worker").session

    def read(self, task: str, after: int = 0) -> list[Entry]:
        return self._reads.entries(task, after, UNLIMITED)

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        self._renew_if_due()
        return self._commit(append_op(append, view, dispatch=True))

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        self._renew_if_due()
        return self._commit(takeover_op(claim, append, view, self._sessions.blocks))

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        return self._commit(append_op(append, view))

    def seize(self, prepare: Callable[[], tuple[Claim, Append, TaskView | None]]) -> Appended | Refused:
        task = prepare()[0].task
        with self._database.transaction():
            self._maintenance.lock(task)  # or a busy owner would always be ahead
            operation = takeover_op(*prepare(), lambda _: False)
            Committer(self._database).commit([operation])  # the shared one must see only what is committed
            return cast("Appended | Refused", operation.outcome.result())

    def open_work(self) -> list[str]:
        return [task for (task,) in self._database.run(_OPEN)]

    def erase(self, tombstone: Tombstone) -> None:
        self._maintenance.erase(tombstone.task)

    def purge(self, before_ms: int) -> tuple[int, int]:
        old = self._maintenance.ended_work(before_ms)
        purged = sum(
            self._maintenance.purge(task)
            for task, failed in old
            if not (failed and is_open_dead_letter(self.read(task)))
        )
        return purged, len(old) - purged

    def gone(self, session: str) -> str:
        return "" if session in ("", self.session) else self._sessions.end_evidence(session)

    def renew(self) -> bool:
        self._renewed_at = time.monotonic()
        renewed = self._sessions.renew(self.session, ready=False) is RenewalResult.RENEWED
        if self._renewed_at > self._committed_at + CHECK_EVERY_S:
            self._commit(Operation())  # a silent worker, too, must notice lost commits before its lease ends
        return renewed

    def close(self) -> None:
        with suppress(StoreError):  # the lease then expires
            self._sessions.release(self.session)
        self._database.close()

    def _renew_if_due(self) -> None:
        """Renews before a handoff is taken: a worker that owns none lets its lease expire."""
        if time.monotonic() > self._renewed_at + self.ttl_ms / 4000:
            self.renew()

    def _commit(self, operation: Operation) -> Appended | Refused:
        self._database.check_usable()
        answer: Appended | Refused = self._group.run(operation)
        return answer

    def _commit_batch(self, batch: list[Operation]) -> list[Outcome]:
        self._committer.commit(batch)
        self._committed_at = time.monotonic()
        return [operation.outcome for operation in batch]


# -----------------------------------------------------------------------------------------------------------------
# The supervisor's queries. They read only open handoffs, and each deadline once.


ROLE: Final = "supervisor"

_ORPHANS = Statement(f"""
SELECT task, tip_seq FROM {SCHEMA}.handoffs WHERE phase = 0 AND worker AND NOT lost
AND (state = 'orphaned' OR (state IN ('claimed', 'running') AND tip_session <> ALL({texts("living")})))
""")
_OPEN = Statement(f"SELECT task FROM {SCHEMA}.handoffs WHERE phase < 2 AND worker ORDER BY id")
_BODIES = f"""
SELECT task, (SELECT body FROM {SCHEMA}.entries WHERE handoff = h.id AND seq = {{}}) FROM {SCHEMA}.handoffs h
"""
_FIRST = Statement(f"{_BODIES.format(1)} WHERE task = ANY({texts('tasks')})")
_IN_REVIEW = Statement(f"{_BODIES.format('tip_seq')} WHERE phase < 2 AND worker AND state = 'review'")


class PostgresMonitor:
    """A ``ports.StoreMonitor``, which describes the methods."""

    def __init__(self, database: Database, name: str) -> None:
        self.location = str(database.url)
        self._database, self._sessions = database, SessionTable(database, TTL_MS, LEASE_MARGIN_MS)
        # Sessions are listed by name, so the time puts the oldest supervisor first.
        ((now_ms,),) = database.run(CLOCK)
        self._session = self._sessions.register(
            f"{ROLE}-{now_ms:015}-{name}-{secrets.token_hex(4)}", role=ROLE
        ).session
        self._live_sessions: set[str] = set()
        self._dead: set[str] = set()
        self._died = True
        self._known_sessions: set[str] = set()

    def first(self) -> bool:
        self._sessions.renew(self._session, ready=False)
        rows = self._sessions.rows()
        live, dead = (
            [row for row, is_alive in rows if is_alive],
            {row.session for row, is_alive in rows if not is_alive},
        )
        self._died |= bool(dead - self._dead)
        self._live_sessions, self._dead = {row.session for row in live}, dead
        return next((row.session for row in live if row.role == ROLE), "") == self._session

    def orphans(self) -> list[OrphanRow]:
        return [OrphanRow(*row) for row in self._database.run(_ORPHANS, living=json_list(self._live_sessions))]

    def deadlines(self) -> list[DeadlineRow]:
        tasks = {task for (task,) in self._database.run(_OPEN)}
        new = tasks - self._known_sessions
        rows = self._database.run(_FIRST, tasks=json_list(new)) if new else []
        self._known_sessions = tasks
        found = [(task, _member(body, "intent", "contract", "deadline")) for task, body in rows]
        return [DeadlineRow(task, deadline) for task, deadline in found if deadline is not None]

    def requests(self) -> dict[str, int]:
        rows = self._database.run(_IN_REVIEW) if self._died else []
        self._died = False
        found = [(task, _member(body, "expires_ms")) for task, body in rows]
        return {task: expires_ms for task, expires_ms in found if isinstance(expires_ms, int)}

    def close(self) -> None:
        with suppress(StoreError):  # the lease then expires
            self._sessions.release(self._session)
        self._database.close()


def _member(body: bytes | None, *path: str) -> Any:
    """Returns a nested member of an entry's body, or None. The server's JSON parser would reject some bodies."""
    try:
        value: Any = parse_stored(opened(body) or b"{}")
    except MalformedJson:
        return None
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value
