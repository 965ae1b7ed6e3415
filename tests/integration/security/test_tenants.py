"""Tenants are isolated at every sidecar and binding, and the agent is told the tenant."""

from __future__ import annotations

import asyncio
import uuid

import pytest

from sidecar.ops.readonly import open_journals
from tests.integration.support.agent_card import REST_PATH, RPC_PATH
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
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import V1, Stage, message, wait_for
from tests.integration.support.tenancy import ask, is_seen_by_its_tenant_alone, listed, waiting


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
    play = Play(SendStreamingMessage=stream(task(WORKING), status(INPUT_REQUIRED)))
    async with RawAgent(play) as agent:
        a, b = (stage.sidecar(agent.url) for _ in range(2))
        await stage.ready()
        said = message("hello", messageId=str(uuid.uuid4()), contextId="one")
        begun = {each: (await ask(stage, a, "JSONRPC", "SendMessage", each, said))["task"] for each in ("x", "y")}
        assert begun["x"]["id"] != begun["y"]["id"]
        assert {each["contextId"] for each in begun.values()} == {"one"}
        play.parts["SendStreamingMessage"] = stream(task(WORKING), chunk("done", append=False), status(COMPLETED))
        answered = await ask(stage, b, "JSONRPC", "SendMessage", "y", message("go", taskId=begun["y"]["id"]))
        assert answered["task"]["artifacts"][0]["parts"] == [{"text": "done"}]
        assert (await ask(stage, b, "JSONRPC", "GetTask", "x", {"id": begun["x"]["id"]})) == begun["x"]
        assert [params["tenant"] for params in play.sent] == ["x", "y", "y"]
        in_context = await ask(stage, b, "JSONRPC", "ListTasks", "x", {"contextId": "one"})
        assert [each["id"] for each in in_context["tasks"]] == [begun["x"]["id"]]
    await stage.verify()


async def test_a_cursor_of_another_tenant_leads_to_nothing_of_it(stage: Stage) -> None:
    agent = stage.agent("input")
    at = stage.sidecar(agent)
    await stage.ready()
    theirs = [await waiting(stage, at, "x") for _ in range(3)]
    mine = [await waiting(stage, at, "y") for _ in range(2)]
    token = (await ask(stage, at, "JSONRPC", "ListTasks", "x", {"pageSize": 1}))["nextPageToken"]
    page = await ask(stage, at, "JSONRPC", "ListTasks", "y", {"pageToken": token, "pageSize": 9})
    assert {each["id"] for each in page["tasks"]} <= set(mine)
    assert page["totalSize"] == len(mine)
    cursor = V1 | {"Last-Event-ID": "3"}
    for path in (f"/y/tasks/{theirs[0]}:subscribe", f"/tasks/{theirs[0]}:subscribe"):
        assert (await stage.web.get(at.url + REST_PATH + path, headers=cursor)).status_code == 404


async def test_conflicting_tenants_in_path_and_request_are_refused(stage: Stage) -> None:
    agent = stage.agent("input")
    at = stage.sidecar(agent)
    await stage.ready()
    task_id = await waiting(stage, at, "x")
    for verb, path, body in (
        ("POST", "/x/message:send", {**message("hi"), "tenant": "y"}),
        ("POST", "/x/message:stream", {**message("hi"), "tenant": "y"}),
        ("POST", f"/x/tasks/{task_id}:cancel", {"tenant": "y"}),
        ("GET", f"/x/tasks/{task_id}?tenant=y", None),
        ("GET", "/x/tasks?tenant=y", None),
    ):
        answer = await stage.web.request(verb, at.url + REST_PATH + path, json=body, headers=V1)
        assert answer.status_code == 400, answer.text
        assert answer.json()["error"]["details"][0]["reason"] == "INVALID_PARAMS"
        assert "tenant" in answer.json()["error"]["message"]
    same = await stage.web.get(f"{at.url}{REST_PATH}/x/tasks/{task_id}?tenant=x", headers=V1)
    assert same.json()["status"]["state"] == INPUT_REQUIRED
    assert len(agent.journal()) == 1


