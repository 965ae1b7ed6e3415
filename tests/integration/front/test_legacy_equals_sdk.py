"""A client of A2A 0.3 cannot tell the front from an SDK agent that offers 0.3 beside 1.0: both bindings."""

from __future__ import annotations

import json
import logging
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from a2a.server.request_handlers import DefaultRequestHandler
from a2a.server.routes import create_jsonrpc_routes, create_rest_routes
from a2a.server.tasks import InMemoryTaskStore
from a2a.types import a2a_pb2 as pb
from google.protobuf.json_format import ParseDict
from starlette.applications import Starlette

from sidecar.relay import legacy
from sidecar.relay.front import Front, FrontSettings
from tests.integration.support.agents import Long
from tests.unit.front.fake_tasks import FakeTasks, NoReceivers
from tests.unit.front.serving import CountingObserver, FakeAgent, agent_card, rpc

RPC, REST = "/a2a/jsonrpc", "/a2a/rest"
TEXT = "steps=2 pace=0"
MESSAGE = {"kind": "message", "messageId": "m", "role": "user", "parts": [{"kind": "text", "text": TEXT}]}
REST_MESSAGE = {"messageId": "m", "role": "ROLE_USER", "content": [{"text": TEXT}]}
Answer = tuple[int, str, Any]


def card_of_both() -> dict[str, Any]:
    """A card that offers both versions at the same addresses."""
    card = agent_card()
    listed = card["supportedInterfaces"]
    older = [each | {"protocolVersion": "0.3"} for each in listed]
    return card | {"capabilities": {"streaming": True}, "supportedInterfaces": [*listed, *older]}


@pytest.fixture
async def both(caplog: pytest.LogCaptureFixture) -> AsyncIterator[list[httpx.AsyncClient]]:
    caplog.set_level(logging.CRITICAL)
    handler = DefaultRequestHandler(Long(None), InMemoryTaskStore(), ParseDict(card_of_both(), pb.AgentCard()))
    agent = Starlette(
        routes=[
            *create_jsonrpc_routes(handler, RPC, enable_v0_3_compat=True),
            *create_rest_routes(handler, path_prefix=REST, enable_v0_3_compat=True),
        ]
    )
    front = Front(
        FakeTasks(), FakeAgent(card_of_both(), app=agent), FrontSettings(public_url="http://x"), CountingObserver()
    )
    clients = [
        httpx.AsyncClient(transport=httpx.ASGITransport(app=app), base_url="http://x") for app in (agent, front)
    ]
    yield clients
    for client in clients:
        await client.aclose()
    await front.close()
    await handler.aclose()


async def exchange(client: httpx.AsyncClient, request: Any, **headers: str) -> Answer:
    answer = await client.post(RPC, content=json.dumps(request).encode(), headers=headers)
    media = answer.headers["content-type"].partition(";")[0]
    if media != "text/event-stream":
        return answer.status_code, media, answer.json()
    lines = [line.removeprefix("data: ") for line in answer.text.splitlines() if line.startswith("data: ")]
    return answer.status_code, media, [without_null_data(json.loads(line)) for line in lines]


def without_null_data(frame: Any) -> Any:
    """``"data": null`` says as much as no data: the SDK's server writes it in answers, not in streams."""
    if frame.get("error", {}).get("data", 0) is None:
        del frame["error"]["data"]
    return frame


SAME = [
    rpc("nothing"),
    rpc("tasks/list", {}),
    rpc("tasks/get", {"id": "none"}),
    rpc("tasks/get", {"id": "none"}, "text"),
    rpc("tasks/cancel", {"id": "none"}),
    rpc("tasks/resubscribe", {"id": "none"}),
    [rpc("tasks/get", {"id": "none"})],
    rpc("tasks/get", {"id": "none"}) | {"jsonrpc": "1.0"},
]


@pytest.mark.parametrize("request_", SAME)
async def test_errors_are_identical_to_the_sdks(both: list[httpx.AsyncClient], request_: Any) -> None:
    agent, front = [await exchange(client, request_) for client in both]
    assert front == agent
    assert "error" in (front[2][0] if isinstance(front[2], list) else front[2])


MISFITS = [
    rpc("tasks/get", {"id": 5}),
    rpc("tasks/get", {}),
    rpc("tasks/get", []),
    rpc("tasks/cancel", {"id": "none", "metadata": 5}),
    rpc("tasks/resubscribe", {}),
    rpc("message/send", {}),
    rpc("message/send", {"message": {"messageId": "m", "role": "nobody", "parts": []}}),
    rpc("message/stream", {"message": MESSAGE | {"parts": [{"kind": "text"}]}}),
]


@pytest.mark.parametrize("request_", MISFITS)
async def test_parameters_that_do_not_fit_have_their_own_code(
    both: list[httpx.AsyncClient], request_: Any
) -> None:
    agent, front = [await exchange(client, request_) for client in both]
    theirs, ours = [each[2][0] if isinstance(each[2], list) else each[2] for each in (agent, front)]
    assert front[:2] == agent[:2]
    assert ours["error"]["code"] == theirs["error"]["code"] == -32602


