"""The console's queries over all callers' tasks (``ports.StoreOverview``).

Each result is fetched as one row of JSON, because sqlite3 releases the GIL once per row (see ``entries``).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import closing
from itertools import chain
from pathlib import Path
from typing import Any

import orjson

from bridge.journal import Entry
from sidecar.base.records import ScannedTask, SessionRow, TaskScan
from sidecar.store.metering import METERED_HEAD, METERED_TAIL
from sidecar.store.overview import (
    FAILED,
    HOLDS_MESSAGE,
    IS_PROGRESS,
    SEARCHED_BYTES,
    by_handoff,
    is_for_failed,
    milestone_sql,
    search_values,
    usage_rows,
    with_text,
)
from sidecar.store.sqlite.blocking import TTL_MS
from sidecar.store.sqlite.connection import auxiliary_path
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.schema import OPEN, SEQ_BITS, opened
from sidecar.store.sqlite.sessions import SessionFile

_JOURNAL = f"position BETWEEN (handoffs.id << {SEQ_BITS}) AND (handoffs.id << {SEQ_BITS}) + committed"
_COLUMNS = "id, task, committed, tip_session, principal, task_state"
_TASKS = """
SELECT id, handoffs.task, committed, tip_session, principal, task_state, context_id
FROM handoffs LEFT JOIN tasks ON handoff = id
WHERE {} AND committed > 0 AND purged = 0 AND handoffs.state IN (SELECT value FROM json_each(:states))
"""
_SCAN = f"""
SELECT json_group_array(json_array({_COLUMNS})) FROM (SELECT * FROM ({_TASKS}) handoffs
WHERE :text = '' OR instr(task, :prefix) = 1 OR task = :text OR context_id = :text OR EXISTS (
    SELECT 1 FROM entries WHERE {_JOURNAL} AND kind IN ('dispatched', 'input', 'bound')
    AND instr({opened("body")}, iif(kind = 'bound', :public, :message)))
ORDER BY {{}} DESC LIMIT :most)
"""
_SEARCH = f"""
SELECT json_group_array(json_array({_COLUMNS}, hex(substr({opened("body")}, 1, {SEARCHED_BYTES}))))
FROM ({_TASKS}) handoffs CROSS JOIN entries WHERE {_JOURNAL} AND {HOLDS_MESSAGE}
AND instr(body, CAST('"messageId"' AS BLOB))
AND instr(lower(CAST(substr({opened("body")}, 1, {SEARCHED_BYTES}) AS TEXT)), :word)
"""
_USAGE = f"""
SELECT json_group_array(json_array(
    id, position - (id << {SEQ_BITS}), at,
    hex(substr(body, 1, {METERED_HEAD})), hex(substr(body, -{METERED_TAIL}))))
FROM handoffs CROSS JOIN entries WHERE id IN (SELECT value FROM json_each(:numbers)) AND {_JOURNAL}
AND kind = 'call' AND CAST(substr(body, 11, 6) AS TEXT) IN ('answer', 'failed', 'unreco')
"""
_MILESTONE_FILTER, _BODY = milestone_sql(size="length(body)", replayed="instr(body, CAST('\"replayed\"' AS BLOB))")
_MILESTONES = f"""
WITH chosen AS (SELECT id, committed FROM handoffs WHERE id IN (SELECT value FROM json_each(:numbers)))
SELECT json_group_array(json_array(id, position - (id << {SEQ_BITS}), kind, at, hex(body))) FROM (
    SELECT id, position, kind, at, {_BODY} AS body FROM chosen handoffs CROSS JOIN entries
    WHERE {_JOURNAL} AND {_MILESTONE_FILTER}
    UNION ALL
    SELECT id, e.position, 'event', e.at, NULL FROM chosen handoffs CROSS JOIN entries e WHERE e.position = (
        SELECT position FROM entries WHERE {_JOURNAL} AND {IS_PROGRESS} ORDER BY position DESC LIMIT 1))
"""


class SqliteOverview:
    """Implements ``ports.StoreOverview``, which describes the methods."""

    def __init__(self, reads: Reads, path: Path) -> None:
        self._reads, self._path = reads, path

    async def last_number(self) -> int:
        return int(await self._value("SELECT coalesce(max(id), 0) FROM handoffs"))

    async def scan(self, scan: TaskScan) -> list[ScannedTask]:
        where = OPEN if scan.numbers is None else "id BETWEEN :low AND :high"
        where += f" AND handoffs.{FAILED}" if is_for_failed(scan) else ""
        order = (
            "+id" if scan.numbers is None else "id"
        )  # with "id", SQLite would walk the table instead of an index
        rows = orjson.loads(await self._value(_SCAN.format(where, order), **search_values(scan)))
        if not scan.text:
            return [ScannedTask(*row) for row in rows]
        found = orjson.loads(await self._value(_SEARCH.format(where), **search_values(scan)))
        return await asyncio.to_thread(
            with_text, scan.text, rows, ((*r, bytes.fromhex(body)) for *r, body in found)
        )

    async def milestones(self, numbers: Sequence[int], *, with_usage: bool = False) -> dict[int, list[Entry]]:
        chosen = orjson.dumps(numbers).decode()
        rows = orjson.loads(await self._value(_MILESTONES, numbers=chosen))
        outcomes = orjson.loads(await self._value(_USAGE, numbers=chosen)) if with_usage else ()
        paid = usage_rows((*row, bytes.fromhex(head), bytes.fromhex(tail)) for *row, head, tail in outcomes)
        return await asyncio.to_thread(
            by_handoff, chain(((*row, bytes.fromhex(body)) for *row, body in rows), paid)
        )

    async def sessions(self, ttl_ms: int) -> list[tuple[SessionRow, bool]]:
        def read() -> list[SessionRow]:
            if not auxiliary_path(self._path, "sessions").exists():  # a copy of the journal alone
                return []
            with closing(SessionFile(self._path, ttl_ms)) as file:
                return file.rows()

        # The file does not record the length of a lease. Only sidecars have a URL and a configurable lease.
        rows = await asyncio.to_thread(read)
        return [(row, row.evidence is None and row.age_ms < (ttl_ms if row.url else TTL_MS)) for row in rows]

    async def _value(self, statement: str, **values: object) -> Any:
        return await self._reads.run(lambda each: driver(each).execute(statement, values).fetchall()[0][0])
