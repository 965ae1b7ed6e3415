"""Whatever is under the request and task limits works on every path; what is above them fails quickly."""

from __future__ import annotations

import asyncio

import pytest

from tests.integration.support import scripted
from tests.integration.support.large_agent import MIB, LargeAgent, large_message, text_bytes
from tests.integration.support.raw_agent import Json, RawAgent
from tests.integration.support.scripted import COMPLETED, FAILED, WORKING
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.matrix import matrix

FILE = 13_000_000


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
        status = (await stage.outcome(sidecar, message("go")))["status"]
    assert status["state"] == FAILED
    assert "journal.task_bytes_max" in status["message"]["parts"][0]["text"]
