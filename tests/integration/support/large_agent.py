"""A fast agent for large tasks, on bare sockets. It keeps its Task, with the client's message in the history.

The text of the message's first part is JSON: ``{"chunks": 17, "bytes": 1048576, "hold": true, "echo": false}``.
With ``hold`` the task stays WORKING after its last chunk until ``go`` is set. With ``echo`` the message's other
parts are sent back as an artifact.
"""

from __future__ import annotations

import asyncio
import json
from typing import Any

from tests.integration.support.raw_agent import Exchange, Json
from tests.integration.support.scripted import COMPLETED, NOT_FOUND, SUBMITTED, WORKING
from tests.integration.support.stage import message

MIB = 1 << 20


def large_message(file_bytes: int = 0, **wanted: Any) -> Json:
    """Params of a send, with a file part of about this size before it is encoded."""
    params = message(json.dumps(wanted))
    if file_bytes:
        params["message"]["parts"].append({"raw": "QUJD" * (file_bytes // 3), "filename": "large.bin"})
    return params


def text_bytes(task: Json) -> int:
    """How much text the artifacts of a Task hold."""
    return sum(len(part.get("text", "")) for each in task.get("artifacts", ()) for part in each["parts"])


class LargeAgent:
    """A script for ``RawAgent``.

    Attributes:
        tasks: by id.
        go: lets held tasks complete.
    """

    def __init__(self) -> None:
        self.tasks: dict[str, Json] = {}
        self.go = asyncio.Event()
        self._held: set[str] = set()

    def begin(self, said: Json) -> tuple[Json, list[Json]]:
        """Create a task with all its output; returns the Task as it began, and its artifact events."""
        wanted, name = json.loads(said["parts"][0]["text"]), f"t{len(self.tasks)}"
        ids = {"taskId": name, "contextId": "c"}
        first = {"id": name, "contextId": "c", "status": {"state": SUBMITTED}, "history": [said | ids]}
        text = "x" * wanted.get("bytes", MIB)
        parts = said["parts"][1:] if wanted.get("echo") else [{"text": text}] * wanted.get("chunks", 0)
        made = {"artifacts": [{"artifactId": "a", "parts": parts}]} if parts else {}
        self.tasks[name] = first | made
        if wanted.get("hold"):
            self._held.add(name)
        chunks = [
            {"artifact": {"artifactId": "a", "parts": [part]}, "append": at > 0} for at, part in enumerate(parts)
        ]
        return first, [{"artifactUpdate": ids | chunk} for chunk in chunks]

    def _now(self, name: str) -> Json:
        held = name in self._held and not self.go.is_set()
        return self.tasks[name] | {"status": {"state": WORKING if held else COMPLETED}}

    async def __call__(self, exchange: Exchange) -> None:
        request = exchange.rpc
        method, params = request["method"], request["params"]
        exchange.body = json.dumps({"id": request["id"]}).encode()  # each frame parses it again
        if method == "SendStreamingMessage":
            first, chunks = self.begin(params["message"])
            await self._stream(exchange, first, chunks)
        elif method == "SendMessage":
            first, _ = self.begin(params["message"])
            if not params.get("configuration", {}).get("returnImmediately"):
                if first["id"] in self._held:
                    await self.go.wait()
                first = self._now(first["id"])
            await exchange.answer(exchange.frame({"task": first}))
        elif method == "ListTasks":
            await exchange.answer(exchange.frame({"tasks": []}))
        elif params["id"] not in self.tasks or method == "CancelTask":
            await exchange.answer(exchange.frame(error=NOT_FOUND))
        elif method == "SubscribeToTask":
            await self._stream(exchange, self._now(params["id"]), [])
        else:
            await exchange.answer(exchange.frame(self._now(params["id"])))

    async def _stream(self, exchange: Exchange, first: Json, chunks: list[Json]) -> None:
        ids = {"taskId": first["id"], "contextId": "c"}
        await exchange.head()
        for event in ({"task": first}, {"statusUpdate": ids | {"status": {"state": WORKING}}}, *chunks):
            await exchange.event(event)
        if first["id"] in self._held:
            await self.go.wait()
        await exchange.event({"statusUpdate": ids | {"status": {"state": COMPLETED}}})
        await exchange.end()
