"""Over HTTP+JSON, the front's errors and responses match those of an SDK agent."""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_rest_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as pb
from google.protobuf.json_format import ParseDict
from starlette.applications import Starlette

from sidecar.relay.front import Front, FrontSettings
from tests.integration.support.agents import Long
from tests.unit.front.fake_tasks import FakeTasks
from tests.unit.front.serving import V1, CountingObserver, FakeAgent, agent_card

REST = "/a2a/rest"
Answer = tuple[int, str, Any]


@pytest.fixture(params=[REST, ""])
async def both(request: pytest.FixtureRequest, caplog: pytest.LogCaptureFixture) -> AsyncIterator[list[Any]]:
    """An SDK agent and a front, at a path and at the root; each as a function that asks it."""
    caplog.set_level(logging.CRITICAL)
    url = {"url": f"http://agent{request.param}", "protocolBinding": "HTTP+JSON", "protocolVersion": "1.0"}
    card = agent_card()
    card |= {"capabilities": {"streaming": True}, "supportedInterfaces": [*card["supportedInterfaces"][:1], url]}
    message = ParseDict(card, pb.AgentCard())
    handler = DefaultRequestHandler(Long(None), InMemoryTaskStore(), message)
    agent = Starlette(routes=create_rest_routes(handler, path_prefix=request.param))
    (away := FakeAgent(card)).is_ready = False  # so the front answers itself
    front = Front(FakeTasks(), away, FrontSettings(public_url="http://x"), CountingObserver())

    async with (
        httpx.AsyncClient(transport=httpx.ASGITransport(app=agent), base_url=f"http://x{request.param}") as first,
        httpx.AsyncClient(transport=httpx.ASGITransport(app=front), base_url=f"http://x{request.param}") as second,
    ):
        yield [first, second]
    await front.close()
    await handler.aclose()


async def ask(
    client: httpx.AsyncClient, verb: str, path: str, body: Any = None, headers: dict[str, str] = V1
) -> Answer:
    content = body if body is None or isinstance(body, bytes) else json.dumps(body).encode()
    answer = await client.request(verb, path, content=content, headers=headers)
    return answer.status_code, media_of(answer), answer.json()


def media_of(answer: httpx.Response) -> str:
    """The media type, with the two types of an error taken as one.

    The SDK labels errors application/a2a+json since 1.4. The sidecar keeps application/json: the TCK needs it.
    """
    media = answer.headers["content-type"]
    return "application/json" if answer.is_error and media == "application/a2a+json" else media


@pytest.mark.parametrize(("verb", "path"), [("GET", "/tasks/none"), ("POST", "/message:stream")])
async def test_errors_are_labelled_as_plain_json(both: list[Any], verb: str, path: str) -> None:
    answer = await both[1].request(verb, path, headers=V1)
    assert (answer.is_error, answer.headers["content-type"]) == (True, "application/json")


SAME = [
    ("GET", "/tasks/none", None),
    ("GET", "/tasks/none/", None),
    ("GET", "/tasks/none?historyLength=0&unknown=1", None),
    ("GET", "/tasks/none?historyLength=-1", None),
    ("GET", "/tasks/a:b", None),
    ("GET", "/tasks/none:cancel", None),
    ("GET", "/tasks/none?id=other", None),
    ("POST", "/tasks/none:cancel", None),
    ("POST", "/tasks/none:cancel", {}),
    ("POST", "/tasks/none:cancel", {"id": "none", "metadata": {"a": 1}}),
    ("GET", "/tasks/none:subscribe", None),
    ("POST", "/tasks/none:subscribe", None),
    ("POST", "/tasks/none:subscribe", {}),
]


@pytest.mark.parametrize(("verb", "path", "body"), SAME)
async def test_errors_are_identical_to_the_sdks(both: list[Any], verb: str, path: str, body: Any) -> None:
    agent, front = [
        await ask(client, verb, path if client is both[1] else path.rstrip("/"), body) for client in both
    ]
    assert front == agent
    assert front[:2] == (front[2]["error"]["code"], "application/json")
