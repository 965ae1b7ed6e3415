"""Whatever is under the request and task limits works on every path; what is above them fails quickly."""

from __future__ import annotations

import asyncio
import json
from typing import Any

import pytest
from aiohttp import web

from tests.integration.ops.test_admin_commands import order
from tests.integration.support import scripted
from tests.integration.support.agents import free_port
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.large_agent import MIB, LargeAgent, large_message, text_bytes
from tests.integration.support.raw_agent import Json, RawAgent
from tests.integration.support.scripted import COMPLETED, FAILED, WORKING
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_grpc_clients import address
from tests.matrix import matrix

FILE = 13_000_000
SMALL_EVENTS: dict[str, Any] = {"agent__event_bytes_max": "64KiB"}


async def started(stage: Stage, at: SidecarProcess, params: Json) -> str:
    """Send a message without waiting for its task to end; returns the task's id."""
    configuration = {"returnImmediately": True, "historyLength": 0}
    answer = await stage.rpc(at, "SendMessage", params | {"configuration": configuration}, 120)
    assert "task" in answer, answer
    return str(answer["task"]["id"])


async def task_when(stage: Stage, at: SidecarProcess, task: str, state: str, size: int | None = None) -> Json:
    """The Task, once it is in this state and has this much text."""
    found: Json = {}

    async def reached() -> bool:
        nonlocal found
        await asyncio.sleep(0.2)
        found = await stage.rpc(at, "GetTask", {"id": task}, 60)
        now = found.get("status", {}).get("state")
        assert now == state or now not in (COMPLETED, FAILED), found["status"]
        return now == state and size in (None, text_bytes(found))

    await wait_for(reached, 60, f"the task is {state}")
    return found


@pytest.mark.parametrize("streaming", matrix([True, False]))
@pytest.mark.matrix
async def test_a_large_file_is_echoed_in_the_history_and_as_an_artifact(stage: Stage, streaming: bool) -> None:
    async with RawAgent(LargeAgent(), streaming=streaming) as agent:
        stage.sidecar(agent.url)
        gateway = stage.gateway()
        gateway.rpc_path = "/rpc"
        await stage.ready()
        params = large_message(FILE, echo=True)
        answer = await stage.rpc(gateway, "SendMessage", params, 60)
        assert "error" not in answer, answer
        task, file = answer["task"], params["message"]["parts"][1]
        intact = task["history"][0]["parts"][1] == file and task["artifacts"][0]["parts"] == [file]
        assert (task["status"]["state"], intact) == (COMPLETED, True)
    await stage.verify()


@pytest.mark.parametrize("streaming", [True, False])
async def test_a_restarted_sidecar_reattaches_to_a_task_above_the_event_limit(
    stage: Stage, streaming: bool
) -> None:
    async with RawAgent(script := LargeAgent(), streaming=streaming) as agent:
        sidecar = stage.sidecar(agent.url, agent__event_bytes_max="2MiB")
        await stage.ready()
        task = await started(stage, sidecar, large_message(chunks=3, hold=True))
        await task_when(stage, sidecar, task, WORKING, 3 * MIB)
        sidecar.kill()
        await stage.restart(sidecar)
        script.go.set()
        await task_when(stage, sidecar, task, COMPLETED, 3 * MIB)
        assert len(script.tasks) == 1


@pytest.mark.parametrize(
    "offer", matrix(["HTTP+JSON 1.0", "JSONRPC 0.3", "HTTP+JSON 0.3", "GRPC"], ci=["HTTP+JSON 1.0", "GRPC"])
)
async def test_the_event_limit_does_not_bound_a_whole_task(stage: Stage, offer: str) -> None:
    how = ("--grpc", f"127.0.0.1:{free_port()}", "--grpc-alone") if offer == "GRPC" else ("--offer", offer)
    agent = stage.agent("long", *how)
    sidecar = stage.sidecar(agent, grpc_port=free_port(), **SMALL_EVENTS)
    await stage.ready()
    text = "steps=6 pace=0 chunk=40000 hold=5 " + "x" * 100_000
    seen = stage.send(sidecar, text, binding=offer.partition(" ")[0])
    await seen.at_least(4)
    sidecar.kill()
    await stage.restart(sidecar)
    again = stage.subscribe(sidecar, seen.task_id, binding=offer.partition(" ")[0])
    await again.at_least(4)
    stage.go()
    await again.ended()
    assert (again.completed, len(again.text), len(agent.journal())) == (True, 240_000, 1)


