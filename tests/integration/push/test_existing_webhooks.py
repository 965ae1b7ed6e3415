"""Webhooks registered before the sidecar was added stay with the agent and can be managed through the sidecar."""

from __future__ import annotations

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


async def test_the_agent_answers_for_the_webhooks_of_a_task_without_a_journal(stage: Stage) -> None:
    agent = stage.agent("input", "--push")
    at = stage.sidecar(agent)
    await stage.ready()
    named = await start_waiting_task(stage, agent)
    assert await stage.rpc(at, GET, named) == await stage.rpc(agent, GET, named)
    assert "error" not in await stage.rpc(at, CREATE, {**named, "id": "new", "url": URL})
    assert await listed(stage, at, named) == await listed(stage, agent, named) == ["old", "new"]
    assert not await stage.rpc(at, DELETE, named)
    assert await listed(stage, agent, named) == ["new"]
