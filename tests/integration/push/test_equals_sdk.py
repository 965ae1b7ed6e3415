"""The sidecar's push configuration responses match the agent's, except for secrets.

The agent uses the SDK's configuration store and sender. Each request is made directly and through a sidecar, and
the posted notifications are compared too.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

from a2a.client import create_client
from a2a.types import a2a_pb2 as pb

from tests.integration.front.test_rest_equals_sdk import media_of
from tests.integration.push.test_delivery import LOCAL
from tests.integration.support.agent_card import NEW, OLD, REST_PATH
from tests.integration.support.agents import free_port
from tests.integration.support.grpc_client import GrpcClient
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import V1, Stage, message, wait_for
from tests.integration.support.webhook import receiving
from tests.integration.takeover.test_grpc_clients import address

Json = dict[str, Any]
URL = "http://127.0.0.1:9/hook"
SECRET = {"scheme": "Bearer", "credentials": "c"}
CREATE, GET, LIST, DELETE = (
    f"{verb}TaskPushNotificationConfig{plural}"
    for verb, plural in (("Create", ""), ("Get", ""), ("List", "s"), ("Delete", ""))
)

#: T stands for the task's id. Each finds what those before it have left.
REQUESTS: list[tuple[str, Json]] = [
    (LIST, {"taskId": "T"}),
    (CREATE, {"taskId": "T", "url": URL}),
    (CREATE, {"taskId": "T", "id": "two", "url": URL + "2", "authentication": {"scheme": "Bearer"}}),
    (CREATE, {"taskId": "T", "url": URL + "3", "tenant": "", "token": ""}),
    (LIST, {"taskId": "T"}),
    (GET, {"taskId": "T", "id": "two"}),
    (GET, {"taskId": "T", "id": "T"}),
    (GET, {"taskId": "T", "id": "none"}),
    (DELETE, {"taskId": "T", "id": "two"}),
    (DELETE, {"taskId": "T", "id": "two"}),
    (LIST, {"taskId": "T"}),
    (CREATE, {"taskId": "T", "id": "secret", "url": URL, "token": "t", "authentication": SECRET}),
    (CREATE, {"taskId": "none", "url": URL}),
    (GET, {"taskId": "none", "id": "x"}),
    (LIST, {"taskId": "none"}),
    (DELETE, {"taskId": "none", "id": "x"}),
]
#: The same code, and ours says more.
REFUSED: list[tuple[str, Json]] = [
    (CREATE, {}),
    (CREATE, {"taskId": "T"}),
    (CREATE, {"taskId": "T", "url": URL, "authentication": {}}),
    (CREATE, {"taskId": "T", "url": 5}),
    (GET, {"taskId": "T"}),
    (GET, {"id": "x"}),
    (LIST, {}),
    (DELETE, {"taskId": "T"}),
]


def named(value: Any, old: str, new: str) -> Any:
    if isinstance(value, dict):
        return {name: named(each, old, new) for name, each in value.items()}
    if isinstance(value, list):
        return [named(each, old, new) for each in value]
    return value.replace(old, new) if isinstance(value, str) else value


@shares_processes
async def test_the_same_answers_over_http(shared: Shared) -> None:
    stage, agent, sidecar = await shared.sdk_agent("long", "--push", **LOCAL)
    answers: list[list[Any]] = []
    for where in (agent, sidecar):
        sent = message("steps=1 pace=0")
        body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": sent}
        rpc, rest = where.url + "/a2a/jsonrpc", where.url + REST_PATH
        task = (await stage.web.post(rpc, json=body, headers=V1)).json()["result"]["task"]["id"]
        found: list[Any] = []
        for method, params in [*REQUESTS, *REFUSED]:
            request = {**body, "method": method, "params": named(params, "T", task)}
            answer = (await stage.web.post(rpc, json=request, headers=V1)).json()
            refused = (method, params) in REFUSED
            found.append(answer["error"]["code"] if refused else named(answer, task, "T"))
        at = f"{rest}/tasks/{task}/pushNotificationConfigs"
        for verb, path, content in (
            ("GET", "", None),
            ("POST", "", {"url": URL, "id": "r"}),
            ("GET", "/r", None),
            ("DELETE", "/r", None),
            ("GET", "/r", None),
        ):
            response = await stage.web.request(verb, at + path, json=content, headers=V1)
            answer = named(response.json(), task, "T")
            found.append([response.status_code, media_of(response), answer])
        answers.append(found)
    theirs, ours = answers
    for request, its, mine in zip([*REQUESTS, *REFUSED, *range(5)], theirs, ours, strict=True):
        assert mine == hidden(its), request


async def test_a_0_3_client_sets_and_deletes_a_configuration_over_http_json(stage: Stage) -> None:
    agent = stage.agent("long", "--push", "--offer", f"{NEW},{OLD}")
    sidecar = stage.sidecar(agent, **LOCAL)
    await stage.ready()
    answers: list[list[Any]] = []
    for where in (agent, sidecar):
        sent = await stage.web.post(f"{where.url}{REST_PATH}/message:send", json=message("steps=1"), headers=V1)
        task = sent.json()["task"]["id"]
        at = f"{where.url}{REST_PATH}/v1/tasks/{task}/pushNotificationConfigs"
        responses = [
            await stage.web.post(at, json={"config": {"pushNotificationConfig": {"id": "r", "url": URL}}}),
            await stage.web.get(f"{at}/r"),
            await stage.web.delete(f"{at}/r"),
            await stage.web.get(f"{at}/r"),
        ]
        assert [each.status_code for each in responses] == [200, 200, 200, 404]
        answers.append([named(each.json(), task, "T") for each in responses])
    assert answers[0] == answers[1]


async def test_the_same_answers_over_grpc(stage: Stage) -> None:
    place = f"127.0.0.1:{free_port()}"
    sidecar = stage.sidecar(stage.agent("long", "--push", "--grpc", place), grpc_port=free_port(), **LOCAL)
    await stage.ready()
    answers: list[list[Any]] = []
    for where in (place, await address(stage, sidecar)):
        async with closing(GrpcClient(where)) as grpc_client:
            task = (await grpc_client("SendMessage", message("steps=1 pace=0")))["task"]["id"]
            found = [await grpc_client(method, named(params, "T", task)) for method, params in REQUESTS]
        # Of a refusal the code.
        answers.append([each[0] if isinstance(each, tuple) else named(each, task, "T") for each in found])
    for request, its, mine in zip(REQUESTS, *answers, strict=True):
        assert mine == hidden(its), request


@asynccontextmanager
async def closing(grpc_client: GrpcClient) -> AsyncIterator[GrpcClient]:
    try:
        yield grpc_client
    finally:
        await grpc_client.channel.close()


def hidden(answer: Any) -> Any:
    """An answer of the SDK's server without the secrets in it."""
    if isinstance(answer, dict):
        return {name: hidden(each) for name, each in answer.items() if name not in ("token", "credentials")}
    return [hidden(each) for each in answer] if isinstance(answer, list) else answer


