"""Tenants are isolated at every sidecar and binding, and the agent is told the tenant."""

from __future__ import annotations

import uuid

from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import (
    COMPLETED,
    INPUT_REQUIRED,
    WORKING,
    Play,
    chunk,
    status,
    stream,
    task,
)
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.support.tenancy import ask, is_seen_by_its_tenant_alone


async def test_another_tenants_task_does_not_exist(stage: Stage) -> None:
    """The tenant is part of every lookup; another tenant gets the same error as for an unknown task."""
    agents = [stage.agent("input", "--by-tenant") for _ in range(2)]
    a, b = (stage.sidecar(each) for each in agents)
    gateway = stage.gateway()
    await stage.ready()
    await is_seen_by_its_tenant_alone(stage, a, [a, b, gateway])
    for event in ("exec", "cancel"):
        heard = {line["tenant"] for agent in agents for line in agent.journal(event)}
        assert heard == {"acme", "other", ""}
    await stage.verify()


async def test_the_same_ids_in_two_tenants_are_two_tasks(stage: Stage) -> None:
    """Agents that keep tenants apart use an id in each; clients do so with theirs."""
    play = Play(SendStreamingMessage=stream(task(WORKING, contextId="one"), status(INPUT_REQUIRED)))
    async with RawAgent(play) as agent:
        a, b = (stage.sidecar(agent.url) for _ in range(2))
        await stage.ready()
        said = message("hello", messageId=str(uuid.uuid4()), contextId="one")
        begun = {each: (await ask(stage, a, "JSONRPC", "SendMessage", each, said))["task"] for each in ("x", "y")}
        assert begun["x"]["id"] != begun["y"]["id"]
        assert {each["contextId"] for each in begun.values()} == {"one"}
        play.parts["SendStreamingMessage"] = stream(
            task(WORKING, contextId="one"), chunk("done", append=False), status(COMPLETED)
        )
        answered = await ask(stage, b, "JSONRPC", "SendMessage", "y", message("go", taskId=begun["y"]["id"]))
        assert answered["task"]["artifacts"][0]["parts"] == [{"text": "done"}]
        assert (await ask(stage, b, "JSONRPC", "GetTask", "x", {"id": begun["x"]["id"]})) == begun["x"]
        assert [params["tenant"] for params in play.sent] == ["x", "y", "y"]
        in_context = await ask(stage, b, "JSONRPC", "ListTasks", "x", {"contextId": "one"})
        assert [each["id"] for each in in_context["tasks"]] == [begun["x"]["id"]]
    await stage.verify()


async def test_a_run_that_goes_on_elsewhere_is_still_of_its_tenant(stage: Stage) -> None:
    agents = [stage.agent("long", "--by-tenant") for _ in range(2)]
    sidecars = [stage.sidecar(each, lease__ttl_ms=800, lease__margin_ms=100) for each in agents]
    await stage.ready()
    told = {**message("steps=10 pace=0.02 hold=5"), "tenant": "acme"}
    seen = stage.stream(sidecars[0], "SendStreamingMessage", told)
    await seen.at_least(4)
    sidecars[0].kill()
    agents[0].kill()
    stage.go()
    await wait_for(lambda: agents[1].journal("done"))
    assert {line["tenant"] for line in agents[1].journal()} == {"acme"}

    async def completed() -> bool:
        found = await ask(stage, sidecars[1], "JSONRPC", "GetTask", "acme", {"id": seen.task_id})
        return bool(found["status"]["state"] == COMPLETED)

    await wait_for(completed)
    await stage.verify()
