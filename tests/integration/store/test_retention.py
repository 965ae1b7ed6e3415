"""Finished tasks are purged after the retention period, reads report that, and the message id can be reused."""

from __future__ import annotations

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
    assert (await stage.task(a, first.task_id))["id"] == first.task_id  # the agent still has it
    agent.kill()
    await stage.restart(agent)
    await stage.ready()
    answer = await stage.rpc(a, "GetTask", {"id": first.task_id})
    assert answer["error"]["code"] == -32001
    assert (await stage.rpc(a, "ListTasks", {}))["totalSize"] == 0
    again = stage.stream(a, "SendStreamingMessage", params)
    await again.ended()
    assert again.completed
    assert again.task_id != first.task_id
    assert await stage.metric(a, "purged") >= 1
