"""Task operations give the same answer at every sidecar while a task runs, waits, moves and ends."""

from __future__ import annotations

import asyncio

from tests.integration.support.raw_agent import Exchange, Json, RawAgent, Script
from tests.integration.support.raw_scripts import no_answer
from tests.integration.support.scripted import (
    CANCELED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    answer,
    chunk,
    status,
    task,
)
from tests.integration.support.stage import Stage, message, wait_for


async def test_a_canceled_task_ends_unless_its_agent_refuses(stage: Stage) -> None:
    """Agents that say yes and go on, deny the task, answer nothing at all, or wait for an answer."""
    cancels: dict[str, Script] = {
        "goes on": answer(task(WORKING)["task"]),
        "has lost it": answer(error={"code": -32001, "message": "Task not found"}),
        "ignores everything": no_answer,
        "asks": answer(task(INPUT_REQUIRED)["task"]),
    }

    async def run(exchange: Exchange) -> None:
        name = exchange.rpc["params"]["message"]["parts"][0]["text"]
        ids: Json = {"taskId": name}
        await exchange.head()
        await exchange.event(task(WORKING, id=name))
        if name == "asks":
            await exchange.event(status(INPUT_REQUIRED, "?", **ids))
            await exchange.end()
        elif name == "ignores everything":
            await asyncio.Event().wait()
        else:
            for number in range(1000):
                await exchange.event(chunk(f"{number} ", append=number > 0, **ids))
                await asyncio.sleep(0.05)

    async def cancel(exchange: Exchange) -> None:
        await cancels[exchange.rpc["params"]["id"]](exchange)

    async def get(exchange: Exchange) -> None:
        await no_answer(exchange)

    play = Play(SendStreamingMessage=run, CancelTask=cancel, GetTask=get, SubscribeToTask=get)
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        streams = {name: stage.stream(sidecar, "SendStreamingMessage", message(name)) for name in cancels}
        await wait_for(lambda: all(len(each.frames) > (name[0] != "i") for name, each in streams.items()))

        async def canceled(name: str) -> None:
            ended = await stage.rpc(sidecar, "CancelTask", {"id": streams[name].task_id})
            assert ended["status"]["state"] == (WORKING if name == "goes on" else CANCELED), (name, ended)

        await asyncio.gather(*(canceled(name) for name in streams))
        for name, seen in streams.items():
            await seen.ended()
            assert seen.state == (INPUT_REQUIRED if name == "asks" else CANCELED)
            again = await stage.rpc(sidecar, "CancelTask", {"id": seen.task_id})
            assert again["error"]["code"] == -32002
            kinds = await stage.kinds(seen.task_id)
            assert kinds.count("canceled") == kinds.count("cancel") == 1
            assert "event" not in kinds[kinds.index("canceled") :]
            assert (await stage.task(sidecar, seen.task_id))["status"]["state"] == CANCELED
        assert play.asked.count("CancelTask") >= len(cancels)
        await wait_for(lambda: play.following == 0, what="nobody listens to the agent any more")
    await stage.verify()
