"""What a client says to a task at work without having been asked reaches its agent, and the next one."""

from __future__ import annotations

import asyncio

from tests.integration.raw_agent import RawAgent
from tests.integration.scripted import CANCELED, COMPLETED, TASK_ID, WORKING, Play, answer, stream, task
from tests.integration.stage import Stage, message, wait_for


async def test_a_message_that_a_lost_run_had_is_given_to_the_next_one_once(stage: Stage) -> None:
    first = Play(SendStreamingMessage=stream(task(WORKING), end=False))
    second = Play(SendStreamingMessage=stream(task(WORKING), end=False))
    async with RawAgent(second) as standby:
        async with RawAgent(first) as agent:
            a, _ = stage.sidecar(agent.url, "a"), stage.sidecar(standby.url, "b")
            await stage.ready()
            seen = stage.stream(a, "SendStreamingMessage", message("a report"))
            await wait_for(lambda: seen.task_id)
            first.parts["SendStreamingMessage"] = answer(error={"code": -32602, "message": "not that"})
            assert "error" in await stage.rpc(a, "SendMessage", message("in Latin", taskId=seen.task_id))
            first.parts["SendStreamingMessage"] = stream(task(WORKING), end=False)
            more = asyncio.ensure_future(stage.rpc(a, "SendMessage", message("in metres", taskId=seen.task_id)))
            await wait_for(lambda: len(_sent(first)) == 3)
        await wait_for(lambda: len(_sent(second)) > 1)
        second.parts["CancelTask"] = answer(task(COMPLETED)["task"])
        await stage.rpc(a, "CancelTask", {"id": seen.task_id})
        assert (await more)["task"]["status"]["state"] == COMPLETED
        assert _sent(second) == [("a report", None), ("in metres", TASK_ID)]
    await stage.verify()


async def test_a_cancel_brings_its_metadata(stage: Stage) -> None:
    play = Play(SendStreamingMessage=stream(task(WORKING), end=False), CancelTask=answer(task(CANCELED)["task"]))
    async with RawAgent(play) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        seen = stage.stream(a, "SendStreamingMessage", message("go"))
        await wait_for(lambda: seen.task_id)
        await stage.rpc(a, "CancelTask", {"id": seen.task_id, "metadata": {"why": "too late"}})
        assert play.params[play.asked.index("CancelTask")] == {"id": TASK_ID, "metadata": {"why": "too late"}}


def _sent(play: Play) -> list[tuple[str, str | None]]:
    messages = [each["message"] for each in play.params if "message" in each]
    return [(each["parts"][0]["text"], each.get("taskId")) for each in messages]
