"""A finished journal's entries are freed by reference counting, without waiting for the garbage collector."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import AsyncIterator, Iterator
from types import SimpleNamespace
from typing import Any, cast

import pytest

from bridge.journal import Entry, Kind
from sidecar.base.errors import PeerUnavailable
from sidecar.cluster.reads.subscriptions import VoterTails
from sidecar.cluster.rpc.client import PendingCalls
from tests.contract.cluster.test_quorum import until
from tests.contract.support.cluster import TASK, Cluster


@pytest.fixture(autouse=True)
def no_collector() -> Iterator[None]:
    gc.disable()
    yield
    gc.enable()


async def test_a_journal_that_was_owned(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    replicator = weakref.ref(owner.quorum.replicators[TASK])
    owner.quorum.let_go(TASK)
    await until(lambda: replicator() is None)


async def test_a_journal_lost_with_requests_in_flight_leaves_no_cycle(cluster: Cluster) -> None:
    owner, troubles = cluster.sidecar("aa"), list[object]()
    asyncio.get_running_loop().set_exception_handler(lambda _, told: troubles.append(told))
    owner.wires[2].hanging = True
    await owner.dispatch()
    replicator = weakref.ref(owner.quorum.replicators[TASK])
    await owner.claim(2)
    await until(lambda: replicator() is None)
    owner.wires[2].hanging = False
    await asyncio.sleep(0.05)
    await owner.write(Kind.CLAIMED)
    await cluster.agree(3)
    assert not troubles


async def test_the_tail_of_a_task_that_was_followed() -> None:
    async def pieces(task: str, after: int) -> AsyncIterator[list[Entry]]:
        await asyncio.Event().wait()
        yield []

    tails = VoterTails(cast("Any", SimpleNamespace(link=lambda _: SimpleNamespace(tail=pieces))), print)
    with tails.register_reader(TASK, 0):
        tail = weakref.ref(tails._tails[TASK])
        await asyncio.sleep(0)
    tails.close()
    await until(lambda: tail() is None)


async def test_a_broken_subscription_leaves_no_cycle() -> None:
    calls = PendingCalls(cast("Any", SimpleNamespace(send=lambda *_, **__: None)), "b", print)
    kind: Any = SimpleNamespace(name="tail", urgent=False, request=SimpleNamespace(pack=lambda _: b""))

    async def follow() -> str:
        try:
            return str(await anext(calls.subscribe(kind, None)))
        except PeerUnavailable as error:
            return error.message

    following = asyncio.ensure_future(follow())
    await asyncio.sleep(0)
    (subscription,) = [weakref.ref(each) for _, each in calls._subscriptions.values()]
    calls.end("cut")
    assert await following == "b: cut"
    assert subscription() is None
