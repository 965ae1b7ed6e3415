"""Erasure removes content from all reads and from the disk, and records that it happened and who ordered it."""

from __future__ import annotations

import asyncio
from random import Random

import pytest

from bridge.consensus.quorum import Claim, Refusal, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.journal import Draft, Fence, Kind, tip_of
from bridge.jsontext import write
from bridge.lifecycle.erasure import erased_by, erasure_body
from sidecar.base.errors import ErasurePending
from sidecar.store.sqlite.store import SqliteStore
from sidecar.store.sqlite.watch import DiskWatch
from sidecar.testing import wait_for
from tests.contract.support.journals import at, beginning, following, view_of
from tests.contract.support.readers import open_reader

A, B = Fence(1, "aa"), Fence(2, "bb")
TASKS = ("one", "two", "three")


def secret(task: str) -> str:
    return f"the secret of {task} "


async def ended(store: SqliteStore, task: str, dice: Random) -> None:
    """A task that says its secret in bodies of any size, in its Task, and in a message that waits."""
    say = secret(task)
    first = beginning(task, A, [Draft(Kind.BOUND, b"{}")])
    await store.voter.append_soon(first, view_of(task, context_id=say))
    append = first
    for _ in range(30):
        text = {"event": {"text": say * dice.choice([1, 3, 40, 400])}}
        append = following(append, A, [Draft(Kind.EVENT, write(text))])
        await store.voter.append_soon(append, view_of(task, context_id=say))
    over = view_of(task, state="completed", finished=write({"said": say * 900}))
    await store.voter.append_soon(following(append, A, [Draft(Kind.COMPLETED, write({"result": say}))]), over)
    await store.inbox_put(task, "input", write({"late": say * 300}))


def found(store: SqliteStore, what: str) -> list[str]:
    return [
        each.name for each in store.path.parent.iterdir() if each.is_file() and what.encode() in each.read_bytes()
    ]


@pytest.mark.parametrize("seed", range(3))
async def test_erased_content_is_in_no_response_and_no_file(store: SqliteStore, seed: int) -> None:
    dice = Random(seed)
    for task in TASKS:
        await ended(store, task, dice)
    assert found(store, secret("two"))
    tip = tip_of("two", await store.entries("two"))
    (resolved,) = (said := at("two", tip, A, [Draft(Kind.RESOLVED, write(erasure_body("ada")))])).entries
    await store.voter.append_soon(said)
    assert await store.erase(Tombstone("two", tip)) == ()

    assert found(store, secret("two")) == []
    assert (await store.view("two"), await store.entries("two"), await store.inbox_take("two")) == (None, [], [])
    refused = await store.voter.claim(Claim("two", B, "bb"))
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.PURGED
    assert await store.erase(Tombstone("two", tip)) == ()  # once more
    for task in ("one", "three"):
        assert found(store, secret(task))
        assert len(await store.entries(task)) == 34

    entries = await store.erased_entries("two")
    assert [entry.body is None for entry in entries] == [True, False, *[True] * 32, False]
    assert erased_by(entries) == ("ada", resolved.at)
    assert await store.erased_entries("one") == []
    assert await store.task_ids() == sorted(TASKS)
    assert await store.task_ids(with_receivers=True) == []


async def test_an_erasure_is_pending_while_a_reader_holds_the_content(store: SqliteStore, monkeypatch) -> None:
    await ended(store, "one", Random(1))
    tombstone, watch = Tombstone("one", tip_of("one", await store.entries("one"))), DiskWatch(store, 0)
    monkeypatch.setattr("sidecar.store.sqlite.watch.POLL_S", 0.01)
    with open_reader(store.path), monkeypatch.context() as patch:
        patch.setattr("sidecar.store.sqlite.retention.READERS_S", 0.05)
        for _ in range(2):
            with pytest.raises(ErasurePending):
                await store.erase(tombstone)
        assert await store.view("one") is None
        watching = asyncio.create_task(watch.run_forever())
        await wait_for(lambda: watch.warnings)
    await wait_for(lambda: not watch.warnings)
    watching.cancel()
    assert found(store, secret("one")) == []
    assert await store.erase(tombstone) == ()


async def test_an_erased_journal_is_purged_after_its_retention(store: SqliteStore) -> None:
    for task in TASKS:
        await ended(store, task, Random(1))
    await store.erase(Tombstone("two", tip_of("two", await store.entries("two"))))
    assert sorted(await store.purgeable_tasks(3, 10)) == sorted(TASKS)
    assert await store.purgeable_tasks(1, 10) == []
    assert await store.purge("two")
    assert await store.erased_entries("two") == []
    assert "two" not in await store.purgeable_tasks(3, 10)


async def test_a_file_that_missed_the_end_keeps_nothing(store: SqliteStore) -> None:
    first = beginning("one", A)
    await store.voter.append_soon(first, view_of("one"))
    tip = tip_of("one", following(first, A, [Draft(Kind.COMPLETED, b"{}")]).entries)
    await store.erase(Tombstone("one", tip))
    row = await store.handoff_row("one")
    assert row is not None
    assert (row.voter.purged, row.voter.tip) == (True, tip)
    assert await store.erased_entries("one") == []
    await store.erase(Tombstone("never heard of", tip))
    assert await store.handoff_row("never heard of") is None