@pytest.mark.matrix
async def test_a_grpc_client_sends_and_gets_a_large_file(stage: Stage) -> None:
    agent = stage.agent("long", "--grpc", f"127.0.0.1:{free_port()}")
    sidecar = stage.sidecar(agent, grpc_port=free_port())
    await stage.ready()
    ask = GrpcClient(await address(stage, sidecar), [("grpc.max_receive_message_length", -1)])
    params = message("steps=1 pace=0")
    params["message"]["parts"].append(file := {"raw": "QUJD" * (FILE // 3)})
    task = (await ask("SendMessage", params))["task"]
    await ask.channel.close()
    assert (task["status"]["state"], task["history"][0]["parts"][1] == file) == (COMPLETED, True)


@pytest.mark.matrix
async def test_a_large_task_is_adopted_exported_and_verified(stage: Stage) -> None:
    async with RawAgent(script := LargeAgent()) as agent:
        script.begin(large_message(FILE, chunks=17)["message"])
        sidecar = stage.sidecar(agent.url, agent__event_bytes_max="16MiB")
        await stage.ready()
        await task_when(stage, sidecar, "t0", COMPLETED, 17 * MIB)
    status, exported = await order(stage, None, "export", "t0")
    assert status == 0
    (file := stage.directory / "export.jsonl").write_text(exported)
    status, said = await order(stage, None, "verify", "--file", str(file))
    assert status == 0, said


async def test_a_large_event_is_pushed(stage: Stage) -> None:
    posted: list[Json] = []

    async def take(request: web.Request) -> web.Response:
        posted.append(json.loads(await request.read()))
        return web.Response(status=204)

    app = web.Application(client_max_size=64 * MIB)
    app.router.add_post("/", take)
    runner, port = web.AppRunner(app), free_port()
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", port).start()
    try:
        async with RawAgent(LargeAgent(), capabilities={"streaming": True, "pushNotifications": True}) as agent:
            sidecar = stage.sidecar(agent.url, push__allow="127.0.0.1")
            await stage.ready()
            configuration = {"taskPushNotificationConfig": {"url": f"http://127.0.0.1:{port}/"}}
            params = large_message(chunks=1, bytes=17 * MIB) | {"configuration": configuration}
            await stage.rpc(sidecar, "SendMessage", params, 60)
            await wait_for(lambda: any("artifactUpdate" in each for each in posted), 30, "the artifact is posted")
    finally:
        await runner.cleanup()
    (artifact,) = [each["artifactUpdate"]["artifact"] for each in posted if "artifactUpdate" in each]
    assert len(artifact["parts"][0]["text"]) == 17 * MIB


async def test_the_request_and_its_echo_do_not_count_as_output(stage: Stage) -> None:
    async with RawAgent(script := LargeAgent()) as agent:
        sidecar = stage.sidecar(agent.url, journal__task_bytes_max="1MiB")
        await stage.ready()
        task = await started(stage, sidecar, large_message(2 * MIB, chunks=3, bytes=300_000, hold=True))
        await task_when(stage, sidecar, task, WORKING, 900_000)
        over = await started(stage, sidecar, large_message(chunks=4, bytes=300_000, hold=True))
        await task_when(stage, sidecar, over, FAILED)  # so the first task has been checked, too
        script.go.set()
        await task_when(stage, sidecar, task, COMPLETED, 900_000)


@pytest.mark.parametrize("streaming", [True, False])
async def test_a_task_that_outgrew_the_limits_unseen_fails_and_names_them(stage: Stage, streaming: bool) -> None:
    async with RawAgent(script := LargeAgent(), streaming=streaming) as agent:
        sidecar = stage.sidecar(agent.url, journal__task_bytes_max="1MiB", front__request_bytes_max="64KiB")
        await stage.ready()
        task = await started(stage, sidecar, large_message(chunks=1, bytes=10, hold=True))
        await task_when(stage, sidecar, task, WORKING, 10)
        sidecar.kill()
        script.tasks["t0"]["artifacts"][0]["parts"] = [{"text": "x" * (2 * MIB)}]
        await stage.restart(sidecar)
        failed = await task_when(stage, sidecar, task, FAILED)
        assert "journal.task_bytes_max" in failed["status"]["message"]["parts"][0]["text"]
        assert len(script.tasks) == 1


async def test_a_result_that_only_an_oversized_task_holds_fails_the_task(stage: Stage) -> None:
    stored = scripted.task(COMPLETED, artifacts=[{"artifactId": "a", "parts": [{"text": "x" * MIB}]}])["task"]
    play = scripted.Play(
        SendStreamingMessage=scripted.stream(scripted.task(WORKING), scripted.status(COMPLETED)),
        GetTask=scripted.answer(stored),
    )
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url, journal__task_bytes_max="64KiB", front__request_bytes_max="64KiB")
        await stage.ready()
        status = (await stage.rpc(sidecar, "SendMessage", message("go")))["task"]["status"]
    assert status["state"] == FAILED
    assert "journal.task_bytes_max" in status["message"]["parts"][0]["text"]
