"""The runtime receives the same events from an agent over every binding and protocol version."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import uvicorn
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_agent_card_routes, create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import InMemoryTaskStore
from starlette.applications import Starlette

from sidecar.base.ports import EndKind
from sidecar.relay.agent import HttpAgentLink
from sidecar.relay.agent.address import SUPPORTED_INTERFACES
from tests.integration.support.agent_card import REST_PATH, RPC_PATH, card_of
from tests.integration.support.agent_link import drain, until
from tests.integration.support.agents import KINDS
from tests.matrix import matrix

Json = dict[str, Any]
WAYS = [" ".join(way) for way in SUPPORTED_INTERFACES if way[0] != "GRPC"]
VOLATILE = ("id", "taskId", "contextId", "messageId", "timestamp")


@asynccontextmanager
async def linked(kind: str, offer: str, *, streaming: bool = True) -> AsyncIterator[HttpAgentLink]:
    """An agent of the SDK that offers nothing else, and the link to it."""
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        url = f"http://127.0.0.1:{listener.getsockname()[1]}"
        card = card_of(kind, url, streaming=streaming, offer=offer)
        handler = DefaultRequestHandler(KINDS[kind](None), InMemoryTaskStore(), card)
        routes = [
            *create_agent_card_routes(card),
            *create_jsonrpc_routes(handler, RPC_PATH, enable_v0_3_compat=True),
        ]
        rest = create_rest_routes(handler, path_prefix=REST_PATH, enable_v0_3_compat=True)
        server = uvicorn.Server(uvicorn.Config(Starlette(routes=[*routes, *rest]), log_level="critical"))
        serving = asyncio.ensure_future(server.serve(sockets=[listener]))
        await until(lambda: server.started, 30)
        link = HttpAgentLink(url)
        try:
            yield link
        finally:
            await link.close()
            server.should_exit = True
            await serving
            await handler.aclose()


def message(text: str, **fields: str) -> Json:
    return {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": text}], **fields}}


def stable(value: Any) -> Any:
    """A value without what differs from run to run, and without what is empty."""
    if isinstance(value, list):
        return [stable(each) for each in value]
    if isinstance(value, dict):
        return {
            key: stable(each)
            for key, each in value.items()
            if key not in VOLATILE and each not in ({}, "", [], False)
        }
    return value


async def observe_run(offer: str, *, streaming: bool) -> list[Any]:
    """Everything that the link says of a run, of its end, and of tasks that are not there."""
    async with linked("long", offer, streaming=streaming) as link:
        run = await link.start(message("steps=2 pace=0.01"), {})
        events = await drain(run, 60)
        assert run.end is not None
        first = next(iter(events[0].values()))
        task = await link.get(first["id"])
        lost = await link.start(message("x", taskId="none"), {})
        assert await drain(lost, 60) == []
        assert lost.end is not None
        absent = [await link.get("none"), await link.cancel("none"), await link.cancel(first["id"])]
        return [
            stable(events if streaming else events[-1]),
            run.end.kind,
            stable(task),
            lost.end.kind,
            (lost.end.error or {}).get("code"),
            absent,
        ]


@pytest.mark.parametrize("streaming", matrix([True, False]))
@pytest.mark.parametrize("offer", WAYS[1:])
async def test_a_run_is_the_same_over_every_binding(offer: str, streaming: bool) -> None:
    expected = await observe_run(WAYS[0], streaming=streaming)
    assert expected[1:4:2] == [EndKind.CLEAN, EndKind.RPC_FAILURE]
    assert expected[4:] == [-32001, [None, None, None]]
    assert await observe_run(offer, streaming=streaming) == expected
