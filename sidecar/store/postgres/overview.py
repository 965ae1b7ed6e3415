"""The console's queries over all callers' tasks (``ports.StoreOverview``)."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from itertools import chain

from bridge.journal import Entry, Kind
from sidecar.base.records import ScannedTask, SessionRow, TaskScan
from sidecar.store.metering import METERED_HEAD, METERED_TAIL
from sidecar.store.overview import (
    HOLDS_MESSAGE,
    IS_PROGRESS,
    SEARCHED_BYTES,
    by_handoff,
    milestone_sql,
    search_values,
    usage_rows,
    with_text,
)
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.sessions import SessionTable
from sidecar.store.postgres.statements import SCHEMA, Statement, json_list, texts
from sidecar.store.sealing import opened
from sidecar.store.threads import Threads

_LAST = Statement(f"SELECT coalesce(max(id), 0) FROM {SCHEMA}.handoffs")
# LIMIT and OFFSET keep the planner from turning a subquery into a scan of the whole table.
_COLUMNS = "id, h.task, tip_seq, tip_session, principal, task_state"
_TASKS = f"""
{SCHEMA}.handoffs h LEFT JOIN LATERAL (
    SELECT context_id, principal, task_state FROM {SCHEMA}.tasks WHERE task = h.task LIMIT 1) t ON true
"""
_CHOSEN = f"{{}} AND tip_seq > 0 AND NOT purged AND state = ANY({texts('states')})"
_SCAN = f"""
SELECT {_COLUMNS} FROM {_TASKS} WHERE {_CHOSEN}
AND (:text = '' OR starts_with(h.task, :prefix) OR h.task = :text OR context_id = :text OR EXISTS (
    SELECT FROM {SCHEMA}.entries WHERE handoff = h.id AND kind IN ('dispatched', 'input', 'bound')
    AND (position(:message IN body) > 0 OR (kind = 'bound' AND position(:public IN body) > 0)) OFFSET 0))
ORDER BY {{}} DESC LIMIT :most
"""
_SEARCH = f"""
SELECT {_COLUMNS}, head FROM {_TASKS}, LATERAL (
    SELECT substr(body, 1, {SEARCHED_BYTES}) AS head FROM {SCHEMA}.entries WHERE handoff = h.id AND {HOLDS_MESSAGE}
    AND position('"messageId"' IN body) > 0 OFFSET 0) e
WHERE {_CHOSEN} AND position(:word IN lower(encode(head, 'escape') COLLATE "C")) > 0
"""
# The server cannot search sealed messages, so they are read in pages.
_SEALED = f"""
SELECT {_COLUMNS}, seq, kind, body FROM {_TASKS}, LATERAL (
    SELECT seq, kind, body FROM {SCHEMA}.entries WHERE handoff = h.id AND (handoff, seq) > (:number, :seq)
    AND (kind = 'bound' OR {HOLDS_MESSAGE} AND position('"messageId"' IN substr(body, 1, 64)) > 0) OFFSET 0) e
WHERE {_CHOSEN} AND id >= :number ORDER BY id, seq LIMIT 100
"""
_RANGE, _OPEN = (
    (Statement(_SCAN.format(where, order)), Statement(_SEARCH.format(where)), Statement(_SEALED.format(where)))
    for where, order in (("id BETWEEN :low AND :high", "id"), ("phase < 2 AND terminal_seq = 0", "id + 0"))
)
_USAGE = Statement(f"""
SELECT id, e.* FROM unnest(CAST({texts("numbers")} AS bigint[])) id, LATERAL (
    SELECT seq, at, substr(body, 1, {METERED_HEAD}), substr(body, greatest(1, octet_length(body) - {METERED_TAIL}))
    FROM {SCHEMA}.entries WHERE handoff = id AND kind = 'call'
    AND substr(body, 11, 6) IN ('answer', 'failed', 'unreco') OFFSET 0) e
""")
_MILESTONE_FILTER, _BODY = milestone_sql(
    size="octet_length(body)", replayed="position('\"replayed\"' IN body) > 0"
)
_MILESTONES = Statement(f"""
SELECT id, e.* FROM unnest(CAST({texts("numbers")} AS bigint[])) id, LATERAL (
    SELECT seq, kind, at, {_BODY} FROM {SCHEMA}.entries WHERE handoff = id AND {_MILESTONE_FILTER}
    UNION ALL (
    SELECT seq, 'event', at, NULL FROM {SCHEMA}.entries WHERE handoff = id AND {IS_PROGRESS}
    ORDER BY seq DESC LIMIT 1) OFFSET 0) e
""")


class PostgresOverview:
    """Implements ``ports.StoreOverview``, which describes the methods."""

    def __init__(self, database: Database, readers: Threads) -> None:
        self._database, self._readers = database, readers

    async def last_number(self) -> int:
        return int((await self._readers.run(self._database.run, _LAST))[0][0])

    async def scan(self, scan: TaskScan) -> list[ScannedTask]:
        by_id, by_text, of_sealed = _OPEN if scan.numbers is None else _RANGE
        rows = await self._readers.run(self._database.run, by_id, **search_values(scan))
        found = await self._readers.run(self._database.run, by_text, **search_values(scan)) if scan.text else ()
        if scan.text and self._database.is_encrypted:
            rows += await self._readers.run(self._search_sealed, of_sealed, scan)
        return await asyncio.to_thread(with_text, scan.text, rows, found)

    def _search_sealed(self, statement: Statement, scan: TaskScan) -> list[ScannedTask]:
        values, found = search_values(scan) | {"number": 0, "seq": 0}, list[ScannedTask]()
        while page := self._database.run(statement, **values):
            for *task, seq, kind, stored in page:
                body = opened(stored)
                has_id = kind in (Kind.DISPATCHED, Kind.INPUT) and values["message"] in body
                has_id |= kind == Kind.BOUND and values["public"] in body
                found += with_text(scan.text, [task] * has_id, [(*task, body)])
                values |= {"number": task[0], "seq": seq}
        return found

    async def milestones(self, numbers: Sequence[int], *, with_usage: bool = False) -> dict[int, list[Entry]]:
        chosen = json_list(map(str, numbers))
        rows = await self._readers.run(self._database.run, _MILESTONES, numbers=chosen)
        outcomes = await self._readers.run(self._database.run, _USAGE, numbers=chosen) if with_usage else ()
        return await asyncio.to_thread(by_handoff, chain(rows, usage_rows(outcomes)))

    async def sessions(self, ttl_ms: int) -> list[tuple[SessionRow, bool]]:
        return await self._readers.run(SessionTable(self._database, ttl_ms, 0).rows)