REST_SAME: list[tuple[str, str, Any]] = [
    ("GET", "/v1/tasks/none", None),
    ("GET", "/v1/tasks/none?historyLength=0", None),
    ("POST", "/v1/tasks/none:cancel", None),
]
REST_SAME_CODE: list[tuple[str, str, Any]] = [
    ("POST", "/v1/message:send", {}),
    ("POST", "/v1/message:send", {"request": REST_MESSAGE | {"content": []}}),
    ("POST", "/v1/message:send", {"request": REST_MESSAGE | {"taskId": "none"}}),
    ("POST", "/v1/message:send", {"request": 5}),
    ("POST", "/v1/message:send", b"{"),
    ("GET", "/v1/tasks/none/pushNotificationConfigs", None),
    ("GET", "/v1/tasks/none/pushNotificationConfigs/1", None),
    ("DELETE", "/v1/tasks/none/pushNotificationConfigs/1", None),
    (
        "POST",
        "/v1/tasks/none/pushNotificationConfigs",
        {"config": {"pushNotificationConfig": {"url": "http://x"}}},
    ),
]


@pytest.mark.parametrize(("verb", "path", "body"), REST_SAME + REST_SAME_CODE)
async def test_refusals_over_http_json(both: list[httpx.AsyncClient], verb: str, path: str, body: Any) -> None:
    content = body if isinstance(body, bytes | None) else json.dumps(body).encode()
    agent, front = [await client.request(verb, REST + path, content=content) for client in both]
    assert front.status_code == agent.status_code
    assert front.headers["content-type"] == agent.headers["content-type"]
    ours, theirs = front.json()["error"], agent.json()["error"]
    assert (ours["code"], ours["status"]) == (theirs["code"], theirs["status"])
    if (verb, path, body) in REST_SAME:
        assert ours == theirs


async def test_answers_have_the_same_form(both: list[httpx.AsyncClient]) -> None:
    seen: list[tuple[Answer, Answer]] = []
    responses: list[list[httpx.Response]] = []
    for client in both:
        sent = await exchange(client, rpc("message/send", {"message": MESSAGE}))
        task = sent[2]["result"]["id"]
        found = await exchange(client, rpc("tasks/get", {"id": task, "historyLength": 0}))
        seen.append((sent, found))
        first = await client.post(
            REST + "/v1/message:send", json={"request": REST_MESSAGE, "configuration": {"blocking": True}}
        )
        responses.append([first, await client.get(f"{REST}/v1/tasks/{first.json()['task']['id']}")])
        assert sent[2]["result"]["kind"] == "task"
    for theirs, ours in zip(*seen, strict=True):
        assert ours[:2] == theirs[:2]
        assert ours[2]["result"].keys() == theirs[2]["result"].keys() - {"history"}  # the fake runtime keeps none
    for agent, front in zip(*responses, strict=True):
        assert front.headers["content-type"] == agent.headers["content-type"]
        task, other = (each.json().get("task", each.json()) for each in (front, agent))
        assert task.keys() == other.keys() - {"history"}


async def test_a_task_in_1_0_becomes_the_one_that_an_agent_of_0_3_shows(both: list[httpx.AsyncClient]) -> None:
    """The converted text is compared with what the agent itself says of the same task."""
    await legacy.prepare()
    from sidecar.relay.legacy import results

    agent = both[0]
    task = (await exchange(agent, rpc("message/send", {"message": MESSAGE})))[2]["result"]["id"]
    newer = (await exchange(agent, rpc("GetTask", {"id": task}), **{"A2A-Version": "1.0"}))[2]["result"]
    older = (await exchange(agent, rpc("tasks/get", {"id": task})))[2]["result"]
    text = json.dumps(newer).encode()
    assert json.loads(results.for_rpc("GetTask", text)) == older
    assert json.loads(results.for_rest("GetTask", text)) == (await agent.get(f"{REST}/v1/tasks/{task}")).json()


async def test_fields_that_a_0_3_client_may_omit() -> None:
    """The name of a receiver, its credentials, and, in protobuf's words, whether it waits: then it does not."""
    await legacy.prepare()
    from sidecar.relay.legacy import requests

    config = {"pushNotificationConfig": {"url": "http://a.example/", "authentication": {}}}
    params = requests.of_receiver(json.dumps({"parent": "tasks/t", "config": config}).encode(), "t")
    assert params == {"taskId": "t", "id": "default", "url": "http://a.example/"}
    assert requests.of_message(json.dumps({"request": REST_MESSAGE}).encode())["configuration"] == {
        "returnImmediately": True
    }
    assert "configuration" not in requests.of_rpc(rpc("message/send", {"message": MESSAGE}))


async def test_a_client_of_0_3_that_names_no_receiver_means_any() -> None:
    class One(NoReceivers):
        async def page(self, params: Any, caller: Any) -> Any:
            return {"configs": [{"taskId": params["taskId"], "id": "1", "url": "http://a.example/"}]}

    class Tasks(FakeTasks):
        receivers = One()

    (away := FakeAgent(card_of_both())).is_ready = False
    front = Front(Tasks(), away, FrontSettings(public_url="http://x"), CountingObserver())
    async with httpx.AsyncClient(transport=httpx.ASGITransport(app=front), base_url="http://x") as client:
        answer = await exchange(client, rpc("tasks/pushNotificationConfig/get", {"id": "t"}))
    await front.close()
    assert answer[2]["result"] == {
        "taskId": "t",
        "pushNotificationConfig": {"id": "1", "url": "http://a.example/"},
    }
