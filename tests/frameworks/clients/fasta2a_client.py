"""fasta2a's ``A2AClient``: it sends and polls, or streams with ``--stream``. Its user ends with the artifacts."""

import asyncio
import sys
import uuid
from pathlib import Path

import httpx
from fasta2a.client import A2AClient


async def polled(client, message):
    task = (await client.send_message(message))["result"]["task"]
    while task["status"]["state"] in {"submitted", "working"}:
        await asyncio.sleep(0.05)
        task = (await client.get_task(task["id"]))["result"]
    return task["status"]["state"], [part for artifact in task["artifacts"] for part in artifact["parts"]]


async def streamed(client, message):
    state, artifacts = None, {}
    async for response in client.stream_message(message):
        event = response["result"]
        if update := event.get("artifact_update"):
            key = update["artifact"]["artifact_id"]
            artifacts[key] = (artifacts.get(key, []) if update.get("append") else []) + update["artifact"]["parts"]
        else:
            state = (event.get("status_update") or event["task"])["status"]["state"]
    return state, [part for parts in artifacts.values() for part in parts]


async def ask(url, text):
    message = {"role": "user", "parts": [{"text": text}], "message_id": str(uuid.uuid4())}
    async with httpx.AsyncClient(timeout=60) as http:
        client = A2AClient(url, http, fetch_card=True)
        state, parts = await (streamed if "--stream" in sys.argv else polled)(client, message)
    assert state == "completed", state
    return "".join(part["text"] for part in parts)


Path("answer.txt").write_text(asyncio.run(ask(*sys.argv[1:3])))
