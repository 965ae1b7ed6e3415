"""The sidecar's push configuration responses match the agent's, except for secrets.

The agent uses the SDK's configuration store and sender. Each request is made directly and through a sidecar, and
the posted notifications are compared too.
"""

from __future__ import annotations

import asyncio
from typing import Any

from a2a.client import create_client
from a2a.types import a2a_pb2 as pb

from tests.integration.push.test_delivery import LOCAL
from tests.integration.support.agent_card import NEW, OLD, REST_PATH
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import V1, Stage, message, wait_for
from tests.integration.support.webhook import receiving

URL = "http://127.0.0.1:9/hook"


def named(value: Any, old: str, new: str) -> Any:
    if isinstance(value, dict):
        return {name: named(each, old, new) for name, each in value.items()}
    if isinstance(value, list):
        return [named(each, old, new) for each in value]
    return value.replace(old, new) if isinstance(value, str) else value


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
