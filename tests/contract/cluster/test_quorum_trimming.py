"""An owner keeps no recorded calls in memory, yet its readers and its lagging voters get them whole."""

from __future__ import annotations

import asyncio
import json

import pytest

from bridge.journal import Kind
from sidecar.base.errors import StoreUnavailable
from tests.contract.support.cluster import TASK

CALL = json.dumps({"answer": "x" * 100_000}).encode()


async def until(condition):
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.005)


async def record(owner, calls=25):
    """Commits more calls than fit one message, and waits until the owner has dropped their bodies."""
    for _ in range(calls):
        await asyncio.gather(owner.write(Kind.CALL, body=CALL), owner.write())
    await until(lambda: not any(e.body for e in owner.quorum.owned_replicator(TASK).log if e.kind is Kind.CALL))


@pytest.fixture
async def owner(cluster):
    owner = cluster.sidecar("aa", answer_s=10)
    await owner.dispatch()
    await cluster.agree(2)
    return owner


@pytest.mark.parametrize("fault", ["dead", "deaf", "hanging"])
async def test_a_voter_that_was_away_gets_every_body_and_counts_again(cluster, owner, fault):
    setattr(owner.wires[2], fault, True)
    await record(owner)
    setattr(owner.wires[2], fault, False)
    owner.wires[1].dead = True
    await record(owner, 2)
    owner.wires[1].dead = False
    assert await cluster.agree(len(owner.log), within_s=15) == owner.log
    assert max(len(append.entries) for append, _ in owner.wires[2].appends) < 25


async def test_another_voter_provides_the_bodies_if_the_owners_disk_fails(cluster, owner):
    async def broken(*_):
        raise StoreUnavailable("the disk has failed")

    owner.wires[2].dead = True
    await record(owner)
    owner.wires[0].read_prefix = broken
    owner.wires[2].dead = False
    assert await cluster.agree(len(owner.log), within_s=15) == owner.log


async def test_the_next_owner_adopts_every_body_and_drops_them_too(cluster, owner):
    await record(owner)
    owner.quorum.close()
    heir = cluster.sidecar("bb", host=1, answer_s=10)
    await heir.take()
    assert heir.log[:-1] == owner.log
    await record(heir, 0)


async def test_an_owner_whose_task_was_purged_sends_no_entries_without_bodies(cluster, owner):
    owner.wires[2].dead = True
    await record(owner, 2)
    await owner.write(Kind.COMPLETED)
    await until(lambda: owner.quorum.owned_replicator(TASK).progress.complete(cluster.names[:1], len(owner.log)))
    assert await cluster.stores[0].purge(
        TASK
    )  # the voter stays away, or a read from before the purge may reach it
    await until(lambda: owner.quorum.owned_replicator(TASK) is None)
    assert all(entry.body for append, _ in owner.wires[2].appends for entry in append.entries)
