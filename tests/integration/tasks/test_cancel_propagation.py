"""A cancellation reaches every agent task known to have been started for the canceled task."""

from __future__ import annotations

from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import CANCELED, WORKING, Play, chunk, in_turn, stream, task
from tests.integration.support.stage import Stage, wait_for


async def test_a_task_that_the_agent_began_for_a_later_message_is_canceled_too(stage: Stage) -> None:
    child = stream(task(WORKING, id="t2"), chunk("more", append=False, taskId="t2"), end=False)
    play = Play(SendStreamingMessage=in_turn(stream(task(WORKING), end=False), child))
    async with RawAgent(play) as agent:
        at = stage.sidecar(agent.url)
        await stage.ready()
        seen = stage.send(at, "begin")
        await wait_for(lambda: seen.task_id)
        stage.send(at, "this too", taskId=seen.task_id)
        await wait_for(lambda: seen.text)
        assert (await stage.rpc(at, "CancelTask", {"id": seen.task_id}))["status"]["state"] == CANCELED
        asked = zip(play.asked, play.params, strict=True)
        assert {params["id"] for method, params in asked if method == "CancelTask"} == {"t1", "t2"}
    await stage.verify()
