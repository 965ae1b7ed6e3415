"""Agents that respond wrongly or stop midway: clients are informed, and every task ends or is visibly parked."""

from __future__ import annotations

import asyncio
import time
from functools import partial

from tests.integration.support import raw_scripts as bad
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    answer,
    chunk,
    in_turn,
    status,
    stream,
    task,
)
from tests.integration.support.stage import V1, Stage, message, wait_for

AT_ONCE = [
    bad.http_500, bad.garbage, bad.half_json, bad.reset_at_once, bad.empty_200, bad.empty_stream, bad.rpc_error,
]  # fmt: skip
AFTER_AN_EVENT = [bad.clean_end, bad.reset, bad.hang_up, bad.half_event, bad.garbage_event]


async def test_an_invalid_answer_is_reported_to_every_kind_of_client(stage: Stage) -> None:
    async with RawAgent(bad.good) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        for script in AT_ONCE:
            agent.script = script
            body = {"jsonrpc": "2.0", "id": f"é-{script.__name__}", "method": "SendMessage"}
            streamed = stage.stream(sidecar, "SendStreamingMessage", message("hello"))
            blocked = await stage.web.post(
                f"{sidecar.url}/rpc", json={**body, "params": message("hello")}, headers=V1
            )
            at_once = {**message("hello"), "configuration": {"returnImmediately": True}}
            immediately = await stage.web.post(f"{sidecar.url}/rpc", json={**body, "params": at_once}, headers=V1)
            await wait_for(partial(getattr, streamed, "done"))
            assert blocked.json()["id"] == immediately.json()["id"] == body["id"]
            code = -32001 if script is bad.rpc_error else -32006
            for error in (blocked.json()["error"], immediately.json()["error"], streamed.rpc_error):
                assert error is not None, script.__name__
                assert error["code"] == code, (script.__name__, error)
                assert script is not bad.http_500 or "500" in error["message"]
        # No stream has worked and one got a bare 500, so the blocking call now reaches the agent as it is.
        agent.script = answer(task(COMPLETED))
        done = await stage.rpc(sidecar, "SendMessage", message("hello"))
        assert done["task"]["status"]["state"] == COMPLETED
        tasks = (await stage.rpc(sidecar, "ListTasks", {}))["tasks"]
        assert len(tasks) == 1  # an answer that was none has left no task behind
        await wait_for(lambda: agent.open <= 2, what="connections to the agent are given back")
    await stage.verify()


async def test_a_connection_that_breaks_before_a_response_is_reopened(stage: Stage) -> None:
    """A first message is sent again. An answer is left to the client, since the agent may be working on it."""
    question = status(INPUT_REQUIRED, "which?")
    asks = stream(task(WORKING), question)
    waits = task(INPUT_REQUIRED, status=question["statusUpdate"]["status"])["task"]
    finishes = stream(status(WORKING), chunk("done", append=False), status(COMPLETED))
    turns = in_turn(bad.reset_at_once, asks, bad.reset_at_once, finishes)
    play = Play(SendStreamingMessage=turns, GetTask=answer(waits))
    play.completes_at(4)
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        asked = stage.stream(sidecar, "SendStreamingMessage", message("hello"))
        await asked.ended()
        assert asked.state == INPUT_REQUIRED, asked
        cut_off = stage.stream(sidecar, "SendStreamingMessage", message("this one", taskId=asked.task_id))
        await cut_off.answered(60)
        assert "may have used the answer" in cut_off.rpc_error["message"]
        answered = stage.stream(sidecar, "SendStreamingMessage", message("this one", taskId=asked.task_id))
        await answered.ended()
        assert answered.state == COMPLETED, answered
        assert answered.text == "done"
    await stage.verify()


async def test_a_stream_that_ends_too_early_is_not_the_end_of_the_task(stage: Stage) -> None:
    """The tasks complete two seconds later (the issue's five, times 0.4), and no client asks meanwhile."""
    scripts = {script.__name__: script for script in AFTER_AN_EVENT}

    async def begin(exchange: Exchange) -> None:
        await scripts[exchange.rpc["params"]["message"]["parts"][0]["text"]](exchange)

    async def complete_later(exchange: Exchange) -> None:
        late = task(COMPLETED, artifacts=[{"artifactId": "a", "name": "a", "parts": [{"text": "late"}]}])
        now = late if time.monotonic() - began > 2 else task(WORKING)
        if exchange.rpc["method"] == "GetTask":
            await exchange.answer(exchange.frame(now["task"]))
        else:
            await stream(now)(exchange)

    play = Play(SendStreamingMessage=begin, GetTask=complete_later, SubscribeToTask=complete_later)
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        began = time.monotonic()
        immediately = {"configuration": {"returnImmediately": True}}
        sent = [await stage.rpc(sidecar, "SendMessage", message(name) | immediately) for name in scripts]
        ids = [each["task"]["id"] for each in sent]

        async def ended() -> bool:
            return all(["completed" in await stage.kinds(each) for each in ids])

        await wait_for(ended)
        for each in ids:
            done = await stage.task(sidecar, each)
            assert done["status"]["state"] == COMPLETED
            assert done["artifacts"][0]["parts"] == [{"text": "late"}]
            assert (await stage.kinds(each)).count("claimed") == 1
        assert play.asked.count("SendStreamingMessage") == len(ids)
        assert play.most_following <= len(ids)
        assert len(play.asked) < 50 * len(ids)  # they are looked after, not hammered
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


async def test_everything_is_journalled_when_the_client_has_long_gone(stage: Stage) -> None:
    pieces = [chunk(f"{number} ", append=number > 0) for number in range(50)]
    play = Play(SendStreamingMessage=stream(task(WORKING), *pieces, status(COMPLETED), pause_s=0.01))
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        immediately = {**message("hello"), "configuration": {"returnImmediately": True}}
        first = (await stage.rpc(sidecar, "SendMessage", immediately))["task"]
        assert first["status"]["state"] == WORKING

        async def ended() -> bool:
            return "completed" in await stage.kinds(first["id"])

        await wait_for(ended)
        done = await stage.task(sidecar, first["id"])
        text = "".join(part["text"] for part in done["artifacts"][0]["parts"])
        assert text == "".join(f"{number} " for number in range(50))
        assert (await stage.kinds(first["id"])).count("event") == 51
    await stage.verify()