@pytest.mark.parametrize("binding", ["JSONRPC", "HTTP+JSON"])
async def test_the_default_tenant_is_that_of_the_cards_interface(stage: Stage, binding: str) -> None:
    """Stock clients send the card's tenant. The sidecar and the agent both assume it if a client sends none."""
    agent = stage.agent("input", "--by-tenant", "--tenant", "acme")
    at = stage.sidecar(agent)
    await stage.ready()
    card = (await stage.web.get(at.url + "/.well-known/agent-card.json")).json()
    assert {each["tenant"] for each in card["supportedInterfaces"]} == {"acme"}
    asked = stage.send(at, "questions=1", binding=binding)
    await asked.ended()
    for tenant in ("", "acme"):
        assert await listed(stage, at, binding, tenant) == {asked.task_id}
    assert await listed(stage, at, binding, "other") == set()
    answered = await ask(stage, at, binding, "SendMessage", "", message("blue", taskId=asked.task_id))
    assert answered["task"]["status"]["state"] == COMPLETED
    assert {line["tenant"] for line in agent.journal()} == {"acme"}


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


async def test_a_sidecar_that_comes_back_finds_its_run_in_its_tenant(stage: Stage) -> None:
    """It asks the agent for the task, which exists in one tenant alone, and goes on with the run that is there."""
    agent = stage.agent("long", "--by-tenant")
    at = stage.sidecar(agent)
    await stage.ready()
    told = {**message("steps=10 pace=0.02 hold=5"), "tenant": "acme"}
    seen = stage.stream(at, "SendStreamingMessage", told)
    await seen.at_least(4)
    at.kill()
    await stage.restart(at)
    again = stage.stream(at, "SubscribeToTask", {"id": seen.task_id, "tenant": "acme"})
    await again.at_least(1)
    stage.go()
    await again.ended()
    assert again.completed
    assert len(agent.journal()) == 1
    await stage.verify()


async def test_operators_see_the_tasks_of_every_tenant(stage: Stage) -> None:
    agent = stage.agent("input")
    at = stage.sidecar(agent)
    await stage.ready()
    begun = [await waiting(stage, at, tenant) for tenant in ("x", "", "y", "x", "")]

    def seen() -> list[str]:
        with open_journals(stage.store) as shelf:
            return [view.task_id for view in shelf.views()]

    assert await asyncio.to_thread(seen) == begun[::-1]


@shares_processes
async def test_a_task_that_only_the_agent_knows_is_taken_in_for_its_own_tenant(shared: Shared) -> None:
    stage, agent, at = await shared.sdk_agent("input", "--by-tenant")
    params = {**message("questions=1"), "tenant": "acme"}
    asked = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
    answer = await stage.web.post(agent.url + RPC_PATH, json=asked, headers=V1)
    named = {"id": answer.json()["result"]["task"]["id"]}
    for tenant in ("other", ""):
        assert (await ask(stage, at, "JSONRPC", "GetTask", tenant, named))["reason"] == "TASK_NOT_FOUND"
    assert (await ask(stage, at, "JSONRPC", "GetTask", "acme", named))["status"]["state"] == INPUT_REQUIRED
    assert (await ask(stage, at, "JSONRPC", "GetTask", "other", named))["reason"] == "TASK_NOT_FOUND"


@shares_processes
async def test_no_header_names_a_tenant(shared: Shared) -> None:
    """A2A has none (§3.2.6): whatever one says, path and body decide."""
    stage, _, at = await shared.sdk_agent("input", "--by-tenant")
    task_id = await waiting(stage, at, "x")
    for path, said, expected in (("/x", "y", 200), ("/y", "x", 404), ("", "x", 404)):
        headers = V1 | dict.fromkeys(("A2A-Tenant", "X-A2A-Tenant", "X-Tenant-Id", "Tenant"), said)
        answer = await stage.web.get(f"{at.url}{REST_PATH}{path}/tasks/{task_id}", headers=headers)
        assert answer.status_code == expected
