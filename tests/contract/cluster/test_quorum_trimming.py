"""An owner keeps no recorded calls in memory, yet its readers and its lagging voters get them whole."""

from __future__ import annotations

import asyncio
import json
from random import Random
from types import SimpleNamespace

import pytest

from bridge.journal import Kind
from bridge.workspace.history import content_body
from sidecar.cluster.store import MemberReads, PairReads
from sidecar.errors import StoreUnavailable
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


async def test_lost_and_reordered_messages_lose_no_body(cluster, owner):
    for wire in owner.wires:
        wire.loss, wire.delay_s = 150, (0.0, 0.005)
    await record(owner, 15)
    for wire in owner.wires:
        wire.loss = 0
    assert await cluster.agree(len(owner.log), within_s=15) == owner.log


async def test_another_voter_provides_the_bodies_if_the_owners_disk_fails(cluster, owner):
    async def broken(*_):
        raise StoreUnavailable("the disk has failed")

    owner.wires[2].dead = True
    await record(owner)
    owner.wires[0].read_prefix = broken
    owner.wires[2].dead = False
    assert await cluster.agree(len(owner.log), within_s=15) == owner.log


async def test_a_new_voter_gets_every_body(cluster):
    owner = cluster.sidecar("aa", answer_s=10)
    everybody, cluster.names = cluster.names, cluster.names[:2]
    await owner.dispatch()
    await record(owner)
    await owner.write(Kind.VOTERS, body=json.dumps({"voters": everybody[1:]}).encode())
    await owner.write()
    assert await cluster.stores[2].entries(TASK, 0, len(owner.log) - 1) == owner.log[:-1]


async def test_the_next_owner_adopts_every_body_and_drops_them_too(cluster, owner):
    await record(owner)
    owner.quorum.close()
    heir = cluster.sidecar("bb", host=1, answer_s=10)
    await heir.take()
    assert heir.log[:-1] == owner.log
    await record(heir, 0)


@pytest.mark.parametrize("host", [1, 2])
async def test_a_candidate_keeps_no_files_in_memory_yet_every_voter_gets_them(cluster, owner, host):
    owner.wires[2].dead = True
    for number in range(25):
        await owner.write(Kind.CALL, body=content_body({"digest": Random(number).randbytes(100_000)}))
    await owner.write()
    owner.quorum.close()
    heir = cluster.sidecar("bb", host=host, answer_s=10)
    heir.wires[0].dead = True  # so the claim needs the voter that lacks the files
    await heir.take()
    assert sum(len(each.body or b"") for each in heir.quorum.owned_replicator(TASK).log) < 300_000
    heir.wires[0].dead = False
    await heir.write()
    assert (await cluster.agree(len(heir.log), within_s=15))[: len(owner.log)] == owner.log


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


@pytest.mark.parametrize("policy", [MemberReads, lambda *parts: PairReads(*parts, links={})])
async def test_the_owner_reads_every_body_even_while_its_own_voter_lags(cluster, owner, policy):
    await record(owner, 5)
    owner.wires[0].hanging = True
    await owner.write(Kind.CALL, body=CALL)
    reads = policy(cluster.stores[0], owner.quorum, None, SimpleNamespace(replicas=None), None)
    for after in range(len(owner.log)):
        assert await reads.entries(TASK, after) == owner.log[after:]
        assert await reads.entries(TASK, after, 3) == owner.log[after : after + 3]
        some = await reads.entries(TASK, after, 1000, 250_000)
        assert some == owner.log[after : after + len(some)]
        assert 0 < sum(len(entry.body) for entry in some) <= 250_000
    assert await owner.quorum.read(TASK, 0, 6) == owner.log[:6]
    owner.wires[0].hanging = False
