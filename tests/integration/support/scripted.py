"""Agents defined as data: the responses to each A2A method, their order and the pauses between them.

For ``RawAgent``, in the test's own loop::

    play = Play(SendStreamingMessage=stream(task(WORKING), status(COMPLETED)), GetTask=answer(task(COMPLETED)))
    async with RawAgent(play) as agent:
        ...
        assert play.asked.count("GetTask") == 1
"""

from __future__ import annotations

import asyncio
import uuid
from copy import deepcopy

from tests.integration.support.raw_agent import Exchange, Json, Script

SUBMITTED, WORKING, COMPLETED = "TASK_STATE_SUBMITTED", "TASK_STATE_WORKING", "TASK_STATE_COMPLETED"
CANCELED, FAILED, INPUT_REQUIRED = "TASK_STATE_CANCELED", "TASK_STATE_FAILED", "TASK_STATE_INPUT_REQUIRED"
NOT_FOUND = {"code": -32001, "message": "Task not found"}
TASK_ID, CONTEXT_ID = "t1", "c1"


def task(state: str, **fields: object) -> Json:
    """A StreamResponse with a whole Task."""
    return {"task": {"id": TASK_ID, "contextId": CONTEXT_ID, "status": {"state": state}} | fields}


def status(state: str, text: str = "", **fields: object) -> Json:
    """A StreamResponse with a status, and what the agent says with it."""
    said: Json = {"state": state}
    if text:
        said["message"] = {"messageId": str(uuid.uuid4()), "role": "ROLE_AGENT", "parts": [{"text": text}]}
    return {"statusUpdate": {"taskId": TASK_ID, "contextId": CONTEXT_ID, "status": said} | fields}


def chunk(text: str, *, append: bool = True, last: bool = False, **fields: object) -> Json:
    """A StreamResponse with a piece of the artifact ``a``."""
    part = {"artifactId": "a", "name": "a", "parts": [{"text": text}]}
    update = {"taskId": TASK_ID, "contextId": CONTEXT_ID, "artifact": part, "append": append, "lastChunk": last}
    return {"artifactUpdate": update | fields}


def folded(events) -> Json:
    """The SendMessageResponse that says the same as a stream's events."""
    whole, artifacts = task(SUBMITTED)["task"], {}
    for event in deepcopy(events):
        ((kind, body),) = event.items()
        if kind == "message":
            return event
        if kind == "task":
            whole = body
            artifacts = {artifact["artifactId"]: artifact for artifact in body.get("artifacts", ())}
        elif kind == "statusUpdate":
            whole["status"] = body["status"]
        elif body.get("append") and (known := artifacts.get(body["artifact"]["artifactId"])):
            known["parts"] += body["artifact"]["parts"]
        else:
            artifacts[body["artifact"]["artifactId"]] = body["artifact"]
    return {"task": whole | ({"artifacts": [*artifacts.values()]} if artifacts else {})}


def stream(*events: Json, pause_s: float = 0, end: bool = True) -> Script:
    """Answer with these events; the stream then ends cleanly, or stays open for ever.

    A call that asks for no stream gets the Task that they add up to, when the stream would end.
    """

    async def at_once(exchange: Exchange) -> None:
        waits = b'"returnImmediately"' not in exchange.body
        shown = events if waits else events[:1]
        await asyncio.sleep(pause_s * (len(shown) - 1))
        if waits and not end:
            await asyncio.Event().wait()
        await exchange.answer(exchange.frame(folded(shown)))

    async def script(exchange: Exchange) -> None:
        if exchange.rpc.get("method") == "SendMessage":
            await at_once(exchange)
            return
        await exchange.head()
        for number, event in enumerate(events):
            if number:
                await asyncio.sleep(pause_s)
            await exchange.event(event)
        if not end:
            await asyncio.Event().wait()
        await exchange.end()

    return script


def answer(result: Json | None = None, error: Json | None = None) -> Script:
    """Answer with one JSON object."""

    async def script(exchange: Exchange) -> None:
        await exchange.answer(exchange.frame(result, error))

    return script


def in_turn(*scripts: Script) -> Script:
    """The first request gets the first script, the next one the next; the last script stays."""
    left = list(scripts)

    async def script(exchange: Exchange) -> None:
        await (left.pop(0) if len(left) > 1 else left[0])(exchange)

    return script


class Play:
    """A script that answers by method; without a part for one, it knows no task. Both sends may share one.

    Attributes:
        parts: method to script; may be changed at any time.
        asked: the methods, in order of arrival.
        params: what came with each.
        following: streams that are open now, and the most there ever were at once.
    """

    def __init__(self, **parts: Script) -> None:
        self.parts = parts
        self.asked: list[str] = []
        self.params: list[Json] = []
        self.following = self.most_following = 0

    @property
    def commands(self) -> list[str]:
        """The methods without the reads that the sidecar makes by itself."""
        return [method for method in self.asked if method not in ("GetTask", "ListTasks")]

    @property
    def sent(self) -> list[Json]:
        """The parameters of the requests that carried a message."""
        return [each for each in self.params if "message" in each]

    def completes_at(self, messages: int) -> None:
        """Makes GetTask show a completed Task once this many messages have arrived."""
        before, after = self.parts["GetTask"], answer(task(COMPLETED)["task"])

        async def get(exchange: Exchange) -> None:
            await (after if len(self.sent) >= messages else before)(exchange)

        self.parts["GetTask"] = get

    async def __call__(self, exchange: Exchange) -> None:
        method = exchange.rpc["method"]
        self.asked.append(method)
        self.params.append(exchange.rpc.get("params", {}))
        like = "SendStreamingMessage" if method == "SendMessage" and method not in self.parts else method
        part = self.parts.get(like) or (
            answer({"tasks": []}) if method == "ListTasks" else answer(error=NOT_FOUND)
        )
        followed = method in ("SendStreamingMessage", "SubscribeToTask")
        self.following += followed
        self.most_following = max(self.following, self.most_following)
        try:
            await part(exchange)
        finally:
            self.following -= followed
