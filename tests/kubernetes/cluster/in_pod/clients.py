"""Clients that ask for stories until ``/tmp/stop`` exists, and print a line of JSON as each begins and ends.

Two of three stream with the stock SDK, and the third sends blocking messages. All then read their task. They never
retry, unless ``RETRY`` is set. They share a pool of connections.
"""

import asyncio
import json
import os
import time
import uuid
from pathlib import Path

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import GetTaskRequest, Message, Part, Role, SendMessageRequest, TaskState

from sidecar.tools.demo.slow_writer import STORY

CLIENTS, STAGGER_S, TASK_S = int(os.environ["CLIENTS"]), 3, 600


def note(**fields):
    print(json.dumps({"at": time.strftime("%T"), **fields}), flush=True)  # noqa: T201


def words(*artifacts):
    return "".join(part.text for each in artifacts for part in each.parts).split()


async def ask(web, message_id, *, streaming):
    client = await create_client(os.environ["URL"], ClientConfig(httpx_client=web, streaming=streaming))
    message = Message(message_id=message_id, role=Role.ROLE_USER, parts=[Part(text="a story")])
    task_id, state, seen = "", None, []
    async for event in client.send_message(SendMessageRequest(message=message)):
        if event.HasField("task"):
            task_id, state, seen = event.task.id, event.task.status.state, words(*event.task.artifacts)
        elif event.HasField("status_update"):
            state = event.status_update.status.state
        else:
            seen += words(event.artifact_update.artifact)
    assert (state, seen) == (TaskState.TASK_STATE_COMPLETED, STORY.split()), (task_id, state, len(seen))
    stored = await client.get_task(GetTaskRequest(id=task_id))
    assert (stored.status.state, words(*stored.artifacts)) == (state, seen), (task_id, stored.status)
    return task_id


async def client(web, number):
    await asyncio.sleep(number * STAGGER_S)
    while not Path("/tmp/stop").exists():
        note(began=(message_id := str(uuid.uuid4())))
        deadline, task_id = time.monotonic() + TASK_S, None
        while task_id is None and time.monotonic() < deadline:
            try:
                task_id = await asyncio.wait_for(ask(web, message_id, streaming=number % 3 < 2), TASK_S)
            except Exception as error:  # noqa: BLE001 - the tests judge it
                note(error=repr(error)[:500], message=message_id)
                await asyncio.sleep(1)
                if not os.environ.get("RETRY"):
                    break
        note(ended=message_id, task=task_id)


async def main():
    headers = {"Authorization": f"Bearer {os.environ['KEY']}"}
    async with httpx.AsyncClient(headers=headers, timeout=TASK_S) as web:
        await asyncio.gather(*(client(web, number) for number in range(CLIENTS)))


asyncio.run(main())
