"""Recordings of a client's event stream: each frame with its arrival time, assembled as the specification says.

Nothing is repaired, so duplicates, gaps and chunks for an unknown artifact remain visible.
"""

from __future__ import annotations

import asyncio
import itertools
import json
import time
from collections.abc import AsyncIterator
from contextlib import aclosing, suppress
from typing import Any, NamedTuple

import httpx
from a2a.client import ClientConfig, create_client
from a2a.types import SendMessageRequest, SubscribeToTaskRequest
from google.protobuf.json_format import MessageToDict, ParseDict

from sidecar.testing.processes import DEADLINE_S

Json = dict[str, Any]
KEEP_ALIVE = {"Prefer": "dhp-keep-alive=2"}  # httpx waits 5 s, and an agent may be silent for longer


class Frame(NamedTuple):
    """One event: its monotonic arrival time, its SSE id (raw recordings only) and the StreamResponse."""

    at: float
    id: int | None
    event: Json


class Recording:
    """Records a stream in the background until it ends.

    Attributes:
        frames: all frames received.
        task_id: the task's id; "" until a frame names it.
        state: the latest task state.
        statuses: every status as (state, message text), including those in the initial Task.
        texts: each artifact's text, by artifact id.
        replaced: the number of frames that replaced an existing artifact.
        error: the exception that ended the stream, or None.
        rpc_error: a JSON-RPC error object received in place of an event (raw recordings only).
    """

    def __init__(self, source: AsyncIterator[tuple[int | None, Json]]) -> None:
        self.frames: list[Frame] = []
        self.task_id = self.state = ""
        self.statuses: list[tuple[str, str]] = []
        self.texts: dict[str, str] = {}
        self.replaced = 0
        self.error: Exception | None = None
        self.rpc_error: Json | None = None
        self._following = asyncio.ensure_future(self._follow(source))

    def __repr__(self) -> str:
        return f"<{len(self.frames)} frames of {self.task_id} to {self.state}; {self.error or self.rpc_error}>"

    @property
    def text(self) -> str:
        """The text of the only artifact."""
        assert len(self.texts) <= 1, self.texts
        return next(iter(self.texts.values()), "")

    @property
    def said(self) -> list[str]:
        """The non-empty texts of the status messages received so far."""
        return [text for _, text in self.statuses if text]

    @property
    def ids(self) -> list[int]:
        """The SSE ids of the frames received so far."""
        return [frame.id for frame in self.frames if frame.id is not None]

    @property
    def done(self) -> bool:
        """Whether the stream has ended."""
        return self._following.done()

    @property
    def completed(self) -> bool:
        """Whether the stream ended without an error and the task completed."""
        return self.done and self.error is None and self.state == "TASK_STATE_COMPLETED"

    def silence(self) -> float:
        """Returns the longest gap between consecutive frames, in seconds."""
        times = [frame.at for frame in self.frames]
        return max((b - a for a, b in itertools.pairwise(times)), default=0.0)

    async def at_least(self, count: int, deadline_s: float = 2 * DEADLINE_S) -> None:
        """Waits until ``count`` statuses with a text have arrived."""
        async with asyncio.timeout(deadline_s):
            while len(self.said) < count:
                assert not self.done, self
                await asyncio.sleep(0.01)

    async def reaches(self, state: str, deadline_s: float = 2 * DEADLINE_S) -> None:
        """Waits until the task is in the given state."""
        async with asyncio.timeout(deadline_s):
            while self.state != state:
                assert not self.done, self
                await asyncio.sleep(0.01)

    async def answered(self, deadline_s: float = DEADLINE_S) -> None:
        """Waits for the stream to end, with or without an error."""
        async with asyncio.timeout(deadline_s):
            await asyncio.wait([self._following])

    async def ended(self, deadline_s: float = 2 * DEADLINE_S) -> None:
        """Waits for the stream to end, and asserts that there was no error."""
        await self.answered(deadline_s)
        assert self.error is None, repr(self.error)
        assert self.rpc_error is None, self.rpc_error

    async def close(self) -> None:
        """Disconnects from the stream."""
        self._following.cancel()
        with suppress(asyncio.CancelledError):
            await self._following

    async def _follow(self, source: AsyncIterator[tuple[int | None, Json]]) -> None:
        try:
            async with aclosing(source):  # type: ignore[type-var]
                async for number, event in source:
                    self._apply(Frame(time.monotonic(), number, event))
        except Exception as error:  # noqa: BLE001 - kept for the test to judge
            self.error = error

    def _apply(self, frame: Frame) -> None:
        event = frame.event
        if "code" in event:
            self.rpc_error = event
            return
        self.frames.append(frame)
        if task := event.get("task"):
            self.task_id = task["id"]
            for past_message in task.get("history", []):
                if past_message["role"] == "ROLE_AGENT":
                    self.statuses.append(("", _text(past_message)))
            self._status(task["status"])
            for artifact in task.get("artifacts", []):
                self.texts[artifact["artifactId"]] = _text(artifact)
        elif update := event.get("statusUpdate"):
            self.task_id = update["taskId"]
            self._status(update["status"])
        elif update := event.get("artifactUpdate"):
            self.task_id = update["taskId"]
            artifact = update["artifact"]
            known = artifact["artifactId"] in self.texts
            # A resumed stream has no initial Task and may append to artifacts from the earlier stream.
            whole = "task" in self.frames[0].event
            assert known or not update.get("append") or not whole, f"a chunk for an unknown artifact: {event}"
            self.replaced += known and not update.get("append")
            before = self.texts.get(artifact["artifactId"], "") if update.get("append") else ""
            self.texts[artifact["artifactId"]] = before + _text(artifact)

    def _status(self, status: Json) -> None:
        self.state = status["state"]
        self.statuses.append((self.state, _text(status.get("message", {}))))


def _text(content: Json) -> str:
    return "".join(part.get("text", "") for part in content.get("parts", []))


def from_sdk(url: str, params: Json, binding: str = "JSONRPC") -> Recording:
    """Records a send (``params`` has a message) or a subscription (it has an id) made with the SDK client."""

    async def source() -> AsyncIterator[tuple[int | None, Json]]:
        web = httpx.AsyncClient(headers=KEEP_ALIVE)
        config = ClientConfig(httpx_client=web, supported_protocol_bindings=[binding])
        if binding == "GRPC":
            import grpc.aio  # noqa: PLC0415 - needed only for the gRPC binding

            config.grpc_channel_factory = grpc.aio.insecure_channel
        async with web, await create_client(url, config) as client:
            if "message" in params:
                events = client.send_message(ParseDict(params, SendMessageRequest()))
            else:
                events = client.subscribe(ParseDict(params, SubscribeToTaskRequest()))
            async for event in events:
                yield None, MessageToDict(event)

    return Recording(source())


def from_raw(url: str, method: str, params: Json, headers: dict[str, str]) -> Recording:
    """Records the SSE frames of one JSON-RPC request, without a read timeout."""

    async def source() -> AsyncIterator[tuple[int | None, Json]]:
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        timeout = httpx.Timeout(5, read=None)
        async with (
            httpx.AsyncClient(timeout=timeout) as web,
            web.stream("POST", url, json=body, headers=headers) as answer,
        ):
            number: int | None = None
            async for line in answer.aiter_lines():
                name, _, value = line.partition(": ")
                if name == "id":
                    number = int(value)
                elif name == "data" or line.startswith("{"):
                    frame = json.loads(value if name == "data" else line)
                    yield number, frame["result"] if "result" in frame else frame["error"]
                    number = None

    return Recording(source())
