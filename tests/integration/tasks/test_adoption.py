"""A sidecar added to a running agent adopts the agent's tasks when a client refers to them.

Clients start their tasks directly at the agent and continue at the sidecar's address.
"""

from __future__ import annotations

import asyncio

import pytest

from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    FAILED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    answer,
    chunk,
    stream,
    task,
)
from tests.integration.support.stage import Stage, message, wait_for

UNKNOWN = -32001
TEN = "".join(f"[{step}]".ljust(16, "x") for step in range(1, 11))


def text_of(found: Json) -> str:
    return "".join(part["text"] for each in found.get("artifacts", ()) for part in each["parts"])


async def test_a_task_of_the_agent_is_followed_to_its_end_and_readable_while_the_agent_is_away(
    stage: Stage,
) -> None:
    agent = stage.agent("long")
    await stage.ready()
    before = stage.send(agent, "steps=10 pace=0.01 hold=5")
    await before.at_least(4)
    sidecar = stage.sidecar(agent)
    await stage.ready()
    found = await stage.task(sidecar, before.task_id)
    assert found["id"] == before.task_id
    assert found["status"]["state"] == WORKING
    after = stage.subscribe(sidecar, before.task_id)
    await wait_for(lambda: after.task_id)
    stage.go()
    await after.ended()
    assert after.completed
    assert (await stage.rpc(sidecar, "ListTasks", {}))["totalSize"] == 1
    agent.kill()
    done = await stage.task(sidecar, before.task_id)
    assert done["status"]["state"] == COMPLETED
    assert text_of(done) == TEN
    assert (await stage.rpc(sidecar, "ListTasks", {}))["totalSize"] == 1
    assert len(agent.journal()) == 1
    await stage.verify()


async def test_a_question_that_was_asked_before_is_answered_through_the_sidecar(stage: Stage) -> None:
    agent = stage.agent("input")
    await stage.ready()
    before = stage.send(agent, "questions=2")
    await before.ended()
    sidecar = stage.sidecar(agent)
    await stage.ready()
    second = stage.send(sidecar, "one", taskId=before.task_id)
    await second.ended()
    assert second.state == INPUT_REQUIRED
    assert second.said[-1] == "question 2 of 2?"
    third = stage.send(sidecar, "two", taskId=before.task_id)
    await third.ended()
    assert third.completed
    assert third.text == "2 answers, the last was two"
    refused = await stage.rpc(sidecar, "SendMessage", message("more", taskId=before.task_id))
    assert refused["error"]["code"] == -32004
    await stage.verify()


async def test_a_standby_finishes_a_task_that_predates_the_sidecar(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    await stage.ready()
    before = stage.send(agents[0], "steps=10 pace=0.01 hold=5")
    await before.at_least(4)
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    seen = stage.subscribe(a, before.task_id)
    await wait_for(lambda: seen.task_id)
    agents[0].kill()
    stage.go()
    await seen.ended()
    assert seen.completed
    assert text_of(await stage.task(b, before.task_id)) == TEN
    assert len(agents[1].journal()) == 1
    await stage.verify()


@pytest.mark.parametrize("waits", [False, True])
async def test_a_task_with_an_unknown_first_message_fails_with_its_agent(stage: Stage, waits: bool) -> None:
    """Its agent keeps no history: there is nothing to begin it again from."""
    state = INPUT_REQUIRED if waits else WORKING
    known = task(state, artifacts=[chunk("half", append=False)["artifactUpdate"]["artifact"]])["task"]

    async def follow(exchange: Exchange) -> None:
        await exchange.head()
        await exchange.event({"task": known})
        await asyncio.Event().wait()

    play = Play(GetTask=answer(known), SubscribeToTask=follow)
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        assert (await stage.task(sidecar, "t1"))["status"]["state"] == state
        if waits:  # the agent has restarted, and forgotten it
            play.parts = {}
            await stage.rpc(sidecar, "SendMessage", message("an answer", taskId="t1"))

    async def failed() -> bool:
        return bool((await stage.task(sidecar, "t1"))["status"]["state"] == FAILED)

    await wait_for(failed)
    lost = await stage.task(sidecar, "t1")
    assert "began before" in lost["status"]["message"]["parts"][0]["text"]
    assert text_of(lost) == "half"
    await stage.verify()


async def test_an_unknown_task_is_not_reported_missing_during_an_agent_restart(
    stage: Stage,
) -> None:
    agent = stage.agent("long")
    sidecar = stage.sidecar(agent, agent__absent_timeout_s=30)
    await stage.ready()
    agent.kill()
    asked = [asyncio.create_task(stage.task(sidecar, each)) for each in ("nobody's", "nobody's too")]
    await asyncio.sleep(0.5)
    assert not any(each.done() for each in asked)
    agent.start()
    assert [(await each)["error"]["code"] for each in asked] == [UNKNOWN, UNKNOWN]


async def test_an_agent_that_cannot_be_asked_does_not_make_its_tasks_unknown(stage: Stage) -> None:
    play = Play(GetTask=answer(error={"code": -32603, "message": "the database is away"}))
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        told = (await stage.task(sidecar, "t1"))["error"]
        assert told["code"] == -32603
        play.parts["GetTask"] = answer(task(WORKING, id="other")["task"])
        told = (await stage.task(sidecar, "t2"))["error"]
        assert told["code"] == -32603  # it answers with another task
    told = (await stage.task(sidecar, "t3"))["error"]
    assert told["code"] == -32603
    assert await stage.task_ids() == []


@pytest.mark.parametrize("found_by", ["message", "context"])
async def test_the_agents_own_id_of_a_journalled_task_names_no_second_task(stage: Stage, found_by: str) -> None:
    said = message("hello", contextId="the client's") if found_by == "message" else message("hello")
    known = task(COMPLETED, history=[said["message"]] if found_by == "message" else [])
    play = Play(SendStreamingMessage=stream(known), GetTask=answer(known["task"]))
    async with RawAgent(play) as agent:
        a, b = (stage.sidecar(agent.url) for _ in range(2))
        await stage.ready()
        public = (await stage.rpc(a, "SendMessage", said))["task"]["id"]
        for each in (a, b):
            assert (await stage.task(each, "t1"))["error"]["code"] == UNKNOWN
        assert await stage.task_ids() == [public]
        play.parts["GetTask"] = answer(known["task"] | {"id": "t0"})  # another task, however much alike
        assert (await stage.task(a, "t0"))["id"] == "t0"
    await stage.verify()
