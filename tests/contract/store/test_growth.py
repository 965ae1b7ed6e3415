"""Reads and the orphan scan cost the same however many finished tasks a SQLite store holds.

The cost is the number of steps of SQLite's virtual machine. DHP_TEST_FINISHED_TASKS=1000000 sets the larger size.
"""

from __future__ import annotations

import asyncio
import os
import sqlite3
import threading
from collections.abc import Awaitable, Callable
from contextlib import closing
from dataclasses import replace
from pathlib import Path

from sqlalchemy import Connection

from bridge.journal import Fence
from sidecar.base.records import Caller, ListQuery, TaskView
from sidecar.store.sqlite.backend import SqliteBackend
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.reads import READERS
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import after, at, beginning, events

A, ME = Fence(1, "aa"), Caller()
WORKING, COMPLETED = "TASK_STATE_WORKING", "TASK_STATE_COMPLETED"
FEW, MANY = 1000, int(os.environ.get("DHP_TEST_FINISHED_TASKS", "20000"))

READS: dict[str, Callable[[SqliteStore], Awaitable[object]]] = {
    "GetTask": lambda store: asyncio.gather(store.view("t500"), store.handoff_row("t500")),
    "first page": lambda store: store.list_tasks(ListQuery(), ME),
    "later page": lambda store: store.list_tasks(ListQuery(page_after=(500, "t500")), ME),
    "page of a common state": lambda store: store.list_tasks(ListQuery(task_state=COMPLETED), ME),
    "page of a rare state": lambda store: store.list_tasks(ListQuery(task_state=WORKING), ME),
    "page of a context": lambda store: store.list_tasks(ListQuery("c7", COMPLETED), ME),
    "orphan scan": lambda store: asyncio.gather(store.handoffs_at_work({"bb"}, "bb"), store.inbox_waiting()),
    "open handoffs": lambda store: store.open_handoffs(),
}


def add_finished(path: Path, first: int, last: int) -> None:
    numbers = f"WITH RECURSIVE n(i) AS (SELECT {first} UNION ALL SELECT i + 1 FROM n WHERE i < {last})"
    with closing(sqlite3.connect(path)) as file, file:
        file.execute(f"""{numbers} INSERT INTO handoffs (id, task, promised_n, promised_session, tip_n,
            tip_session, tip_seq, tip_hash, committed, granted_until_ms, terminal_seq, purged, released, state,
            waits)
            SELECT i, 't' || i, 1, 'aa', 1, 'aa', 9, zeroblob(32), 9, 0, 9, 0, 0, 'completed', 2 FROM n""")
        file.execute(f"""{numbers} INSERT INTO tasks SELECT i, 't' || i, '', 'anonymous', 'c' || i, 'completed',
            '{COMPLETED}', i, 1, 0 FROM n""")
        file.execute(f"{numbers} INSERT INTO finished SELECT i, CAST('{{}}' AS BLOB) FROM n")


async def costs(store: SqliteStore) -> dict[str, int]:
    steps: list[None] = []
    everybody = threading.Barrier(READERS, timeout=30)

    def count_steps(connection: Connection) -> None:
        driver(connection).execute("SELECT 1 FROM tasks LIMIT 1").fetchall()  # loads the schema
        driver(connection).set_progress_handler(lambda: steps.append(None), 1)
        everybody.wait()

    await asyncio.gather(*(store.run(count_steps) for _ in range(READERS)))
    found = {}
    for name, read in READS.items():
        steps.clear()
        await read(store)
        found[name] = len(steps)
    return found


def view(task: str, state: str) -> TaskView:
    return TaskView(task, "", "anonymous", "c", "running", state, 1, True)


async def test_finished_tasks_do_not_make_reads_dearer(store: SqliteStore) -> None:
    await store.voter.append_soon(beginning("running", A), view("running", WORKING))
    add_finished(store.path, 2, FEW)
    few = await costs(store)
    add_finished(store.path, FEW + 1, MANY)
    many = await costs(store)
    assert all(few.values())
    assert {name: (few[name], many[name]) for name in READS if many[name] > 1.5 * few[name]} == {}
    assert (await store.list_tasks(ListQuery(), ME))[1] == MANY


async def totals(store: SqliteStore) -> list[int]:
    later = ListQuery(page_after=(0, ""))  # an empty page, which says nothing about the total
    return [
        (await store.list_tasks(replace(later, task_state=each), ME))[1] for each in (None, WORKING, COMPLETED)
    ]


async def test_totals_follow_every_change_of_a_task(store: SqliteStore) -> None:
    await store.voter.append_soon(append := beginning("t", A), replace(view("t", ""), listed=False))
    await store.voter.append_soon(beginning("theirs", A), replace(view("theirs", WORKING), tenant="other"))
    assert await totals(store) == [0, 0, 0]
    for changed, expected in (
        (view("t", WORKING), [1, 1, 0]),
        (replace(view("t", WORKING), status_at=2), [1, 1, 0]),
        (view("t", COMPLETED), [1, 0, 1]),
    ):
        await store.voter.append_soon(append := at("t", after(append), A, events(1)), changed)
        assert await totals(store) == expected
    with closing(sqlite3.connect(store.path)) as file, file:
        file.execute("DELETE FROM tasks WHERE task = 't'")
        assert file.execute("SELECT tenant, tasks FROM totals").fetchall() == [("other", 1)]


async def test_a_store_of_the_last_release_is_counted_when_it_is_opened(url: str, store: SqliteStore) -> None:
    await store.close()
    with closing(sqlite3.connect(store.path)) as file:
        triggers = "".join(f"DROP TRIGGER totals_{each};" for each in ("insert", "update", "delete"))
        file.executescript(f"{triggers} DROP TABLE totals; DROP INDEX tasks_by_state;")
    add_finished(store.path, 1, 70)
    inspector = SqliteBackend().open_inspector(url)
    assert (await inspector.list_tasks(ListQuery(), ME))[1] == 70
    await inspector.close()
    reopened = await SqliteStore.open(url)
    assert await totals(reopened) == [70, 0, 70]
    await reopened.close()
