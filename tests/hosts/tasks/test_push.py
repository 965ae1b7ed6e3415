"""In a cluster, a task's new owner continues its push notifications with the same secrets."""

from __future__ import annotations

from tests.hosts.support.cluster import cluster, completed, verify
from tests.integration.push.test_delivery import LOCAL, in_order, send
from tests.integration.support.stage import Stage, wait_for
from tests.integration.support.webhook import receiving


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
