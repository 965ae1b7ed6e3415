"""JSON values are preserved through gateway, sidecar and agent, including across a takeover."""

from __future__ import annotations

import asyncio
import base64
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import httpx
import pytest

from bridge.a2a.protocol.extension import UNRECORDED
from tests.integration.support.corpus import (
    VALUES,
    differing,
    full,
    places,
    read,
    same,
    shown,
    spelled,
    without_ids,
)
from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import COMPLETED, chunk, status
from tests.integration.support.stage import V1, SidecarProcess, Stage

FILE = base64.b64encode(Random(7).randbytes(600_000)).decode()
TEXT = 'né \u2028"\\\n\U0001f600' * (10_000_000 // 14)
PLACES = {"JSONRPC": "/rpc", "HTTP+JSON": "/rest"}


def artifact(name: str, **part: Any) -> Json:
    """An event with one part as a whole artifact."""
    event = chunk("", append=False, last=True)
    event["artifactUpdate"]["artifact"] = {"artifactId": name, "name": name, "parts": [part]}
    return event


EVENTS = [
    *shown(),
    artifact("half", text="é" * (513 * 512)),
    artifact("five", text="x" * (5 << 20)),
    artifact("file", raw=FILE, mediaType="application/octet-stream", filename="a\u0301.bin"),
    status(COMPLETED),
]


class Speaker:
    """An agent that offers one binding, and says ``EVENTS``; the first ``pause_at`` of them until it may go on.

    Attributes:
        heard: parameters of the messages that reached it.
        asked_at: when the last of them did (monotonic).
        pause_at: may be changed until it is asked.
    """

    def __init__(self, binding: str, pause_at: int = len(EVENTS)) -> None:
        self._binding, self.pause_at = binding, pause_at
        self.heard: list[Json] = []
        self.asked_at = 0.0

    async def __call__(self, exchange: Exchange) -> None:
        over_rpc = self._binding == "JSONRPC"
        asked: Json = read(exchange.body or b"{}")
        if not (exchange.path.endswith("/message:stream") or asked.get("method") == "SendStreamingMessage"):
            await exchange.answer(b'{"error":{"code":-32001,"message":"Task not found"},"id":1}', 404)
            return
        self.heard.append(asked["params"] if over_rpc else asked)
        self.asked_at = time.monotonic()
        await exchange.head()
        for number, event in enumerate(EVENTS):
            if number == self.pause_at:
                await asyncio.Event().wait()  # until it is killed
            told = spelled({"jsonrpc": "2.0", "id": asked["id"], "result": event} if over_rpc else event)
            await exchange.chunk(b"data: " + told + b"\n\n")
        await exchange.end()

    def agent(self) -> RawAgent:
        """It, with a card that has its binding alone."""
        place = {"url": f"http://agent.invalid{PLACES[self._binding]}", "protocolBinding": self._binding}
        return RawAgent(self, supportedInterfaces=[place | {"protocolVersion": "1.0"}])


class Refused(Exception):
    """An error came in place of an event; it is the argument."""


@asynccontextmanager
async def streamed(at: SidecarProcess, binding: str, params: Json) -> AsyncIterator[AsyncIterator[Json]]:
    """The events that a message leads to, as they are written."""
    call = {"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": params}
    path = PLACES[binding] + ("" if binding == "JSONRPC" else "/message:stream")
    body = spelled(call if binding == "JSONRPC" else params)

    async def events(answer: httpx.Response) -> AsyncIterator[Json]:
        async for line in answer.aiter_lines():
            if line.startswith("data:"):
                said = read(line[5:])
                if "error" in said:
                    raise Refused(said["error"])
                yield said["result"] if binding == "JSONRPC" else said

    async with (
        httpx.AsyncClient(timeout=30) as web,
        web.stream("POST", at.url + path, content=body, headers=V1) as answer,
    ):
        if answer.headers["content-type"].partition(";")[0] != "text/event-stream":
            raise Refused(read(await answer.aread())["error"])
        assert answer.status_code == 200
        yield events(answer)


def everything() -> Json:
    """A message with the corpus, 10 MB of text and a file."""
    sent = full("go")
    sent["message"]["parts"] += [{"text": TEXT}, {"raw": FILE, "filename": "f", "mediaType": "x/y"}]
    return sent


def drop_notice(body: Json) -> None:
    """Remove the notice that a re-run of unrecorded work gets."""
    if body.get("metadata", {}).pop(UNRECORDED, None) and not body["metadata"]:
        del body["metadata"]


def has_arrived(sent: Json, heard: list[Json], seen: list[Json]) -> None:
    """Assert that agents have heard what was sent, and that the client has seen what they said, once."""
    for each in heard:
        for place, value in places(each).items():
            assert same(value, VALUES), f"{place}: {differing(value)}"
        assert each["message"]["parts"][2:4] == sent["message"]["parts"][2:4]
    for event, due in zip(seen, EVENTS, strict=True):
        drop_notice(*event.values())
        assert same(without_ids(event), without_ids(due)), without_ids(due).keys()


async def assert_in_stored_task(stage: Stage, at: SidecarProcess, binding: str, task: str) -> None:
    """Assert that GetTask has it, too."""
    if binding == "JSONRPC":
        call = {"jsonrpc": "2.0", "id": 1, "method": "GetTask", "params": {"id": task}}
        done = read((await stage.web.post(f"{at.url}/rpc", json=call, headers=V1, timeout=30)).content)["result"]
    else:
        done = read((await stage.web.get(f"{at.url}/rest/tasks/{task}", headers=V1, timeout=30)).content)
    drop_notice(done)
    assert same(done["metadata"], VALUES), differing(done["metadata"])
    due = [each["artifactUpdate"]["artifact"]["parts"] for each in EVENTS if "artifactUpdate" in each]
    assert same([each["parts"] for each in done["artifacts"]], due)


@pytest.mark.matrix
async def test_everything_arrives_though_the_agent_dies(stage: Stage) -> None:
    binding = "JSONRPC"  # tests/hosts/tasks/test_fidelity.py has the other
    dying, other = Speaker(binding, pause_at=5), Speaker(binding)
    sent = everything()
    async with dying.agent() as first, other.agent() as second:
        a = stage.sidecar(first.url, group="g")
        await stage.ready()
        gateway = stage.gateway(group="g")
        await stage.ready()
        async with streamed(gateway, binding, sent) as events:
            seen = [await anext(events) for _ in range(5)]
            stage.sidecar(second.url, group="g")
            await stage.ready()
            await first.__aexit__()  # it is gone, and its port with it
            seen += [event async for event in events]
        assert len(dying.heard) == len(other.heard) == 1
        has_arrived(sent, [*dying.heard, *other.heard], seen)
        await assert_in_stored_task(stage, a, binding, seen[0]["task"]["id"])
    await stage.verify()
