"""In a cluster, a task's new owner continues its push notifications with the same secrets."""

from __future__ import annotations

import pytest

from tests.hosts.support.cluster import cluster, completed, verify
from tests.integration.push.test_delivery import LOCAL, in_order, send
from tests.integration.support.stage import Stage, wait_for
from tests.integration.support.webhook import receiving


@pytest.mark.matrix
async def test_delivery_continues_when_a_host_dies_between_a_post_and_its_mark(stage: Stage) -> None:
    key = stage.directory / "secret"
    key.write_text("s" * 40)
    agents = [stage.agent("long", "--push") for _ in range(3)]
    options = {**LOCAL, "secret_key_file": key}
    a, b, c = cluster(stage, agents, {"a": "push.after_post=kill:4"}, **options)
    await stage.ready()
    async with receiving() as receiver:
        task = await send(stage, a, "steps=6 pace=0.05", receiver.url, token="to-ken")
        await wait_for(lambda: not a.alive, 20)
        agents[0].kill()
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts], 30)
    ids = [post.id for post in receiver.posts]
    assert ids[3] == ids[4], "the one that was not marked"
    del receiver.posts[4]
    assert in_order(receiver) == ["submitted", "working"] + ["working", "artifactUpdate"] * 6 + ["completed"]
    assert {post.headers["X-A2A-Notification-Token"] for post in receiver.posts} == {"to-ken"}
    assert await completed(stage, b, task)
    await verify(stage, [b, c])


async def test_the_final_notification_is_sent_by_another_host(stage: Stage) -> None:
    key = stage.directory / "secret"
    key.write_text("s" * 40)
    a, b, c = cluster(stage, [stage.agent("long", "--push") for _ in range(3)], **LOCAL, secret_key_file=key)
    await stage.ready()
    async with receiving() as receiver:
        receiver.status = 503
        task = await send(stage, a, "steps=1 pace=0", receiver.url)

        async def over() -> bool:
            return await completed(stage, b, task) and await completed(stage, c, task)

        await wait_for(over)
        assert receiver.posts == []
        a.kill()
        receiver.status = 200
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts], 30)
    assert in_order(receiver) == ["submitted", "working", "working", "artifactUpdate", "completed"]
    await verify(stage, [b, c])


async def test_any_host_takes_a_receiver_in_and_knows_it(stage: Stage) -> None:
    key = stage.directory / "secret"
    key.write_text("s" * 40)
    a, b, c = cluster(stage, [stage.agent("long", "--push") for _ in range(3)], **LOCAL, secret_key_file=key)
    await stage.ready()
    async with receiving() as receiver:
        seen = stage.send(a, "steps=3 pace=0.05 hold=2")
        await seen.at_least(1)
        shown = {"taskId": seen.task_id, "id": "elsewhere", "url": receiver.url}
        assert await stage.rpc(b, "CreateTaskPushNotificationConfig", shown | {"token": "to-ken"}) == shown
        stage.go()
        await wait_for(lambda: "completed" in [post.says for post in receiver.posts], 30)
    assert {post.headers["X-A2A-Notification-Token"] for post in receiver.posts} == {"to-ken"}
    assert await stage.rpc(c, "ListTaskPushNotificationConfigs", {"taskId": seen.task_id}) == {"configs": [shown]}
    await seen.ended()
    await verify(stage, [a, b, c])
