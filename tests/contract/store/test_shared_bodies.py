"""Journals that have the same files share their bodies in the store, and still behave as if each had its own."""

from __future__ import annotations

import asyncio
import sqlite3
from contextlib import closing
from hashlib import sha256
from random import Random

import pytest

from bridge.consensus.quorum import Append, Appended
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Draft, Fence, Kind, verify
from bridge.workspace.history import content_body
from sidecar.base.ports import Store
from sidecar.store.backends import backend_for
from sidecar.store.sealing import opened
from sidecar.testing.postgres import query
from tests.contract.support.journals import after, beginning, following, view_of

A, B = Fence(1, "aa"), Fence(2, "bb")


@pytest.fixture
async def store(open_store) -> Store:
    return await open_store()


def pack(number: int) -> Draft:
    data = Random(number).randbytes(20_000)
    return Draft(Kind.CALL, content_body({sha256(data).hexdigest(): data}))


async def finished(store: Store, task: str, *packs: int) -> Append:
    first = beginning(task, A, [*map(pack, packs)])
    assert isinstance(await store.voter.dispatch(first, view_of(task)), Appended)
    last = following(first, A, [Draft(Kind.COMPLETED, b"{}")])
    assert isinstance(
        await store.voter.append_soon(last, view_of(task, state="completed", finished=b"{}")), Appended
    )
    return last


def sql(url: str, statement: str) -> list[tuple]:
    if not url.startswith("sqlite"):
        return query(url, statement.replace("shared_bodies", "dhp.shared_bodies"))
    with closing(sqlite3.connect(url.removeprefix("sqlite:///"), timeout=10)) as connection, connection:
        return connection.execute(statement).fetchall()


def stored(url: str) -> set[bytes]:
    return {opened(bytes(body)) for (body,) in sql(url, "SELECT body FROM shared_bodies")}


def bodies(*packs: int) -> set[bytes]:
    return {pack(each).body for each in packs}


async def test_equal_bodies_are_stored_once_and_read_whole_within_the_size_limit(store, store_url, open_store):
    last = [await finished(store, "one", 1, 2, 2, 3), await finished(store, "two", 2, 3, 4)]
    assert sql(store_url, "SELECT count(*) FROM shared_bodies") == [(4,)]
    reader = await open_store()
    for each in last:
        assert verify(each.task, await reader.entries(each.task)) == after(each)
    assert [each.body for each in await reader.entries("one", 2, 100, 75_000)] == [pack(1).body, pack(2).body]
    assert [each.body for each in await reader.entries("one", 2, 100, 1)] == [pack(1).body]


@pytest.mark.parametrize("removal", ["purge", "erase", "erase and purge"])
async def test_a_body_goes_with_the_last_journal_that_has_it(store, store_url, removal):
    async def remove(last: Append) -> None:
        if "erase" in removal:
            await store.erase(Tombstone(last.task, after(last)))
        if "purge" in removal:
            assert await store.purge(last.task)

    one, two = await finished(store, "one", 1, 2, 2), await finished(store, "two", 2, 3)
    await remove(one)
    assert stored(store_url) == bodies(2, 3)
    assert verify("two", await store.entries("two")) == after(two)
    await remove(two)
    assert stored(store_url) == set()


async def test_an_erased_body_is_in_no_file(url, tmp_path):
    store = await backend_for(url).open(url)
    last = await finished(store, "one", 1)
    await store.erase(Tombstone("one", after(last)))
    files = [each.read_bytes() for each in tmp_path.iterdir() if each.is_file()]
    await store.close()
    assert not any(
        pack(1).body[start : start + 50] in each for each in files for start in range(200, 20_000, 1000)
    )


async def test_writers_and_deletions_of_the_same_bodies_at_once_lose_none(store_url, open_store):
    async def work(store: Store, name: int) -> Append:
        for number in range(5):
            last = await finished(store, f"{name}-{number}", *Random(name + number).sample(range(8), 6))
            if number < 4:
                assert await store.purge(last.task)
        return last

    stores = [await open_store() for _ in range(3)]
    for last in await asyncio.gather(*map(work, stores, (0, 10, 20))):
        assert verify(last.task, await stores[0].entries(last.task)) == after(last)
        await stores[0].purge(last.task)
    assert stored(store_url) == set()


async def test_a_damaged_body_is_replaced_by_the_next_task_that_has_it(store, store_url, open_store):
    last = await finished(store, "one", 1)
    sql(store_url, "UPDATE shared_bodies SET body = substr(body, 2)")
    await finished(store, "two", 1)
    assert verify("one", await (await open_store()).entries("one")) == after(last)
