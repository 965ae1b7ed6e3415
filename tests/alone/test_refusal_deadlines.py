"""Without an agent or a store, a message is refused before a stock client gives up.

The default wait for an agent is 4 s and such a client waits 5 s. Only a clock shows that this margin suffices.
"""

from __future__ import annotations

import asyncio
import time
from typing import Any

from a2a.types.a2a_pb2 import StreamResponse, Task
from google.protobuf.json_format import ParseDict

from tests.integration.agent.test_grpc import serving
from tests.integration.agent.test_unavailable import no_agent
from tests.integration.conftest import stage
from tests.integration.support.agents import free_port
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.raw_scripts import good
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.takeover.test_grpc_clients import GRPC, asking
from tests.integration.takeover.test_grpc_clients import sidecar as with_grpc

__all__ = ["stage"]

TOLD_WITHIN_S = 5.0


async def test_without_an_agent_reads_are_served_and_new_messages_are_refused_in_time(
    stage: Stage,
) -> None:
    port = free_port()
    sidecar = stage.sidecar(f"http://127.0.0.1:{port}")
    async with RawAgent(good, port=port, lists=True):
        await stage.ready()
        card = (await stage.web.get(f"{sidecar.url}/.well-known/agent-card.json")).content
        finished = (await stage.rpc(sidecar, "SendMessage", message("hello")))["task"]
        assert (await stage.rpc(sidecar, "ListTasks", {}))["totalSize"] == 1
        sidecar.kill()
    sidecar.start()
    assert "no agent" in await no_agent(stage, sidecar)

    assert (await stage.web.get(f"{sidecar.url}/.well-known/agent-card.json")).content == card
    assert await stage.task(sidecar, finished["id"]) == finished
    asked = [message("hello") for _ in range(2)]
    began = time.monotonic()
    streamed = stage.stream(sidecar, "SendStreamingMessage", asked[0])
    blocked = await stage.rpc(sidecar, "SendMessage", asked[1])
    await wait_for(lambda: streamed.done)
    assert time.monotonic() - began < TOLD_WITHIN_S
    for error in (blocked["error"], streamed.rpc_error):
        assert error is not None
        assert error["code"] == -32603
        assert "not reachable" in error["message"]
    assert [task["id"] for task in (await stage.rpc(sidecar, "ListTasks", {}))["tasks"]] == [finished["id"]]
    refused = [task for task in await stage.task_ids() if task != finished["id"]]
    assert len(refused) == 2
    for task in refused:
        assert (await stage.kinds(task)).count("expired") == 1
        assert "error" in await stage.task(sidecar, task)
    await stage.verify()

    async with RawAgent(good, port=port) as agent:
        await stage.ready()
        for params in asked:
            task = (await stage.rpc(sidecar, "SendMessage", params))["task"]
            assert task["status"]["state"] == COMPLETED
        assert len(agent.messages) == 2  # none of the refused ones ever ran
    await stage.verify()


async def test_a_message_whose_last_agent_dies_before_it_is_sent_is_refused_in_time(stage: Stage) -> None:
    """It was handed to the sidecar whose agent was left, and nobody is."""
    agents = [stage.agent("long"), stage.agent("long")]
    held = stage.directory / "held"
    held.touch()
    gateway = stage.gateway()
    a, b = stage.sidecar(agents[0]), stage.sidecar(agents[1], "", f"request.before_send=hold-while:{held}")
    await stage.ready()
    agents[0].kill()
    assert "no agent" in await no_agent(stage, a)
    began = time.monotonic()
    asked = asyncio.ensure_future(stage.rpc(gateway, "SendMessage", message("steps=2")))

    async def bound() -> bool:
        journals = [await stage.kinds(task) for task in await stage.task_ids()]
        return any("bound" in kinds for kinds in journals)

    await wait_for(bound)
    agents[1].kill()
    held.unlink()
    error = (await asked)["error"]
    assert time.monotonic() - began < TOLD_WITHIN_S
    assert " reachable: send the message again" in error["message"]
    (task,) = await stage.task_ids()
    assert (await stage.kinds(task)).count("expired") == 1
    await stage.restart(agents[1])
    await stage.ready(b)
    assert (await stage.rpc(gateway, "SendMessage", message("steps=2")))["task"]["status"]["state"] == COMPLETED
    assert [len(each.journal()) for each in agents] == [0, 1]
    await stage.verify()


async def test_an_agent_that_shows_its_card_and_takes_no_connections_is_none(stage: Stage) -> None:
    """Its card comes over HTTP, from another port."""
    port = free_port()
    only = {"url": f"127.0.0.1:{port}", "protocolBinding": GRPC, "protocolVersion": "1.0"}

    async def stream(_: object, context: Any) -> None:
        task = {"id": "t", "contextId": "c", "status": {"state": "TASK_STATE_COMPLETED"}}
        await context.write(ParseDict({"task": task}, StreamResponse()))

    async def get(*_: object) -> Task:
        return ParseDict({"id": "t", "status": {"state": "TASK_STATE_COMPLETED"}}, Task())

    async with RawAgent(good, supportedInterfaces=[only]) as card:
        of = with_grpc(stage, card.url)
        await stage.ready()
        async with asking(stage, of) as ask:
            began = time.monotonic()
            _, told, _ = await ask("SendMessage", message("hello"))
            assert "not reachable" in told
            assert time.monotonic() - began < TOLD_WITHIN_S
            assert "accepts no connections" in await no_agent(stage, of)
            async with serving(port, SendStreamingMessage=stream, GetTask=get):
                await stage.ready()
                answer = await ask("SendMessage", message("hello"))
                assert answer["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    await stage.verify()


async def test_a_stalled_store_and_a_deaf_agent_are_reported_in_time(stage: Stage) -> None:
    frozen = stage.directory / "frozen"
    sidecar = stage.sidecar(stage.agent("deaf"), failpoints=f"store.before_begin=hold-while:{frozen}")
    await stage.ready()
    seen = stage.send(sidecar, "seconds=60")
    await wait_for(lambda: seen.text)
    assert "error" not in await stage.rpc(sidecar, "CancelTask", {"id": seen.task_id}, TOLD_WITHIN_S)
    frozen.touch()
    assert "error" in await stage.rpc(sidecar, "SendMessage", message("seconds=1"), TOLD_WITHIN_S)
    frozen.unlink()
