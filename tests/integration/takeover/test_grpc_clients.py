"""gRPC clients of real sidecars: agent and sidecar crashes, and invalid requests."""

from __future__ import annotations

import asyncio
import signal
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, contextmanager
from typing import Any

import grpc.aio
import pytest

from tests.integration.support.agents import free_port
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

GRPC = "GRPC"
AT_ONCE: dict[str, Any] = {"lease__ttl_ms": 60_000}


def agent(stage: Stage, kind: str, *arguments: str) -> AgentProcess:
    """An agent that offers gRPC too."""
    return stage.agent(kind, "--grpc", f"127.0.0.1:{free_port()}", *arguments)


def sidecar(stage: Stage, of: AgentProcess | str, name: str = "", **options: Any) -> SidecarProcess:
    """A sidecar, or a gateway, whose gRPC port does not meet another's."""
    more = {} if of else {"gateway": True}
    return stage.sidecar(of, name, "", grpc_port=free_port(), **more, **options)


async def address(stage: Stage, of: SidecarProcess) -> str:
    """Return the gRPC address that the sidecar advertises."""
    card = (await stage.web.get(f"{of.url}/.well-known/agent-card.json")).json()
    (found,) = [each["url"] for each in card["supportedInterfaces"] if each["protocolBinding"] == GRPC]
    return str(found)


@asynccontextmanager
async def asking(stage: Stage, of: SidecarProcess) -> AsyncIterator[GrpcClient]:
    """A client of a sidecar's gRPC side."""
    asked = GrpcClient(await address(stage, of))
    try:
        yield asked
    finally:
        await asked.channel.close()


@contextmanager
def refused(code: str) -> Iterator[None]:
    with pytest.raises(grpc.aio.AioRpcError) as raised:
        yield
    assert raised.value.code().name == code


async def test_streams_at_a_gateway_outlive_the_agent(stage: Stage) -> None:
    agents = [agent(stage, "long"), agent(stage, "long")]
    for each in agents:
        sidecar(stage, each, **AT_ONCE)
    gateway = sidecar(stage, "", "gate", **AT_ONCE)
    await stage.ready()
    text = "steps=40 pace=0.01 hold=20"
    seen = stage.send(gateway, text, binding=GRPC)
    await seen.at_least(3)
    watching = stage.subscribe(gateway, seen.task_id, binding=GRPC)
    async with asking(stage, gateway) as ask:
        blocking = asyncio.ensure_future(ask("SendMessage", message(text)))
        await seen.at_least(19)
        await watching.at_least(19)
        await wait_for(lambda: sum(len(each.journal()) for each in agents) == 2)
        killed = next(each for each in agents if each.journal())
        other = next(each for each in agents if each is not killed)
        before = len(other.journal())
        killed.kill()
        stage.go()
        await asyncio.gather(seen.ended(), watching.ended())
        as_if_nothing_had_happened(seen, steps(40), whole(40))
        assert watching.text == whole(40)
        assert (watching.replaced, watching.completed) == (0, True)
        answer = await blocking
        assert "".join(part["text"] for part in answer["task"]["artifacts"][0]["parts"]) == whole(40)
        assert len(other.journal()) > before
        for task_id in (seen.task_id, answer["task"]["id"]):
            assert await ask("GetTask", {"id": task_id}) == await stage.task(gateway, task_id)
        page = await ask("ListTasks", {"pageSize": 1})
        rest = await ask("ListTasks", {"pageSize": 1, "pageToken": page["nextPageToken"]})
        assert {each["id"] for found in (page, rest) for each in found["tasks"]} == set(await stage.task_ids())
    await stage.verify()


async def test_a_stopping_gateway_sends_channels_elsewhere_and_finishes_their_streams(stage: Stage) -> None:
    sidecar(stage, agent(stage, "long"), **AT_ONCE)
    gateway = sidecar(stage, "", "gate", drain_s=60, **AT_ONCE)
    await stage.ready()
    seen = stage.send(gateway, "steps=6 pace=0 hold=3", binding=GRPC)
    await seen.at_least(2)
    async with asking(stage, gateway) as ask:
        await ask("GetTask", {"id": seen.task_id})
        gateway.signal(signal.SIGTERM)
        await wait_for(lambda: ask.channel.get_state() is not grpc.ChannelConnectivity.READY)
    assert not seen.done
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(6), whole(6))
    assert await gateway.exited() == 0
