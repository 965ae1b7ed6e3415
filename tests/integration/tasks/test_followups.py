"""A task that waits for input survives crashes of its agent and sidecar."""

from __future__ import annotations

import signal
from typing import Any

import pytest

from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import NOT_FOUND
from tests.integration.support.stage import Recording, Stage, message, wait_for

BRIEF: dict[str, Any] = {"lease__ttl_ms": 800, "lease__margin_ms": 100}  # the defaults divided by 3.75


async def assert_question(seen: Recording, number: int, of: int) -> None:
    await seen.ended()
    assert seen.state == "TASK_STATE_INPUT_REQUIRED"
    assert seen.said[-1] == f"question {number} of {of}?"


async def inputs(stage: Stage, task_id: str, count: int) -> bool:
    return (await stage.kinds(task_id)).count("input") >= count


async def conversation(stage: Stage, task: Json) -> list[str]:
    await stage.verify()
    said = [*task["history"], *([task["status"]["message"]] if "message" in task["status"] else [])]
    return ["".join(part["text"] for part in each["parts"]) for each in said]


WHOLE = ["questions=2", "question 1 of 2?", "one", "question 2 of 2?", "two"]


@pytest.mark.parametrize("death", ["standby", "back before the answer", "back after the answer"])
async def test_the_agent_dies_while_its_task_waits_for_the_client(stage: Stage, death: str) -> None:
    agents = [stage.agent("input") for _ in range(2 if death == "standby" else 1)]
    a, *_ = (stage.sidecar(each) for each in agents)
    await stage.ready()
    first = stage.send(a, "questions=2")
    await assert_question(first, 1, 2)
    second = stage.send(a, "one", taskId=first.task_id)
    await assert_question(second, 2, 2)
    agents[0].kill()
    if death == "back before the answer":
        await stage.restart(agents[0])
    third = stage.send(a, "two", taskId=first.task_id)
    if death == "back after the answer":
        await wait_for(lambda: inputs(stage, first.task_id, 2))
        await stage.restart(agents[0])
    await third.ended()
    assert third.completed
    assert third.text == "2 answers, the last was two"
    assert {each.task_id for each in (first, second, third)} == {first.task_id}
    assert third.said == []  # neither question is asked again
    assert await conversation(stage, await stage.task(a, first.task_id)) == WHOLE


async def test_an_answer_to_another_sidecar_reaches_the_owner(stage: Stage) -> None:
    agents = [stage.agent("input"), stage.agent("input")]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    first = stage.send(a, "questions=2")
    await assert_question(first, 1, 2)
    second = stage.send(b, "one", taskId=first.task_id)
    await assert_question(second, 2, 2)
    blocking = await stage.rpc(b, "SendMessage", message("two", taskId=first.task_id))
    assert blocking["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    assert [len(each.journal()) for each in agents] == [3, 0]
    assert await conversation(stage, await stage.task(a, first.task_id)) == WHOLE


async def test_a_task_that_waits_for_its_client_survives_its_owner(stage: Stage) -> None:
    agents = [stage.agent("input"), stage.agent("input")]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    first = stage.send(a, "questions=2")
    await assert_question(first, 1, 2)
    a.kill()
    agents[0].kill()
    second = stage.send(b, "one", taskId=first.task_id)
    await assert_question(second, 2, 2)
    third = stage.send(b, "two", taskId=first.task_id)
    await third.ended()
    assert third.completed
    assert third.text == "2 answers, the last was two"
    assert await conversation(stage, await stage.task(b, first.task_id)) == WHOLE


async def test_a_cancel_while_its_owner_hangs_is_carried_out_by_the_next_one(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each, **BRIEF) for each in agents)
    await stage.ready()
    seen = stage.send(a, "steps=20 pace=0.01 hold=10")
    await seen.at_least(9)
    stage.stop_between_commits(a)
    try:
        canceled = await stage.rpc(b, "CancelTask", {"id": seen.task_id})
        assert canceled.get("status", {}).get("state") == "TASK_STATE_CANCELED", canceled
        assert agents[1].journal() == []  # nothing was resumed
    finally:
        a.signal(signal.SIGCONT)
    await seen.ended()
    assert seen.state == "TASK_STATE_CANCELED"
    await wait_for(lambda: agents[0].journal("cancel"))  # the hung owner cancels its run once it wakes
    stage.go()
    assert (await stage.task(b, seen.task_id))["status"]["state"] == "TASK_STATE_CANCELED"
    await stage.verify()


@pytest.mark.timeout(180)
@pytest.mark.parametrize("lost", [1, pytest.param(2, marks=pytest.mark.matrix)])
async def test_a_replayed_answer_that_is_lost_in_transit_goes_to_a_new_run(stage: Stage, lost: int) -> None:
    """A forgotten run restarts and asks again; the replayed answer meets a reset connection."""
    question = {"messageId": "m", "role": "ROLE_AGENT", "parts": [{"text": "why?"}]}
    asking = {"state": "TASK_STATE_INPUT_REQUIRED", "message": question}
    runs, breaks = 0, 1 + lost

    async def script(exchange: Exchange) -> None:
        nonlocal runs, breaks
        names, params = {"taskId": f"t{runs}", "contextId": "c1"}, exchange.rpc["params"]
        if exchange.rpc["method"] == "GetTask":
            known = params["id"] != "t1"
            body = {"id": params["id"], "contextId": "c1", "status": asking}
            await exchange.answer(exchange.frame(body if known else None, None if known else NOT_FOUND))
        elif exchange.rpc["method"] == "CancelTask":
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif exchange.rpc["method"] == "SubscribeToTask":
            await exchange.head()
            await exchange.end()  # it waits: there is nothing to follow
        elif params["message"].get("taskId") is None:
            runs += 1
            await exchange.head()
            await exchange.event({"task": {"id": f"t{runs}", "contextId": "c1", "status": asking}})
            await exchange.end()
        elif breaks:
            breaks -= 1
            if runs == 1:
                await exchange.head()
                await exchange.event({"statusUpdate": {**names, "status": {"state": "TASK_STATE_WORKING"}}})
            exchange.reset()
        else:
            asking.clear()
            asking["state"] = "TASK_STATE_COMPLETED"
            await exchange.head()
            await exchange.event({"statusUpdate": {**names, "status": {"state": "TASK_STATE_COMPLETED"}}})
            await exchange.end()

    async with RawAgent(script) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        first = stage.send(a, "begin")
        await first.ended()
        second = stage.send(a, "because", taskId=first.task_id)
        await second.ended(100)
        assert second.completed
        assert second.said == []  # nobody is asked twice
        sent = [each.rpc["params"] for each in agent.requests if each.rpc["method"] == "SendStreamingMessage"]
        texts = [each["message"]["parts"][0]["text"] for each in sent]
        assert texts == ["begin", "because"] * (lost + 2)
        canceled = [each.rpc["params"]["id"] for each in agent.requests if each.rpc["method"] == "CancelTask"]
        assert canceled == ["t2", "t3"][:lost]
        assert (await stage.kinds(first.task_id)).count("input") == 1
        await stage.verify()
