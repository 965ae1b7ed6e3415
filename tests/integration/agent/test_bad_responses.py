"""Agents that respond wrongly or stop midway: clients are informed, and every task ends or is visibly parked."""

from __future__ import annotations

import asyncio
from itertools import product

from tests.integration.support import raw_scripts as bad
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    WORKING,
    Play,
    answer,
    chunk,
    stream,
    task,
)
from tests.integration.support.stage import V1, Stage, message, wait_for

AT_ONCE = [
    bad.http_500, bad.garbage, bad.half_json, bad.reset_at_once, bad.empty_200, bad.empty_stream, bad.rpc_error,
]  # fmt: skip


async def test_an_invalid_answer_reaches_the_client_as_it_came_and_no_answer_is_an_error(stage: Stage) -> None:
    async with RawAgent(bad.good) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        for agent.script, method in product(AT_ONCE, ("SendMessage", "SendStreamingMessage")):
            body = {"jsonrpc": "2.0", "id": "é", "method": method, "params": message("hello")}
            got = await stage.web.post(f"{sidecar.url}/rpc", json=body, headers=V1)
            if agent.script in (bad.garbage, bad.reset_at_once):
                assert (got.json()["id"], got.json()["error"]["code"]) == ("é", -32006)
                continue
            alone = await stage.web.post(f"{agent.url}/rpc", json=body, headers=V1)
            assert (got.status_code, got.content) == (alone.status_code, alone.content), agent.script.__name__
        agent.script = Play(SendMessage=answer(task(COMPLETED)))
        done = await stage.rpc(sidecar, "SendMessage", message("hello"))
        assert done["task"]["status"]["state"] == COMPLETED
        tasks = (await stage.rpc(sidecar, "ListTasks", {}))["tasks"]
        assert len(tasks) == 1  # an answer that was none has left no task behind
        await wait_for(lambda: agent.open <= 3, what="connections to the agent are given back")
    await stage.verify()


async def test_a_run_that_leads_to_nothing_is_parked_where_an_operator_sees_it(stage: Stage) -> None:
    """Thirty minutes without progress are 2.5 s here (factor 1/720), longer than any pause between two looks."""
    says_so = answer(task(WORKING)["task"])
    play = Play(
        SendStreamingMessage=stream(task(WORKING), chunk("all there is", append=False)),
        GetTask=says_so,
        SubscribeToTask=stream(task(WORKING)),
    )
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url, agent__progress_limit_s=2.5)
        await stage.ready()
        seen = stage.stream(sidecar, "SendStreamingMessage", message("hello"))
        await wait_for(lambda: seen.task_id)

        async def parked() -> bool:
            return "review" in await stage.kinds(seen.task_id)

        await wait_for(parked)
        kinds = await stage.kinds(seen.task_id)
        asked = len(play.asked)
        await asyncio.sleep(1)  # several sweeps: nothing begins again, nobody is asked
        assert await stage.kinds(seen.task_id) == kinds
        assert len(play.asked) == asked
        assert kinds.count("claimed") == kinds.count("bound") - 1 == kinds.count("review") == 1
        assert play.asked.count("SendStreamingMessage") == 1
        assert (await stage.task(sidecar, seen.task_id))["status"]["state"] == WORKING
        assert await stage.metric(sidecar, "reviews") == 1
        assert sidecar.alive
        listed = await command("tasks", DHP_SIDECAR_STORE=stage.store_url)
        assert (listed.status, "review" in listed.out) == (0, True), listed
        canceled = await stage.rpc(sidecar, "CancelTask", {"id": seen.task_id})
        assert canceled["status"]["state"] == "TASK_STATE_CANCELED"  # a parked task can still be canceled
        await seen.ended()
    await stage.verify()
