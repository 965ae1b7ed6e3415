"""The ``final`` flag of A2A 0.3 decides where a turn ends, and 0.3 clients get it as it was sent."""

import json
import uuid

import httpx
import pytest

from tests.integration.support.scripted import COMPLETED, INPUT_REQUIRED
from tests.integration.support.stage import message, wait_for

SECOND_TURN = [
    ("input-required", "scheduled", False),
    ("input-required", "executing", False),
    ("input-required", "edited", False),
    ("working", "may I push?", False),
    ("input-required", "", True),
]


async def send(server, text, seen, task_id=None):
    """Streams a message in A2A 0.3, adds its status updates to ``seen``, and returns the task's id."""
    sent = {
        "kind": "message",
        "messageId": str(uuid.uuid4()),
        "role": "user",
        "parts": [{"kind": "text", "text": text}],
    }
    params = {"message": sent | ({"taskId": task_id} if task_id else {})}
    request = {"jsonrpc": "2.0", "id": 1, "method": "message/stream", "params": params}
    async with (
        httpx.AsyncClient(timeout=30) as http,
        http.stream("POST", f"{server.url}/rpc", json=request) as got,
    ):
        async for line in got.aiter_lines():
            event = json.loads(line[5:])["result"] if line.startswith("data:") else {}
            if event.get("kind") == "status-update":
                parts = event["status"].get("message", {}).get("parts") or [{"text": ""}]
                seen.append((event["status"]["state"], parts[0]["text"], event["final"]))
                task_id = event["taskId"]
    return task_id


async def approving(stage):
    agent = stage._agent("agent", "approving_agent", "--directory", str(stage.directory))
    sidecar = stage.sidecar(agent, lease__ttl_ms=1000)
    await stage.ready()
    return agent, sidecar


def messages(stage):
    return (stage.directory / "messages").read_text().split()


async def test_a_client_gets_the_same_events_and_flags_as_from_the_agent(stage):
    stage.go()
    turns = []
    for server in await approving(stage):
        turns.append([[], [], []])
        task_id = None
        for text, seen in zip(("go", "yes", "yes"), turns[-1], strict=True):
            task_id = await send(server, text, seen, task_id)
    assert turns[1] == turns[0]
    assert turns[1][1] == SECOND_TURN
    await stage.verify()


@pytest.mark.parametrize("with_agent", [False, True], ids=["alone", "with its agent"])
async def test_a_task_goes_on_after_its_sidecar_is_killed_during_progress(stage, with_agent):
    agent, sidecar = await approving(stage)
    task_id = await send(sidecar, "go", [])
    first = stage.stream(sidecar, "SendStreamingMessage", message("yes", taskId=task_id))
    await first.at_least(2)
    for process in (agent, sidecar) if with_agent else (sidecar,):
        process.kill()
    for process in (agent, sidecar) if with_agent else (sidecar,):
        await stage.restart(process)
    await wait_for(lambda: len(messages(stage)) == 4 or (stage.directory / "subscribed").exists())
    seen = stage.stream(sidecar, "SubscribeToTask", {"id": task_id})
    await seen.at_least(1)
    stage.go()
    await wait_for(lambda: "may I push?" in str(seen.frames) and seen.state == INPUT_REQUIRED)
    done = await stage.outcome(sidecar, message("push", taskId=task_id))
    assert done["status"]["state"] == COMPLETED
    assert messages(stage) == ["go", "yes"] * (1 + with_agent) + ["push"]
    await stage.verify()
