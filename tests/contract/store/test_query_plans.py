"""Frequent queries use indexes, whatever the store holds."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing

from sqlalchemy import Connection

from bridge.journal import Fence
from sidecar.records import Caller, ListQuery
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.reads import READERS
from sidecar.store.sqlite.schema import LISTED, OPEN
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning

A = Fence(1, "aa")
ME = Caller()


async def plans_of(store: SqliteStore, reading: Callable[[], Awaitable[object]]) -> list[str]:
    """How SQLite goes about each statement of a read, as the driver was given it."""
    asked: list[str] = []
    everybody = threading.Barrier(READERS, timeout=30)

    def listen(connection: Connection) -> None:
        driver(connection).set_trace_callback(asked.append)
        everybody.wait()

    await asyncio.gather(*(store.run(listen) for _ in range(READERS)))
    await reading()
    with closing(sqlite3.connect(store.path)) as connection:
        selects = [each for each in asked if each.lstrip().startswith(("SELECT", "WITH"))]
        return [" ".join(row[3] for row in connection.execute(f"EXPLAIN QUERY PLAN {each}")) for each in selects]


async def test_no_read_by_task_scans_a_table(store: SqliteStore) -> None:
    await store.voter.append_soon(beginning("t", A))
    reads = (store.entries, store.view, store.handoff_row, store.keys, store.inbox_take)
    plans = await plans_of(store, lambda: asyncio.gather(*(read("t") for read in reads)))
    assert len(plans) == 6
    assert [plan for plan in plans if "SCAN" in plan.replace("SCAN (subquery-1)", "")] == []
    query = ListQuery("c", page_after=(5, "t"))  # as for each message that names a context
    plans = await plans_of(store, lambda: store.list_tasks(query, ME, 0))
    assert len(plans) == 2
    assert [plan for plan in plans if "tasks_by_context" not in plan or "TEMP B-TREE" in plan] == []


async def test_the_sweep_and_lists_use_their_partial_indexes(store: SqliteStore) -> None:
    connection = sqlite3.connect(store.path)

    def plan(sql: str) -> str:
        return " ".join(str(row) for row in connection.execute(f"EXPLAIN QUERY PLAN {sql}"))

    assert "handoffs_open" in plan(f"SELECT * FROM handoffs WHERE {OPEN} ORDER BY task")
    (sweep,) = await plans_of(store, lambda: store.handoffs_at_work({"aa"}, "bb"))
    assert "handoffs_open (waits=?)" in sweep
    assert "TEMP B-TREE" not in sweep
    mine = f"{LISTED} AND tenant = '' AND principal = ''"
    order = "ORDER BY status_at DESC, task DESC LIMIT 10"
    listing = plan(f"SELECT * FROM tasks WHERE {mine} {order}")
    assert "tasks_by_status" in listing
    assert "TEMP B-TREE" not in listing
    assert "tasks_by_context" in plan(f"SELECT * FROM tasks WHERE {mine} AND context_id = 'c' {order}")
    connection.close()
