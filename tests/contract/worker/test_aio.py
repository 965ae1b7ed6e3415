"""The asyncio API: the same results as the blocking one, and slow calls that can be cancelled."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from typing import Any

import pytest

from sidecar.worker import (
    BadInput,
    Fenced,
    Held,
    SqlEffect,
    Store,
    TaskContext,
    aio,
    dispatch,
    export,
    status,
)
from tests.contract.worker.conftest import not_remote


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


# Slow asyncio calls can be cancelled and do not block other calls.


async def all_gone() -> None:
    async with asyncio.timeout(30):
        for thread in threading.enumerate():
            if thread.name == "dhp-apart":
                await asyncio.to_thread(thread.join)


async def test_a_standby_that_was_cancelled_claims_nothing(store: Store, work: TaskContext) -> None:
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(aio.recover(store, work.handoff, "ghost", wait_s=40), 0.1)
    await all_gone()
    work.release()
    await asyncio.get_running_loop().shutdown_default_executor()
    assert status(store, work.handoff)["owner"] == "w"


@pytest.mark.parametrize(("leave", "state"), [("release", "orphaned"), ("suspend", "suspended")])
@not_remote
async def test_a_claim_that_is_cancelled_too_late_is_taken_back(
    store: Store, work: TaskContext, monkeypatch: pytest.MonkeyPatch, leave: str, state: str
) -> None:
    getattr(work, leave)()
    cancelled, real = threading.Event(), store.voter.claim
    monkeypatch.setattr(store.voter, "claim", lambda *arguments: cancelled.wait(30) and real(*arguments))
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(aio.resume(store, work.handoff, "ghost"), 0.1)
    cancelled.set()
    await all_gone()
    await asyncio.get_running_loop().shutdown_default_executor()
    found = status(store, work.handoff)
    assert (found["status"], found["attempts"]) == (state, 1)


async def test_a_waiting_call_does_not_block_checkpoints(store: Store) -> None:
    asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(1))
    work, pending = [await aio.claim(store, dispatch(store, kind), "w") for kind in ("do", "ask")]
    waiting: list[asyncio.Future[Any]] = [
        asyncio.ensure_future(aio.recover(store, work.handoff, "standby", wait_s=40)),
        asyncio.ensure_future(pending.require_approval("drop it", wait_s=40)),
    ]
    await asyncio.sleep(0)
    await work.checkpoint(1)
    assert [each.cancel() for each in waiting] == [True, True]
    await asyncio.wait(waiting)
    await all_gone()


async def test_a_connection_for_one_thread_is_refused_before_the_intent(store: Store, work: TaskContext) -> None:
    twin, before = aio.AsyncTaskContext(work), export(store, work.handoff)
    with closing(sqlite3.connect(":memory:")) as database, pytest.raises(BadInput, match="thread"):
        await twin.effect("book", SqlEffect(database, lambda _: 1))
    assert export(store, work.handoff) == before
    with closing(sqlite3.connect(":memory:", check_same_thread=False)) as database:
        assert await twin.effect("book", SqlEffect(database, lambda _: 1)) == 1
