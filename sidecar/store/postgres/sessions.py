"""Sessions and their leases, timed by the server's clock.

No kernel reports the death of a process on another host, so a session ends when its lease expires, when it is
released, or when a newer one takes its name. Renewals do not wait for the disk: a row that a crash loses is
written again by the next renewal.

An outage of the database makes every lease look expired. So ages start again after the server has restarted or
failed over, and after this process could not reach it (``bridge.consensus.lease.age_after_outage``).
"""

from __future__ import annotations

import time
from typing import Any

from bridge.consensus.lease import Evidence, Lease, age_after_outage, may_claim
from sidecar.base.errors import StoreError
from sidecar.base.failpoints import reach
from sidecar.base.records import RenewalResult, Session, SessionRow, new_session
from sidecar.store.postgres.connection import Database, Row
from sidecar.store.postgres.statements import SCHEMA, Statement

OUTAGE_MIN_S = 0.5

_NO_FLUSH = "set_config('synchronous_commit', 'off', true)"
_UP_SINCE = f"coalesce((SELECT since FROM {SCHEMA}.uptime WHERE started = pg_postmaster_start_time()), now())"
# Ended sessions stay for a while, as evidence.
_NEXT_BOOT = Statement(f"""
WITH pruned AS (
    DELETE FROM {SCHEMA}.sessions WHERE session IN (
        SELECT session FROM {SCHEMA}.sessions
        WHERE greatest(renewed, {_UP_SINCE}) < now() - CASE WHEN released THEN interval '1 min' ELSE '1 hour' END
        FOR UPDATE SKIP LOCKED))
SELECT coalesce(max(boot), 0) + 1 FROM {SCHEMA}.sessions WHERE name = :name
""")
_RENEW = Statement(f"""
WITH up AS (INSERT INTO {SCHEMA}.uptime (started, since) VALUES (pg_postmaster_start_time(), now())
    ON CONFLICT DO NOTHING)
INSERT INTO {SCHEMA}.sessions AS s
    (session, name, boot, group_name, role, url, lease_ms, ready, draining, capacity, released, renewed)
VALUES (:session, :name, :boot, :group, :role, :url, :lease_ms, :ready, :draining, :capacity, false, now())
ON CONFLICT (session) DO UPDATE SET renewed = now(), group_name = excluded.group_name, ready = excluded.ready,
    draining = excluded.draining, capacity = excluded.capacity
RETURNING s.released OR EXISTS (
    SELECT FROM {SCHEMA}.sessions n WHERE n.name = s.name AND (n.boot, n.session) > (s.boot, s.session)),
    {_NO_FLUSH}
""")
_RELEASE = Statement(
    f"UPDATE {SCHEMA}.sessions SET released = true WHERE session = :session RETURNING {_NO_FLUSH}"
)
_ROWS = f"""
SELECT session, name, boot, group_name, role, url, ready, draining, capacity, released, lease_ms,
    (extract(epoch FROM now() - renewed) * 1000)::bigint, (extract(epoch FROM now() - {_UP_SINCE}) * 1000)::bigint
FROM {SCHEMA}.sessions {{}} ORDER BY name, boot, session
"""
_ALL = Statement(_ROWS.format(""))
_SAME_NAME = Statement(_ROWS.format(f"WHERE name = (SELECT name FROM {SCHEMA}.sessions WHERE session = :session)"))


class SessionTable:
    """Blocking, thread-safe access to a store's sessions.

    Args:
        ttl_ms: how long a renewal of this process's sessions lasts.
        margin_ms: the extra time that other processes wait.
    """

    def __init__(self, database: Database, ttl_ms: int, margin_ms: int) -> None:
        self._database, self._lease_ms = database, ttl_ms + margin_ms
        self._outage_s = max(OUTAGE_MIN_S, ttl_ms / 3000)
        self._back_at: float | None = None
        self._own_sessions: dict[str, dict[str, Any]] = {}

    def register(self, name: str, *, group: str = "", role: str = "", url: str = "") -> Session:
        """Starts a session and fences all older sessions of the same name."""
        session, ((boot,),) = new_session(), self._run(_NEXT_BOOT, name=name)
        self._own_sessions[session] = {"name": name, "boot": boot, "group": group, "role": role, "url": url}
        self.renew(session, ready=False)
        return Session(session, name, boot)

    def renew(
        self, session: str, *, ready: bool, draining: bool = False, capacity: int = 0, group: str | None = None
    ) -> RenewalResult:
        """Renews one of this process's sessions; see ``ports.Leases.renew``."""
        reach("session.before_renew")
        if (described := self._own_sessions.get(session)) is None:
            return RenewalResult.FENCED
        if group is not None:
            described["group"] = group
        status = {"ready": ready, "draining": draining, "capacity": capacity, "lease_ms": self._lease_ms}
        ((ended, _),) = self._run(_RENEW, session=session, **described, **status)
        return RenewalResult.FENCED if ended else RenewalResult.RENEWED

    def release(self, session: str) -> None:
        """Ends a session, so that other processes may take over its handoffs at once."""
        self._own_sessions.pop(session, None)
        self._run(_RELEASE, session=session)

    def rows(self, session: str | None = None) -> list[tuple[SessionRow, bool]]:
        """Returns all sessions, or the given one, each with whether its lease blocks claims."""
        found = self._run(_ALL) if session is None else self._run(_SAME_NAME, session=session)
        newest = {row[1]: row[0] for row in found}
        return [self._evaluate(row, newest[row[1]] != row[0]) for row in found if session in (None, row[0])]

    def end_evidence(self, session: str) -> str:
        """Returns the evidence that a session has ended, or "" while it blocks claims."""
        for row, blocks in self.rows(session):
            return "" if blocks else (row.evidence or Evidence.EXPIRED).value
        return Evidence.EXPIRED.value

    def blocks(self, session: str) -> bool:
        """Returns whether a session blocks claims on its handoffs."""
        return not self.end_evidence(session)

    def _evaluate(self, found: Row, fenced: bool) -> tuple[SessionRow, bool]:
        session, name, boot, group, role, url, ready, draining, capacity, released, lease_ms, age_ms, up_ms = found
        if self._back_at is not None:
            up_ms = min(up_ms, int((time.monotonic() - self._back_at) * 1000))
        age_ms = age_after_outage(max(0, age_ms), up_ms, lease_ms)
        row = SessionRow(
            session, name, boot, group, role, url, "", ready, draining, capacity, age_ms,
            this_boot=True, lock_free=False, fenced=fenced, released=released,
        )  # fmt: skip
        return row, not may_claim(Lease(session, 0, lease_ms, 0), row.evidence, age_ms)

    def _run(self, statement: Statement, **values: Any) -> list[Row]:
        began = time.monotonic()
        try:
            rows = self._database.run(statement, **values)
        except StoreError:
            self._back_at = time.monotonic()
            raise
        if (now := time.monotonic()) - began > self._outage_s:
            self._back_at = now
        return rows
