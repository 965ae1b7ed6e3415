"""Takeovers are invisible to A2A 0.3 clients on the old SDK."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.support.agent_card import NEW, OLD
from tests.integration.support.agents import free_port
from tests.integration.support.front_clients import BINDINGS
from tests.integration.support.old_sdk import OldClient, client_server
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, wait_for
from tests.matrix import matrix

WHOLE = "".join(f"[{step}]".ljust(16, "x") for step in range(1, 13))
LONG = "steps=12 pace=0.01 hold=6"
Ask = Callable[..., OldClient]


@pytest.fixture(params=matrix(BINDINGS, ci=["JSONRPC", "GRPC"]))
def ask(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Ask]:
    """Starts old clients, for each binding."""
    clients: list[OldClient] = []
    client_server()

    def start(sidecar: SidecarProcess, *asked: str) -> OldClient:
        clients.append(client := OldClient(tmp_path, sidecar.url, request.param, *asked))
        return client

    yield start
    for client in clients:
        client.kill()


def agent_of_both(stage: Stage) -> AgentProcess:
    """An agent that offers 1.0 and 0.3 by every binding."""
    return stage.agent("long", "--offer", f"{NEW},{OLD}", "--grpc", f"127.0.0.1:{free_port()}")


@pytest.mark.sampled
async def test_both_versions_follow_one_task_while_its_agent_is_killed(stage: Stage, ask: Ask) -> None:
    agents = [agent_of_both(stage) for _ in range(2)]
    a, b = (stage.sidecar(each, grpc_port=free_port()) for each in agents)
    await stage.ready()
    old = ask(a, "send", LONG)
    await old.at_least(2)
    new = stage.subscribe(b, old.lines[0]["id"])
    watching = ask(b, "subscribe", old.lines[0]["id"])
    await old.at_least(5)
    await new.at_least(1)
    await watching.at_least(1)
    agents[0].kill()
    stage.go()
    (*_, last), (*_, watched) = await old.ended(), await watching.ended()
    await new.ended()
    assert (last["state"], last["text"]) == (watched["state"], watched["text"]) == ("completed", WHOLE)
    assert new.completed
    assert new.text == WHOLE
    await wait_for(lambda: len(agents[1].journal()) == 1)
    (found,) = await ask(b, "get", last["id"]).ended()
    assert found["text"] == "".join(
        part["text"] for part in (await stage.task(a, last["id"]))["artifacts"][0]["parts"]
    )
    assert "orphaned" in await stage.kinds(last["id"])
    (first, *_) = await stage.journal(last["id"])
    assert json.loads(first.body or b"{}")["protocol"] == "0.3"
    await stage.verify()


@pytest.mark.sampled
async def test_a_client_of_0_3_follows_a_task_that_a_client_of_1_0_began(stage: Stage, ask: Ask) -> None:
    a = stage.sidecar(agent_of_both(stage), grpc_port=free_port())
    await stage.ready()
    new = stage.send(a, LONG)
    await new.at_least(3)
    old = ask(a, "subscribe", new.task_id)
    await old.at_least(1)
    stage.go()
    (*_, last) = await old.ended()
    await new.ended()
    assert (last["state"], last["text"]) == ("completed", WHOLE)
    await stage.verify()
