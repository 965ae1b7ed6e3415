"""A client of A2A 0.3 over gRPC cannot tell the front from an SDK agent that offers 0.3 beside 1.0."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator
from typing import Any

import grpc.aio
import pytest
from a2a.compat.v0_3 import a2a_v0_3_pb2 as pb
from a2a.compat.v0_3 import a2a_v0_3_pb2_grpc as generated
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as new
from google.protobuf.json_format import MessageToDict, ParseDict

from tests.integration.support.agent_grpc import grpc_server
from tests.integration.support.agents import Long, free_port
from tests.unit.front.serving import FakeAgent, agent_card, serving, with_grpc

PARTS = {"content": [{"text": "steps=2 pace=0"}]}
MESSAGE = {"messageId": "m", "role": "ROLE_USER", **PARTS}
SERVICE = pb.DESCRIPTOR.services_by_name["A2AService"]


def card_of_both() -> dict[str, Any]:
    """A card that offers gRPC in both versions."""
    card = with_grpc(agent_card())
    listed = card["supportedInterfaces"]
    older = {"url": "http://agent:9112", "protocolBinding": "GRPC", "protocolVersion": "0.3"}
    return card | {"supportedInterfaces": [*listed, older]}


class Older:
    """A plain client of one server at ``host:port``: requests and answers as JSON."""

    def __init__(self, address: str) -> None:
        self.channel = grpc.aio.insecure_channel(address)
        self._stub: Any = generated.A2AServiceStub(self.channel)

    async def __call__(self, name: str, params: Any, *metadata: tuple[str, str]) -> Any:
        """The answer or answers, or the error as (code, text)."""
        request = ParseDict(params, getattr(pb, SERVICE.methods_by_name[name].input_type.name)())
        call = getattr(self._stub, name)(request, metadata=metadata)
        try:
            if name in ("SendStreamingMessage", "TaskSubscription"):
                return [MessageToDict(each) async for each in call]
            return MessageToDict(await call)
        except grpc.aio.AioRpcError as error:
            return error.code().name, error.details()


@pytest.fixture
async def both(caplog: pytest.LogCaptureFixture) -> AsyncIterator[list[Older]]:
    """An SDK agent and a front."""
    caplog.set_level(logging.CRITICAL)
    card = card_of_both() | {"capabilities": {"streaming": True}}
    handler = DefaultRequestHandler(Long(None), InMemoryTaskStore(), ParseDict(card, new.AgentCard()))
    address = f"127.0.0.1:{free_port()}"
    agent = await grpc_server(handler, address)
    async with serving(agent=FakeAgent(card)) as served:
        clients = [Older(address), Older(served.grpc)]
        yield clients
        for each in clients:
            await each.channel.close()
    await agent.stop(None)
    await handler.aclose()


async def test_answers_have_the_same_form(both: list[Older]) -> None:
    seen: list[list[Any]] = []
    for client in both:
        sent = await client("SendMessage", {"request": MESSAGE, "configuration": {"blocking": True}})
        name = {"name": f"tasks/{sent['task']['id']}"}
        streamed = await client("SendStreamingMessage", {"request": MESSAGE})
        assert [next(iter(each)) for each in (streamed[0], streamed[-1])] == ["task", "statusUpdate"]
        assert streamed[-1]["statusUpdate"]["final"]
        assert (await client("TaskSubscription", name))[0] == "FAILED_PRECONDITION"
        seen.append(
            [sent["task"], await client("GetTask", name), streamed[0]["task"], streamed[-1]["statusUpdate"]]
        )
    for theirs, ours in zip(*seen, strict=True):
        assert ours.keys() == theirs.keys() - {"history"}  # the fake runtime keeps none
    assert seen[1][1]["status"]["state"] == seen[0][1]["status"]["state"] == "TASK_STATE_COMPLETED"


async def test_the_card_leads_through_the_front() -> None:
    """As the agent wrote its address: a client of that time may need the scheme, and others refuse it."""
    async with serving(agent=FakeAgent(card_of_both())) as served:
        client = Older(served.grpc)
        card = await client("GetAgentCard", {})
        assert card["name"] == "agent"
        assert {"url": f"http://{served.grpc}", "transport": "GRPC"} in [
            {"url": card["url"], "transport": card["preferredTransport"]},
            *card.get("additionalInterfaces", []),
        ]
        await client.channel.close()