@shares_processes
async def test_the_same_posts(shared: Shared) -> None:
    stage, agent, sidecar = await shared.sdk_agent("long", "--push", **LOCAL)
    async with receiving() as theirs, receiving() as ours:
        for where, receiver in ((agent, theirs), (sidecar, ours)):
            config = {"url": receiver.url, "token": "t", "authentication": SECRET}
            params = message("steps=3 pace=0.02", messageId="m") | {
                "configuration": {"taskPushNotificationConfig": config}
            }
            body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
            await stage.web.post(where.url + "/a2a/jsonrpc", json=body, headers=V1, timeout=30)
        await wait_for(lambda: len(ours.posts) == len(theirs.posts) == 9)
    seen = [[shape(post.event) for post in receiver.posts] for receiver in (theirs, ours)]
    assert seen[0] == seen[1]
    for name in ("X-A2A-Notification-Token", "Authorization"):
        assert {post.headers[name] for post in ours.posts} == {post.headers[name] for post in theirs.posts}
    assert {post.headers["Content-Type"] for post in ours.posts} == {"application/a2a+json"}  # A2A §4.3.3


def shape(value: Any, name: str = "") -> Any:
    """An event without what differs between two runs of one agent: ids and times."""
    if isinstance(value, dict):
        return {key: shape(each, key) for key, each in value.items()}
    if isinstance(value, list):
        return [shape(each) for each in value]
    return name if name in ("id", "taskId", "contextId", "messageId", "timestamp") else value


@shares_processes
async def test_the_stock_client_receives_push_notifications(shared: Shared) -> None:
    stage, _, sidecar = await shared.sdk_agent("long", "--push", **LOCAL)
    client = await create_client(sidecar.url)
    async with receiving() as receiver:
        seen = stage.send(sidecar, "steps=4 pace=0.05 hold=2")
        await seen.at_least(1)
        config = pb.TaskPushNotificationConfig(task_id=seen.task_id, url=receiver.url, token="t")
        created = await client.create_task_push_notification_config(config)
        assert (created.id, created.url, created.token) == (seen.task_id, receiver.url, "")
        stage.go()
        await asyncio.gather(seen.ended(), wait_for(lambda: "completed" in [each.says for each in receiver.posts]))
        listed = await client.list_task_push_notification_configs(
            pb.ListTaskPushNotificationConfigsRequest(task_id=seen.task_id)
        )
        assert [(each.id, each.token) for each in listed.configs] == [(seen.task_id, "")]
    assert 0 < len(receiver.posts) < len(seen.frames), "only what came after it was asked for"
    await client.close()
