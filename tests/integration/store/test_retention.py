"""Finished tasks are purged after the retention period, reads report that, and the message id can be reused."""

from __future__ import annotations

import asyncio

from bridge.lifecycle.work import task_of_work
from sidecar.records import TaskOrder
from sidecar.worker import Store, claim, dispatch
from sidecar.worker.handoffs.admin import carry_out
from tests.integration.support.stage import Stage, message, wait_for


async def test_a_finished_task_goes_after_its_time_and_its_message_begins_a_new_one(stage: Stage) -> None:
    agent = stage.agent("steady")
    a = stage.sidecar(agent, journal__retention_days=1 / 86_400)
    await stage.ready()
    params = message("steps=2 pace=0")
    first = stage.stream(a, "SendStreamingMessage", params)
    await first.ended()
    assert first.completed

    async def gone() -> bool:
        return await stage.task_ids() == []

    await wait_for(gone, 20, "its time is over")
    answer = await stage.rpc(a, "GetTask", {"id": first.task_id})
    assert answer["error"]["code"] == -32001
    assert (await stage.rpc(a, "ListTasks", {}))["totalSize"] == 0
    again = stage.stream(a, "SendStreamingMessage", params)
    await again.ended()
    assert again.completed
    assert again.task_id != first.task_id
    assert await stage.metric(a, "purged") >= 1


async def test_workers_handoffs_on_the_same_store_are_left_alone(stage: Stage) -> None:
    def worked() -> list[str]:
        with Store(stage.store_url) as store:
            dead = dispatch(store, "loop", budget={"max_attempts": 1})
            claim(store, dead, "w1").release()
            done, erased = (dispatch(store, "x", key=key) for key in "ab")
            for each in (done, erased):
                with claim(store, each, "w1") as work:
                    work.complete(1)
            tasks = [task_of_work(each) for each in (dead, done, erased)]
            carry_out(store, TaskOrder("erase", tasks[-1], "ada"))
            return sorted(tasks)

    theirs = await asyncio.to_thread(worked)
    a = stage.sidecar(stage.agent("steady"), journal__retention_days=1 / 86_400)
    await stage.ready()
    first = stage.stream(a, "SendStreamingMessage", message("steps=2 pace=0"))
    await first.ended()

    async def gone() -> bool:
        return first.task_id not in await stage.task_ids()

    await wait_for(gone, 20, "its time is over")
    assert sorted(await stage.task_ids()) == theirs
