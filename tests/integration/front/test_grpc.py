"""The gRPC front over a fake runtime: metadata, values, errors and pings."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import grpc.aio
import pytest
from a2a.types import a2a_pb2 as pb
from google.protobuf.json_format import MessageToDict
from grpc import StatusCode

from bridge.a2a.protocol.dialect import OPERATIONS
from bridge.a2a.protocol.extension import URI
from sidecar.errors import RpcError, StoreFull, StoreUnavailable
from sidecar.front.bindings.grpc.messages import PARTS_MAX, SERVICE
from sidecar.records import SendCall
from tests.integration.support.grpc_client import V1, GrpcClient
from tests.unit.front.fake_tasks import FakeTask, FakeTasks, text_artifact
from tests.unit.front.serving import MESSAGE, FakeAgent, Served, agent_card, post, rpc, serving, until, with_grpc

SEND = {"message": MESSAGE}


@asynccontextmanager
async def asking(tasks: FakeTasks | None = None, **settings: Any) -> AsyncIterator[tuple[Served, GrpcClient]]:
    """A front with a gRPC side, and a client of it."""
    async with serving(tasks, FakeAgent(with_grpc(agent_card())), **settings) as served:
        client = GrpcClient(served.grpc)
        yield served, client
        await client.channel.close()


async def test_metadata_are_the_headers_of_the_other_bindings() -> None:
    metadata_sent: list[tuple[str, str | bytes]] = [
        ("authorization", "Bearer x"), ("traceparent", "00-1"), ("a2a-extensions", f"urn:x, {URI}"),
        ("n-bin", b"\0"),
    ]  # fmt: skip
    async with asking() as (served, client):
        for operation in ("SendMessage", "SendStreamingMessage"):
            call = client.call(operation, SEND, [*V1, *metadata_sent])
            assert dict(await call.initial_metadata())["a2a-extensions"] == URI
            if operation == "SendMessage":
                await call
            sent = served.tasks.calls[-1]
            assert sent.extensions == ("urn:x", URI)
            headers = {name: value for name, value in sent.headers.items() if name != "user-agent"}
            assert headers == dict(metadata_sent[:3])


@pytest.mark.parametrize("operation", OPERATIONS)
async def test_an_invalid_request_is_a_client_error(operation: str, caplog: pytest.LogCaptureFixture) -> None:
    async with asking() as (_, client):
        path = f"/{SERVICE.full_name}/{operation}"
        with pytest.raises(grpc.aio.AioRpcError) as refused:
            await anext(aiter(client.channel.unary_stream(path)(b"\x0a\xff")))
        assert refused.value.code() is StatusCode.INVALID_ARGUMENT
    assert not [each for each in caplog.records if each.levelno >= logging.ERROR]


async def test_the_tenant_of_the_card_counts_from_the_first_call() -> None:
    """A gRPC client does not fetch the card first, so no earlier request can be relied on."""
    card = with_grpc(agent_card())
    named = [each | {"tenant": "acme"} for each in card["supportedInterfaces"]]
    async with serving(agent=FakeAgent(card | {"supportedInterfaces": named})) as served:
        client = GrpcClient(served.grpc)
        await client("SendMessage", SEND)
        assert served.tasks.calls[-1].caller.tenant == "acme"
        await client.channel.close()


async def test_a_possibly_stale_response_is_flagged() -> None:
    async with asking() as (served, client):
        await served.tasks.add("t").begin()
        assert "dhp-stale" not in dict(await client.call("GetTask", {"id": "t"}).initial_metadata())
        served.tasks.stale = True
        for operation in ("GetTask", "SubscribeToTask"):
            assert dict(await client.call(operation, {"id": "t"}).initial_metadata())["dhp-stale"] == "?1"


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


async def test_a_request_that_json_cannot_represent() -> None:
    async with asking() as (served, client):
        call = client.call("SendMessage", SEND)
        await call
        request = pb.SendMessageRequest(
            message=pb.Message(message_id="m", role=pb.ROLE_USER, parts=[pb.Part(text="x")])
        )
        request.metadata["n"] = float("inf")
        with pytest.raises(grpc.aio.AioRpcError) as raised:
            await client.stub.SendMessage(request, metadata=V1)
        assert raised.value.code().name == "INVALID_ARGUMENT"
        assert len(served.tasks.calls) == 1


@pytest.mark.parametrize(
    ("error", "code", "text"),
    [
        (StoreUnavailable("busy"), "UNAVAILABLE", "Internal error: busy"),
        (StoreFull("full"), "UNAVAILABLE", "Internal error: full"),
        (ValueError("a secret"), "INTERNAL", "Internal error"),
        (RpcError(-32099, "Not today", [{"@type": "type.example/x", "a": 1}, 5]), "INTERNAL", "Not today"),
        (RpcError(-32004, "é" * 100_000, {"a": "b"}), "FAILED_PRECONDITION", "é" * 512),
    ],
)  # fmt: skip
async def test_errors(error: Exception, code: str, text: str, caplog: pytest.LogCaptureFixture) -> None:
    """A text that is too long for the client's library is cut; an unforeseen error shows nothing."""
    caplog.set_level(logging.CRITICAL)
    async with asking() as (served, client):
        served.tasks.send_error = error
        for operation in ("SendMessage", "SendStreamingMessage"):
            found = await client(operation, SEND)
            assert found[:2] == (code, text)
            assert found[2]["details"][0]["domain"] == "a2a-protocol.org"
        await served.front.close()
        assert served.tasks.answers == []


async def test_operations_of_every_kind_are_found_in_the_one_table() -> None:
    """Those for push notifications come and go with ``Operations``."""

    async def deleted(call: Any) -> bytes:
        assert call.params == {"taskId": "t", "id": "1"}
        return b""

    async with asking() as (served, client):
        served.front._operations.unary["DeleteTaskPushNotificationConfig"] = deleted
        assert await client("DeleteTaskPushNotificationConfig", {"taskId": "t", "id": "1"}) == {}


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


async def test_a_front_that_drains_ends_calls_and_takes_no_more() -> None:
    async with asking() as (served, client):
        await served.tasks.add("t").begin()
        call = client.call("SubscribeToTask", {"id": "t"})
        await call.read()
        await until(lambda: served.front.open_responses == 1)
        served.front.drain()
        assert (await call.code()).name == "UNAVAILABLE"
        assert (await client("SendMessage", SEND))[0] == "UNAVAILABLE"
        assert served.front.open_responses == 0
        assert served.tasks.answers == []


@pytest.mark.matrix
async def test_a_message_of_too_many_parts_is_refused_at_once() -> None:
    """One part is cheap, but millions would block every other request."""
    message = {**MESSAGE, "parts": [{"text": "x"}] * (PARTS_MAX + 1)}
    async with asking() as (_, client):
        code, text, _ = await client("SendMessage", {"message": message})
    assert (code, text) == ("INVALID_ARGUMENT", "Invalid request: a message of more than 300,000 parts")
