"""Reads in a store with few finished tasks and in one with many, in turn.

A sidecar runs one task in each store, and SQL copies its rows under random ids. Its journal is not copied, since
these reads do not touch journals. They are timed at the store, because HTTP would add the same to both sides.
"""

from __future__ import annotations

import asyncio
import random
import sqlite3
import time
from collections.abc import Awaitable, Callable, Sequence
from contextlib import AsyncExitStack, closing
from statistics import median

from benchmarks.ratios import streamed_tasks
from benchmarks.stand import Stand
from sidecar.base.config.store_url import is_postgres
from sidecar.base.ports import Store
from sidecar.base.records import Caller, ListQuery, TaskView
from sidecar.store.backends import backend_for
from sidecar.store.postgres import schema as postgres
from sidecar.store.sqlite import schema as sqlite
from sidecar.testing.postgres import query

FEW, TARGET, SAMPLES = 1000, 1.5, 500

Read = Callable[[Store, TaskView], Awaitable[object]]


async def _get(store: Store, task: TaskView) -> object:
    view = await store.view(task.task_id)
    return view and view.finished


async def _page(store: Store, task: TaskView, *, deep: bool = False, state: bool = False) -> object:
    asked = ListQuery(
        task_state=task.task_state if state else None, page_after=(task.status_at + 1, "") if deep else None
    )
    return (await store.list_tasks(asked, Caller(task.tenant, task.principal)))[0]


async def _scan(store: Store, _: TaskView) -> object:
    """The reads of ``Scanner.sweep``."""
    living = [row.session for row in await store.sessions.list()]
    return await store.inbox_waiting(), await store.handoffs_at_work(living)


READS: dict[str, Read] = {
    "GetTask": _get,
    "ListTasks, first page": _page,
    "ListTasks, any page by state": lambda store, task: _page(store, task, deep=True, state=True),
    "orphan scan": _scan,
}


async def compare(stand: Stand, urls: Sequence[str], many: int) -> dict[str, list[float]]:
    """Fills two new stores, and returns the median seconds of each read in the small and in the large one."""
    agent = stand.canned()
    await stand.ready(agent)
    for url, count in zip(urls, (FEW, many), strict=True):
        sidecar = stand.sidecar(agent, url)
        await stand.ready(sidecar)
        await streamed_tasks(sidecar, count=1, clients=1)
        sidecar.kill()
        await asyncio.to_thread(_fill_postgres if is_postgres(url) else _fill_sqlite, url, count - 1)
    async with AsyncExitStack() as stack:
        stores = []
        for url, count in zip(urls, (FEW, many), strict=True):
            store = await backend_for(url).open(url)
            stack.push_async_callback(store.close)
            stores.append((store, await _sample(url, count)))
        return {name: await _in_turn(read, stores) for name, read in READS.items()}


async def _sample(url: str, count: int) -> list[TaskView]:
    """Returns tasks from all over a store, and checks that it lists ``count``."""
    store = backend_for(url).open_inspector(url)
    try:
        ids = [task for _ in range(SAMPLES) for task in await store.task_ids(random.randbytes(4).hex(), 1)]
        views = [view for task in ids if (view := await store.view(task))]
        _, total, _ = await store.list_tasks(ListQuery(), Caller(views[0].tenant, views[0].principal))
    finally:
        await store.close()
    assert total == count, f"the store lists {total} tasks, not {count}"
    return views


async def _in_turn(read: Read, stores: list[tuple[Store, list[TaskView]]]) -> list[float]:
    taken: list[list[float]] = [[] for _ in stores]
    turns = list(zip(taken, stores, strict=True))
    for number in range(SAMPLES):
        random.shuffle(turns)  # on a busy machine, the scheduler favours the first
        for times, (store, tasks) in turns:
            began = time.perf_counter()
            found = await read(store, tasks[number % len(tasks)])
            times.append(time.perf_counter() - began)
            assert found
    return [median(times) for times in taken]


def _copy(table: str, columns: Sequence[str], **changed: str) -> str:
    """Returns SQL that copies a table's only row once for each row of ``copies``, with some columns changed."""
    values = ", ".join(changed.get(name, f"t.{name}") for name in columns)
    rows = f"SELECT {values} FROM (SELECT * FROM {table} LIMIT 1) t, copies"
    return f"INSERT INTO {table} ({', '.join(columns)}) {rows};"


def _fill_postgres(url: str, count: int) -> None:
    # The counting trigger would rewrite one row a million times in one transaction.
    query(url, f"""
SET search_path = dhp;
CREATE TEMPORARY TABLE copies AS SELECT n, gen_random_uuid()::text AS task FROM generate_series(1, {count}) n;
{_copy("handoffs", postgres.handoffs.c.keys(), id="t.id + n", task="copies.task")}
ALTER TABLE tasks DISABLE TRIGGER counted;
{_copy("tasks", postgres.tasks.c.keys(), task="copies.task", status_at="t.status_at + n",
       context="decode(md5(copies.task), 'hex')")}
ALTER TABLE tasks ENABLE TRIGGER counted;
UPDATE totals SET tasks = tasks + {count} WHERE tasks = 1
""")  # fmt: skip
    for statement in ("VACUUM ANALYZE", "CHECKPOINT"):
        query(url, statement)


def _fill_sqlite(url: str, count: int) -> None:
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"))) as connection:
        connection.executescript(f"""
PRAGMA cache_size = -1000000;
CREATE TEMPORARY TABLE copies AS WITH RECURSIVE numbers (n) AS (
    SELECT 1 UNION ALL SELECT n + 1 FROM numbers WHERE n < {count}
) SELECT n, lower(hex(randomblob(18))) AS task FROM numbers;
{_copy("handoffs", sqlite.handoffs.c.keys(), id="t.id + n", task="copies.task")}
{_copy("tasks", sqlite.tasks.c.keys(), handoff="t.handoff + n", task="copies.task", status_at="t.status_at + n",
       context_id="copies.task")}
{_copy("finished", sqlite.finished.c.keys(), handoff="t.handoff + n")}
""")  # fmt: skip
