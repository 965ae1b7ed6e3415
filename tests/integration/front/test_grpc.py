"""The gRPC front over a fake runtime: metadata, values, errors and pings."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc.aio
import pytest
from google.protobuf.json_format import MessageToDict
from grpc import StatusCode

from bridge.a2a.protocol.dialect import OPERATIONS
from sidecar.base.records import SendCall
from sidecar.relay.front.bindings.grpc.messages import PARTS_MAX, SERVICE
from tests.integration.support.grpc_client import GrpcClient
from tests.unit.front.fake_tasks import FakeTask, FakeTasks, text_artifact
from tests.unit.front.serving import MESSAGE, FakeAgent, Served, agent_card, post, rpc, serving, with_grpc

SEND = {"message": MESSAGE}


@asynccontextmanager
async def asking(tasks: FakeTasks | None = None, **settings: Any) -> AsyncIterator[tuple[Served, GrpcClient]]:
    """A front with a gRPC side, and a client of it."""
    async with serving(tasks, FakeAgent(with_grpc(agent_card())), **settings) as served:
        client = GrpcClient(served.grpc)
        yield served, client
        await client.channel.close()


@pytest.mark.parametrize("operation", OPERATIONS)
async def test_an_invalid_request_is_a_client_error(operation: str, caplog: pytest.LogCaptureFixture) -> None:
    async with asking() as (_, client):
        path = f"/{SERVICE.full_name}/{operation}"
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await anext(aiter(client.channel.unary_stream(path)(b"\x0a\xff")))
        assert refused.value.code() is StatusCode.INVALID_ARGUMENT
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


async def test_a_value_that_protobuf_cannot_carry_is_refused_only_over_grpc() -> None:
    """Numbers become doubles, unknown members are left out; the other bindings have everything."""

    async def script(task: FakeTask, call: SendCall) -> None:
        await task.begin()
        event = text_artifact(task.id, "x")
        data = {"most": 2**64, "half": 0.5, "none": None}
        event["artifactUpdate"]["artifact"] |= {"parts": [{"data": data, "future": 1}], "future": {"a": 1}}
        await task.emit(event)
        if call.params["message"]["messageId"] == "beyond":
            event["artifactUpdate"]["metadata"] = {"n": 10**400}
            await task.emit(event)
        await task.say("TASK_STATE_COMPLETED")

    async with asking(FakeTasks(script)) as (served, client):
        answer = await client("SendMessage", SEND)
        (part,) = answer["task"]["artifacts"][0]["parts"]
        assert part == {"data": {"most": 2.0**64, "half": 0.5, "none": None}}
        assert answer["task"]["artifacts"][0].keys() == {"artifactId", "parts"}
        code, text, details = await client("SendStreamingMessage", {"message": MESSAGE | {"messageId": "beyond"}})
        assert (code, details["details"][0]["reason"]) == ("INTERNAL", "INVALID_AGENT_RESPONSE")
        assert "use another binding" in text
        assert (await post(served, rpc("GetTask", {"id": "task-2"}))).json()["result"]["id"] == "task-2"


async def test_a_client_may_ping_a_silent_stream_at_any_rate() -> None:
    """The library's own server would close its connection after two early pings."""
    options = [
        ("grpc.keepalive_time_ms", 100), ("grpc.keepalive_timeout_ms", 5000),
        ("grpc.http2.max_pings_without_data", 0),
    ]  # fmt: skip
    async with asking() as (served, _):
        task = served.tasks.add("t")
        await task.begin()
        often = GrpcClient(served.grpc, options)
        call = often.call("SubscribeToTask", {"id": "t"})
        assert MessageToDict(await call.read())["task"]["id"] == "t"
        await asyncio.sleep(1)
        await task.say("TASK_STATE_COMPLETED")
        assert "statusUpdate" in MessageToDict(await call.read())
        assert await call.read() is grpc.aio.EOF
        await often.channel.close()


@pytest.mark.matrix
async def test_a_message_of_too_many_parts_is_refused_at_once() -> None:
    """One part is cheap, but millions would block every other request."""
    message = {**MESSAGE, "parts": [{"text": "x"}] * (PARTS_MAX + 1)}
    async with asking() as (_, client):
        code, text, _ = await client("SendMessage", {"message": message})
    assert (code, text) == ("INVALID_ARGUMENT", "Invalid request: a message of more than 300,000 parts")
