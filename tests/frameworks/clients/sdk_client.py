"""The a2a-sdk's client, streaming. Its user ends with the artifacts, put together from the events."""

import asyncio
import sys
import uuid
from pathlib import Path

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import Message, Part, Role, SendMessageRequest, TaskState


async def ask(url, text):
    message = Message(message_id=str(uuid.uuid4()), role=Role.ROLE_USER, parts=[Part(text=text)])
    state, artifacts = None, {}
    async with httpx.AsyncClient(timeout=60) as http:
        client = await create_client(url, ClientConfig(httpx_client=http))
        async for event in client.send_message(SendMessageRequest(message=message)):
            if event.HasField("artifact_update"):
                update = event.artifact_update
                key = update.artifact.artifact_id
                artifacts[key] = [*(artifacts.get(key, []) if update.append else []), *update.artifact.parts]
            else:
                state = (event.task if event.HasField("task") else event.status_update).status.state
                artifacts |= {artifact.artifact_id: artifact.parts for artifact in event.task.artifacts}
    assert state == TaskState.TASK_STATE_COMPLETED, state
    return "".join(part.text for parts in artifacts.values() for part in parts)


Path("answer.txt").write_text(asyncio.run(ask(*sys.argv[1:3])))
