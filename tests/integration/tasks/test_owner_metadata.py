"""Only clients that activate the durability extension see which sidecar owns their task."""

from __future__ import annotations

from typing import Any
from unittest.mock import ANY

import httpx

from bridge.a2a.protocol.extension import STATUS, UNRECORDED, URI
from sidecar.testing.processes import free_port
from tests.integration.support.agent_card import NEW, OLD, REST_PATH, RPC_PATH
from tests.integration.support.grpc_client import V1 as V1_OVER_GRPC
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.stage import V1, Recording, SidecarProcess, Stage, message

LONG = "steps=12 pace=0.01 hold=6"
ASKS = {"A2A-Extensions": URI}


def reported_owners(seen: Recording) -> list[Any]:
    """What a stream said of who has the task, in order."""
    bodies = [next(iter(frame.event.values())) for frame in seen.frames]
    return [body["metadata"][STATUS] for body in bodies if STATUS in body.get("metadata", {})]


async def tasks_by_every_way(sidecar: SidecarProcess, port: int, task: str, asks: bool) -> dict[str, Any]:
    """The metadata of a task, read over every binding of every version."""
    old = {"X-A2A-Extensions": URI, "A2A-Version": "0.3"} if asks else {"A2A-Version": "0.3"}
    new = V1 | ASKS if asks else V1
    rpc, rest = sidecar.url + RPC_PATH, sidecar.url + REST_PATH
    call = {"jsonrpc": "2.0", "id": 1, "params": {"id": task}}
    async with httpx.AsyncClient(timeout=60) as web:  # the first request of 0.3 imports its SDK
        answers = {
            "JSON-RPC 1.0": await web.post(rpc, json=call | {"method": "GetTask"}, headers=new),
            "JSON-RPC 0.3": await web.post(rpc, json=call | {"method": "tasks/get"}, headers=old),
            "HTTP+JSON 1.0": await web.get(f"{rest}/tasks/{task}", headers=new),
            "HTTP+JSON 0.3": await web.get(f"{rest}/v1/tasks/{task}", headers=old),
        }
    assert {each.headers.get("a2a-extensions") for each in answers.values()} == {URI if asks else None}
    found = {way: each.json() for way, each in answers.items()}
    metadata = (("a2a-extensions", URI),) if asks else ()
    asked = GrpcClient(f"127.0.0.1:{port}")
    found["gRPC 1.0"] = await asked("GetTask", {"id": task}, (*V1_OVER_GRPC, *metadata))
    await asked.channel.close()
    return {way: each.get("result", each).get("metadata", {}) for way, each in found.items()}


async def test_a_takeover_is_reported_on_request_over_every_binding(stage: Stage) -> None:
    offers = ("--offer", f"{NEW},{OLD}")
    agents = [stage.agent("long", *offers, "--grpc", f"127.0.0.1:{free_port()}") for _ in range(2)]
    port = free_port()
    a = stage.sidecar(agents[0], "a", grpc_port=port)
    b = stage.sidecar(agents[1], "b", grpc_port=0)
    await stage.ready()
    asks = stage.stream(a, "SendStreamingMessage", message(LONG), **ASKS)
    await asks.at_least(3)
    late = stage.stream(b, "SubscribeToTask", {"id": asks.task_id}, **ASKS)
    silent = stage.stream(b, "SubscribeToTask", {"id": asks.task_id})
    await late.at_least(1)
    await silent.at_least(1)
    agents[0].kill()
    stage.go()
    for seen in (asks, late, silent):
        await seen.ended()
        assert seen.completed
    first, second = reported_owners(asks)
    assert first == {"attempt": 1, "fence": 1, "host": "a"}
    assert (second["attempt"], second["host"]) == (2, "b")
    assert second["fence"] > 1
    assert reported_owners(late) == [first, second]
    assert URI not in str(silent.frames).replace(UNRECORDED, "")  # every client gets that notice
    said = await tasks_by_every_way(a, port, asks.task_id, asks=True)
    assert said == {way: {STATUS: second, UNRECORDED: ANY} for way in said}
    unasked = await tasks_by_every_way(a, port, asks.task_id, asks=False)
    assert unasked == {way: {UNRECORDED: ANY} for way in said}
    await stage.verify()
