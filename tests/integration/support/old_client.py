"""A stock client on the A2A SDK before 1.0. It makes one request and prints each response as a line of JSON.

    python old_client.py URL JSONRPC|HTTP+JSON|GRPC send TEXT | subscribe TASK | get TASK

It needs ``old_sdk.environment`` and imports nothing from this project.
"""

from __future__ import annotations

import asyncio
import json
import sys
import uuid
from importlib import import_module
from typing import Any

import grpc.aio

# The checker of types sees the newer SDK.
client: Any = import_module("a2a.client")
types: Any = import_module("a2a.types")


def say(task: Any, update: Any = None) -> None:
    text = "".join(part.root.text for each in task.artifacts or [] for part in each.parts)
    line = {
        "id": task.id,
        "state": task.status.state.value,
        "text": text,
        "update": update.kind if update else "",
        "metadata": task.metadata,
    }
    sys.stdout.write(json.dumps(line) + "\n")
    sys.stdout.flush()


async def main(url: str, binding: str, verb: str, what: str) -> None:
    config = client.ClientConfig(supported_transports=[binding], grpc_channel_factory=grpc.aio.insecure_channel)
    stock = await client.ClientFactory.connect(url, config)
    if verb == "get":
        say(await stock.get_task(types.TaskQueryParams(id=what)))
        return
    if verb == "subscribe":
        events = stock.resubscribe(types.TaskIdParams(id=what))
    else:
        parts = [types.Part(root=types.TextPart(text=what))]
        events = stock.send_message(types.Message(role="user", message_id=str(uuid.uuid4()), parts=parts))
    async for task, update in events:
        say(task, update)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
