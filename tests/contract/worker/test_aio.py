"""The asyncio API: the same results as the blocking one, and slow calls that can be cancelled."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from sidecar import worker
from sidecar.worker import CapabilityDenied, Fenced, Held, Store, TaskContext, aio, dispatch


async def test_a_handoff_from_an_event_loop(store: Store) -> None:
    handoff = await aio.dispatch(store, task_kind="count", inputs={"target": 3})
    assert handoff == dispatch(store, task_kind="count", inputs={"target": 3})
    async with aio.claim(store, handoff, worker_id="w1") as work:
        await asyncio.gather(work.checkpoint({"n": 1}), work.note_spend(0.1), work.note_step())
        work.note_activity()
        await work.heartbeat()
        assert (work.handoff, work.worker_id, work.fence, work.attempt) == (handoff, "w1", 1, 1)
        assert (work.kind, work.inputs, work.last_checkpoint) == ("count", {"target": 3}, {"n": 1})
        with pytest.raises(Held):
            await aio.claim(store, handoff, "w2")
    assert await aio.last_checkpoint(store, handoff) == {"n": 1}
    released = await aio.recover(store, handoff, "w2")
    await released.release()
    async with aio.recover(store, handoff, "w3") as work:
        with pytest.raises(Fenced):
            await released.fail("late")
        await work.complete({"n": 3})
    found = await aio.status(store, handoff)
    assert (found["result"], found["spend_usd"], found["steps"]) == ({"n": 3}, 0.1, 1)


async def test_a_handoff_moves_from_an_event_loop(store: Store) -> None:
    handoff = await aio.dispatch(store, "count", capabilities={"network": ["a.example"]})
    async with aio.claim(store, handoff, "w1") as work:
        await work.require_capability("network", "a.example")
        with pytest.raises(CapabilityDenied):
            await work.require_capability("network", "b.example")
        exported = await work.suspend()
    assert await aio.export(store, handoff) == exported
    assert await aio.receive(store, exported) == handoff
    async with aio.resume(store, exported, "w2") as work:
        await work.complete(1)


def test_the_twin_has_every_call() -> None:
    agents = {"declare_durable", "durable_run"}
    assert {name for name in worker.__all__ if name.islower()} - agents <= set(vars(aio))
    public = {name for name, call in inspect.getmembers(TaskContext, callable) if not name.startswith("_")}
    public |= {name for name, value in vars(TaskContext).items() if isinstance(value, property)}
    assert public <= set(vars(aio.AsyncTaskContext))
