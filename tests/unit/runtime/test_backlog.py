"""The bounds of the queue, and its count."""

import asyncio
from dataclasses import replace
from unittest.mock import AsyncMock, MagicMock

import pytest

from bridge.calls.services.children import PARENT_HEADER, Parent
from bridge.lifecycle.queue import CHILDREN, QueuedTask, QueuePage, QueueSize, at_depth
from bridge.lifecycle.states import State
from sidecar.base.config import Config
from sidecar.base.errors import RpcError
from sidecar.base.records import Caller
from sidecar.runtime.recovery.dequeuer import Dequeuer
from sidecar.runtime.scheduling.backlog import CHILDREN_EXTRA
from sidecar.runtime.scheduling.scheduler import AgentSlots
from tests.unit.runtime.parts import Parts

FULL = Config().queue.waiting_max


def parts_with(length, **options):
    store = MagicMock(
        queue_size=AsyncMock(return_value=QueueSize(length, 1)),
        handoff_row=AsyncMock(return_value=MagicMock(state=State.RUNNING)),
        value_names=AsyncMock(return_value=[]),
    )
    return Parts(store, **options)


async def admit(parts, headers):
    async with parts.ownership.backlog.admission(
        MagicMock(caller=Caller("", ""), headers=headers), "c", ""
    ) as place:
        return place


async def test_children_pass_the_bound_but_have_their_own():
    parts, of_child = parts_with(FULL + CHILDREN_EXTRA - 1), {PARENT_HEADER: Parent("p", 1).header()}
    with pytest.raises(RpcError, match="waiting_max"):
        await admit(parts, {})
    assert (await admit(parts, of_child)).caller == at_depth(CHILDREN, 1)
    parts.store.queue_size.return_value = QueueSize(FULL + CHILDREN_EXTRA, 1)
    with pytest.raises(RpcError, match="waiting_max"):
        await admit(parts, of_child)


@pytest.mark.parametrize(("length", "counts"), [(FULL, 1), (10, 2)])
async def test_refusals_recount_a_long_queue_less_often_than_a_short_one(length, counts):
    config, clock = Config(), MagicMock()
    parts = parts_with(
        length, clock=clock, config=replace(config, queue=replace(config.queue, waiting_max=length))
    )
    for clock.monotonic.return_value in (0, 0.5):
        with pytest.raises(RpcError, match="waiting_max"):
            await admit(parts, {})
    assert parts.store.queue_size.await_count == counts


async def test_a_task_is_taken_while_the_queue_is_being_counted():
    parts, counting, taken = parts_with(0), asyncio.Event(), asyncio.Queue()

    async def endless_count(_group):
        counting.set()
        await asyncio.Event().wait()

    backlog, store = parts.ownership.backlog, parts.store
    backlog.size, parts.lease.group, store.queue_size = QueueSize(FULL, 1), "g", endless_count
    store.queue_page = AsyncMock(return_value=QueuePage(["ann:"], [QueuedTask("ann:", 1, "t")]))
    dequeuer = Dequeuer(parts.env, parts.lease, parts.peers, parts.link, store, backlog, AsyncMock(), taken.put)
    loop = asyncio.create_task(dequeuer.run_forever())
    async with asyncio.timeout(30):
        await counting.wait()
        assert await taken.get() == "t"
    loop.cancel()
    await asyncio.wait([loop])


async def test_a_limited_sidecar_is_starting_until_a_new_task_can_pass_the_queue():
    parts, counting, counted = parts_with(0), asyncio.Event(), asyncio.Event()
    backlog, parts.lease.group = parts.ownership.backlog, "g"
    backlog.slots = AgentSlots(1)

    async def count(_):
        counting.set()
        await counted.wait()
        backlog.slots.is_counted = True

    parts.store.queue_page = AsyncMock(return_value=QueuePage([], []))
    survivors = MagicMock(count=count)
    dequeuer = Dequeuer(parts.env, parts.lease, parts.peers, parts.link, parts.store, backlog, survivors, None)
    loop = asyncio.create_task(dequeuer.run_forever())
    async with asyncio.timeout(30):
        await counting.wait()
        assert dequeuer.is_starting
        counted.set()
        while dequeuer.is_starting:
            await asyncio.sleep(0)
    assert backlog.may_start("t", "c")
    loop.cancel()
    await asyncio.wait([loop])
