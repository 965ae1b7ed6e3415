"""The read cache is bounded in bytes."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from bridge.journal import Draft, Entry, Fence, Kind, chain, genesis
from bridge.jsontext import write
from sidecar.base.errors import StoreUnavailable
from sidecar.base.records import Caller, ListQuery, TaskView
from sidecar.runtime.ownership.owner import OwnerTable
from sidecar.runtime.requests import reads
from sidecar.runtime.requests.reads import TaskQueries
from sidecar.store.sqlite.store import SqliteStore

ME = Caller()
BIG = 10_000


def journal(task: str, chunks: int) -> list[Entry]:
    working = {"task": {"id": task, "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}}
    bodies = [working] + [
        {"artifactUpdate": {"taskId": task, "contextId": "c", "artifact": {"artifactId": f"a{n}", "parts": [
            {"text": "y" * BIG}]}}}
        for n in range(chunks)
    ]  # fmt: skip
    drafts = [Draft(Kind.EVENT, write({"agent": "a", "event": body})) for body in bodies]
    return chain(genesis(task), Fence(1, "aa"), 1, drafts)


class World:
    """A store with tasks that run elsewhere or have ended."""

    once_started = SqliteStore.once_started
    session = "another"
    clock = SimpleNamespace(monotonic=float)

    def __init__(self, **finished: bytes) -> None:
        self.finished, self.store, self.owners = finished, self, OwnerTable()
        self.most = 0
        self.reads: list[str] = []

    async def entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        self.reads.append(task)
        assert bytes_max == reads.READ_BYTES
        return [entry for entry in journal(task, 4) if entry.seq > after][:2]

    async def view(self, task: str) -> TaskView:
        self.reads.append(task)
        return TaskView(task, "", ME.principal, "c", "", "TASK_STATE_WORKING", 1, True, self.finished.get(task))

    async def handoff_row(self, _: str) -> Any:
        return SimpleNamespace(voter=SimpleNamespace(tip=SimpleNamespace(seq=9)))

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int) -> Any:
        assert body_max == reads.LISTED_AT_ONCE_BYTES
        views = [TaskView(task, "", ME.principal, "c", "completed", "", 1, True) for task in self.finished]
        return views, len(views), None


async def first_page(world: World) -> Any:
    return await world.list_tasks(ListQuery(), ME, reads.LISTED_AT_ONCE_BYTES)


def reading_of(world: World) -> TaskQueries:
    return TaskQueries(world, world, world.store, world)


async def test_a_finished_task_is_cached_only_briefly() -> None:
    world: Any = World(a=b"{}", b=b"{}")
    now = [0.0]
    world.clock = SimpleNamespace(monotonic=lambda: now[0])
    under_test = reading_of(world)
    for _ in range(2):
        assert await under_test.get("a", ME, None) == b"{}"
    assert world.reads == ["a"]
    now[0] = reads.FINISHED_TTL_S
    await under_test.get("b", ME, None)
    assert ([*under_test._finished], under_test._finished.bytes) == (["b"], 2)


async def test_a_list_reads_active_tasks_at_once_and_not_their_rows_again() -> None:
    """Each may be a question to another host: twenty in a row would take longer than a client waits."""
    together = asyncio.Barrier(3)

    class Elsewhere(World):
        async def entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
            if not after:
                await together.wait()
            return await super().entries(task, after, limit, bytes_max)

        async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int) -> Any:
            views = [TaskView(task, "", ME.principal, "c", "running", "", 1, True) for task in ("a", "b", "c")]
            return views, 3, None

    world = Elsewhere()
    async with asyncio.timeout(30):
        page = await reading_of(world).list(await first_page(world), ListQuery())
    assert [task["id"] for task in page.tasks] == ["a", "b", "c"]
    assert len(world.reads) == 3 * 4, "pieces of journals, and no rows"


class Behind(World):
    """What this voter's rows say was overtaken by its journals, whose owner has died."""

    def __init__(self, state: str, chunks: int) -> None:
        super().__init__()
        self.state, self.chunks = state, chunks

    async def entries(self, task: str, after: int, limit: int, bytes_max: int) -> list[Entry]:
        return [entry for entry in journal(task, self.chunks) if entry.seq > after] if self.chunks >= 0 else []

    async def view(self, task: str) -> TaskView:
        return TaskView(task, "", ME.principal, "", self.state, "", 1, False)


async def test_a_task_is_no_older_than_an_event_that_its_client_has_waited_for(monkeypatch) -> None:
    class CatchingUp(Behind):
        async def view(self, task: str) -> TaskView:
            self.chunks = min(self.chunks + 1, 2)
            return TaskView(task, "", ME.principal, "c", "running", "TASK_STATE_WORKING", 1, True)

    monkeypatch.setattr(reads, "BEHIND_S", 0)
    last = journal("t", 2)[-1].seq
    assert b'"a1"' in await reading_of(CatchingUp("running", -1)).get("t", ME, None, last)
    with pytest.raises(StoreUnavailable):
        await reading_of(CatchingUp("running", -1)).get("t", ME, None, last + 1)
