"""Webhooks registered before the sidecar was added stay with the agent and can be managed through the sidecar."""

from __future__ import annotations

import pytest

from tests.integration.support.raw_agent import Json
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, message

Served = AgentProcess | SidecarProcess

CREATE, GET, DELETE = (f"{verb}TaskPushNotificationConfig" for verb in ("Create", "Get", "Delete"))
LIST = "ListTaskPushNotificationConfigs"
URL = "http://127.0.0.1:9/old"


async def start_waiting_task(stage: Stage, agent: Served, url: str = URL) -> Json:
    """A task that waits at the agent, with a webhook; returns what names that."""
    named = {"taskId": (await stage.rpc(agent, "SendMessage", message("questions=1")))["task"]["id"], "id": "old"}
    assert "error" not in await stage.rpc(agent, CREATE, {**named, "url": url, "token": "secret"})
    return named


async def listed(stage: Stage, at: Served, named: Json) -> list[str]:
    found = await stage.rpc(at, LIST, {"taskId": named["taskId"]})
    assert "error" not in found
    return [each["id"] for each in found.get("configs", ())]


@pytest.mark.parametrize("offer", ["JSONRPC 1.0", "JSONRPC 0.3"])
async def test_each_operation_may_be_the_first_to_name_the_task(stage: Stage, offer: str) -> None:
    agent = stage.agent("input", "--push", "--offer", offer)
    at = stage.sidecar(agent, push__allow="127.0.0.1")
    await stage.ready()
    one, two, three, four = [await start_waiting_task(stage, agent) for _ in range(4)]
    assert await stage.rpc(at, GET, one) == {**one, "url": URL}
    assert await listed(stage, at, two) == ["old"]
    new = {**three, "id": "new", "url": URL}
    assert await stage.rpc(at, CREATE, new) == new
    assert await listed(stage, at, three) == ["old", "new"]
    assert await listed(stage, agent, three) == ["old"]
    for _ in range(2):
        assert not await stage.rpc(at, DELETE, four)
    assert await listed(stage, at, four) == await listed(stage, agent, four) == []
    await stage.verify()


async def test_a_deletion_is_not_confirmed_if_the_agent_is_unreachable(stage: Stage) -> None:
    agent = stage.agent("input", "--push")
    at, gateway = stage.sidecar(agent), stage.gateway(push__allow="127.0.0.1")
    await stage.ready()
    named = await start_waiting_task(stage, agent)
    assert await listed(stage, at, named) == ["old"]
    assert (await stage.rpc(gateway, DELETE, named))["error"]["code"] == -32004
    for id_ in ("new", "kept"):
        assert "error" not in await stage.rpc(gateway, CREATE, {**named, "id": id_, "url": URL})
    assert not await stage.rpc(gateway, DELETE, {**named, "id": "new"})
    agent.kill()
    assert (await stage.rpc(at, DELETE, named))["error"]["code"] == -32603
    assert await listed(stage, at, named) == ["kept"]
