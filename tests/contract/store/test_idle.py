"""Idle tasks are counted, and each is reported once by one process."""

from __future__ import annotations

import sqlite3

from bridge.journal import Draft, Fence, Kind
from sidecar.store.sqlite.operations import _COUNT, _UNREPORTED
from sidecar.store.sqlite.store import SqliteStore
from tests.contract.support.journals import beginning, following, view_of

A = Fence(1, "aa")


async def waits(store: SqliteStore, task: str, since: int) -> None:
    first = beginning(task, A)
    await store.voter.append_soon(first, view_of(task, status_at=since))
    asked = following(first, A, [Draft(Kind.BOUND, b"{}"), Draft(Kind.SUSPENDED, b"{}")])
    await store.voter.append_soon(asked, view_of(task, state="suspended", status_at=since))


async def test_a_task_is_reported_once_for_each_question(store: SqliteStore) -> None:
    for task, since in (("old", 10), ("older", 5), ("young", 30)):
        await waits(store, task, since)
    await store.voter.append_soon(beginning("running", A), view_of("running", status_at=1))
    auth = view_of("auth", state="running", task_state="TASK_STATE_AUTH_REQUIRED", status_at=15)
    await store.voter.append_soon(beginning("auth", A), auth)
    count, found = await store.idle_tasks(20, 10)
    assert (count, [each.task for each in found]) == (3, ["older", "old", "auth"])
    assert await store.report_idle(found) == found
    assert await store.report_idle(found) == []  # another process was faster
    assert await store.idle_tasks(20, 10) == (3, [])
    assert [each.task for each in (await store.idle_tasks(40, 10))[1]] == ["young"]


async def test_an_answer_ends_idleness_and_the_next_question_restarts_the_count(store: SqliteStore) -> None:
    first = beginning("t", A)
    await store.voter.append_soon(first, view_of("t", state="suspended", status_at=10))
    _, found = await store.idle_tasks(20, 10)
    answered = following(first, A, [Draft(Kind.INPUT, b"{}")])
    await store.voter.append_soon(answered, view_of("t", state="claimed", status_at=10))
    assert await store.report_idle(found) == []
    assert await store.idle_tasks(20, 10) == (0, [])
    again = following(answered, A, [Draft(Kind.BOUND, b"{}"), Draft(Kind.SUSPENDED, b"{}")])
    await store.voter.append_soon(again, view_of("t", state="suspended", status_at=12))
    _, found = await store.idle_tasks(20, 10)
    assert [(each.task, each.since) for each in await store.report_idle(found)] == [("t", 12)]


async def test_the_idle_scan_uses_the_index_of_waiting_tasks(store: SqliteStore) -> None:
    with sqlite3.connect(store.path) as file:
        for statement, values in ((_COUNT, (1,)), (_UNREPORTED, (1, 1))):
            plan = " ".join(row[3] for row in file.execute(f"EXPLAIN QUERY PLAN {statement}", values))
            assert "INDEX tasks_idling (status_at<?)" in plan
            assert "TEMP B-TREE" not in plan
    file.close()
