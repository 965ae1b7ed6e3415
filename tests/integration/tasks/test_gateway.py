"""A gateway serves its group's tasks through any crash, and owns none itself."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest
from a2a.client import ClientConfig, create_client
from a2a.types import CancelTaskRequest, GetTaskRequest, ListTasksRequest, SendMessageRequest
from google.protobuf.json_format import MessageToDict, ParseDict

from bridge.jsontext import parse
from tests.integration.support.recording import Json
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.tasks.test_subscribers import same
from tests.matrix import matrix

BINDINGS = ["JSONRPC", "HTTP+JSON"]
AT_ONCE: dict[str, Any] = {"lease__ttl_ms": 600_000}  # neither an expiry nor a renewal comes within a test


async def owners(stage: Stage, task_id: str) -> list[str]:
    claims = [entry.body for entry in await stage.journal(task_id) if entry.kind == "claimed"]
    return [parse(body)["owner"] for body in claims if body is not None]


async def last_claim_reason(stage: Stage, task_id: str) -> str:
    *_, claim = (entry.body for entry in await stage.journal(task_id) if entry.kind == "claimed")
    assert claim is not None
    reason: str = parse(claim)["reason"]
    return reason


async def one_answer(client: Any, params: Json) -> Json:
    events = [MessageToDict(each) async for each in client.send_message(ParseDict(params, SendMessageRequest()))]
    (only,) = events
    return only


@pytest.mark.parametrize("binding", BINDINGS)
async def test_every_operation_works_through_a_gateway(stage: Stage, binding: str) -> None:
    gateway = stage.gateway("g")  # before there is any sidecar
    agent = stage.agent("input")
    a = stage.sidecar(agent, "a")
    await stage.ready()
    asked = stage.send(gateway, "questions=2", binding=binding)
    await asked.ended()
    assert asked.state == "TASK_STATE_INPUT_REQUIRED"
    assert asked.said == ["question 1 of 2?"]
    follower = stage.subscribe(gateway, asked.task_id, binding=binding)
    await wait_for(lambda: follower.frames)
    more = stage.send(gateway, "one", binding=binding, taskId=asked.task_id)
    await more.ended()
    client = await create_client(gateway.url, ClientConfig(streaming=False, supported_protocol_bindings=[binding]))
    try:
        last = await one_answer(client, message("two", taskId=asked.task_id))
        assert last["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
        await follower.ended()
        assert follower.completed
        assert follower.text == "2 answers, the last was two"
        second = await one_answer(client, message("questions=1"))
        canceled = await client.cancel_task(CancelTaskRequest(id=second["task"]["id"]))
        assert MessageToDict(canceled)["status"]["state"] == "TASK_STATE_CANCELED"
        got = MessageToDict(await client.get_task(GetTaskRequest(id=asked.task_id, history_length=1)))
        assert got["status"]["state"] == "TASK_STATE_COMPLETED"
        assert len(got["history"]) == 1
        listed = MessageToDict(await client.list_tasks(ListTasksRequest(page_size=1)))
        assert listed["totalSize"] == 2
        assert [each["id"] for each in listed["tasks"]] == [second["task"]["id"]]
    finally:
        await client.close()
    whole_task = await stage.task(gateway, asked.task_id)
    assert whole_task == await stage.journalled(a, asked.task_id)
    for method, task_id, code in (
        ("GetTask", "nobody's", -32001), ("CancelTask", asked.task_id, -32002),
        ("SubscribeToTask", asked.task_id, -32004),
    ):  # fmt: skip
        assert (await stage.rpc(gateway, method, {"id": task_id}))["error"]["code"] == code
    await stage.verify()


async def test_non_a2a_requests_pass_through_a_gateway_to_a_ready_sidecar(stage: Stage) -> None:
    gateway = stage.gateway("g", **AT_ONCE)
    agents = [stage.agent("long"), stage.agent("long")]
    sidecars = [stage.sidecar(each, **AT_ONCE) for each in agents]
    await stage.ready()
    for dead in range(2):
        answer = await stage.web.get(f"{gateway.url}/their/own/page?x=1")
        assert (answer.status_code, answer.text) == (404, "Not Found")  # the agents' own words
        sidecars[dead].kill()
        if not dead:
            agents[0].kill()
            await wait_for(lambda: _status(stage, f"{gateway.url}/their/own/page", 404))
    await wait_for(lambda: _status(stage, f"{gateway.url}/their/own/page", 503))


async def _status(stage: Stage, url: str, status: int) -> bool:
    return (await stage.web.get(url)).status_code == status


@pytest.mark.parametrize("killed", matrix(["sidecar", "agent", "both"], ci=["both"]))
async def test_streams_through_gateways_survive_the_death_of_any_other_process(stage: Stage, killed: str) -> None:
    """Two gateways serve the same tasks, one of them over both bindings: same events, same order, same ids."""
    agents = [stage.agent("long"), stage.agent("long")]
    sidecars = [stage.sidecar(each, name, **AT_ONCE) for each, name in zip(agents, "ab", strict=True)]
    first, second = stage.gateway("first", **AT_ONCE), stage.gateway("second", **AT_ONCE)
    await stage.ready()
    text = "steps=40 pace=0.01 hold=20"
    sender = stage.stream(first, "SendStreamingMessage", message(text))
    clients = [stage.send(first, text, binding=each) for each in BINDINGS]
    await asyncio.gather(*(each.at_least(19) for each in (sender, *clients)))
    beside = [stage.stream(each, "SubscribeToTask", {"id": sender.task_id}) for each in (first, second)]
    await asyncio.gather(*(each.at_least(19) for each in beside))
    at = "ab".index((await owners(stage, sender.task_id))[-1])
    if killed != "agent":
        sidecars[at].kill()
    if killed != "sidecar":
        agents[at].kill()
    await wait_for(lambda: len(agents[1 - at].journal()) == 3)
    assert await last_claim_reason(stage, sender.task_id) == ("released" if killed == "agent" else "lock")
    stage.go()
    await asyncio.gather(*(each.ended() for each in (sender, *clients, *beside)))
    for each in (sender, *clients):
        as_if_nothing_had_happened(each, steps(40), whole(40))
        assert "first" not in await owners(stage, each.task_id)
    for each in beside:
        assert each.completed
        assert same(sender, each) > 20
    assert await stage.task(first, sender.task_id) == await stage.task(second, sender.task_id)
    await stage.verify()


async def test_without_a_sidecar_a_gateway_refuses_messages_and_still_serves_reads(stage: Stage) -> None:
    agent = stage.agent("long")
    a, gateway = stage.sidecar(agent), stage.gateway()
    await stage.ready()
    done = stage.send(gateway, "steps=2 pace=0.01")
    await done.ended()
    as_before = await stage.task(gateway, done.task_id)
    assert (await stage.rpc(gateway, "ListTasks", {}))["totalSize"] == 1
    agent.kill()
    a.kill()
    gateway.kill()  # what it knew is gone, too
    gateway.start()
    await wait_for(lambda: _reads(stage, gateway, done.task_id, as_before))
    assert any("no sidecar" in reason for reason in await stage.reasons(gateway))
    streamed = stage.send(gateway, "steps=2")
    refused = await stage.rpc(gateway, "SendMessage", message("steps=2"))
    assert refused["error"]["code"] == -32603
    assert "agent" in refused["error"]["message"]
    assert "again" in refused["error"]["message"]
    await streamed.answered()
    assert streamed.error is not None
    listed = await stage.rpc(gateway, "ListTasks", {})
    assert [each["id"] for each in listed["tasks"]] == [done.task_id]
    await stage.restart(agent)
    await stage.restart(a)
    await stage.ready()
    again = stage.send(gateway, "steps=2 pace=0.01")
    await again.ended()
    as_if_nothing_had_happened(again, steps(2), whole(2))
    assert len(agent.journal()) == 2  # what was refused is not run later
    await stage.verify()


async def _reads(stage: Stage, gateway: SidecarProcess, task_id: str, expected: Json) -> bool:
    answer = await stage.web.get(f"{gateway.url}/.well-known/agent-card.json")
    return answer.status_code == 200 and await stage.task(gateway, task_id) == expected
