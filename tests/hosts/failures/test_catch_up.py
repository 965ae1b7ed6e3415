"""A host catches up on a task that ended during its absence and whose owner has since died."""

from __future__ import annotations

from functools import partial

import pytest

from tests.chaos.test_messages_count_once import one_byte_is_named
from tests.hosts.support.cluster import cluster, completed, verify
from tests.integration.support.stage import Stage, wait_for
from tests.integration.tasks.test_followups import assert_question


@pytest.mark.matrix
async def test_missed_entries_reach_a_host_after_the_owner_died(stage: Stage) -> None:
    """Kind 13, among sidecars."""
    agents = [stage.agent("input") for _ in range(3)]
    a, b, c = hosts = cluster(stage, agents)
    await stage.ready()
    first = stage.send(a, "questions=1")
    await assert_question(first, 1, 1)

    async def told() -> bool:
        task = await stage.task(c, first.task_id)
        return bool(task.get("status", {}).get("state") == "TASK_STATE_INPUT_REQUIRED")

    await wait_for(told)
    c.kill()
    second = stage.send(a, "one", taskId=first.task_id)
    await second.ended()
    assert second.completed
    await wait_for(partial(completed, stage, b, first.task_id))
    a.kill()
    agents[0].kill()
    await stage.restart(c)
    await wait_for(partial(completed, stage, c, first.task_id))
    await verify(stage, [b, c])
    assert hosts[1].alive


async def test_an_unknown_task_reaches_a_host_after_its_owner_died(
    stage: Stage,
) -> None:
    """What it has then is proven, entry by entry: one byte that changes is noticed."""
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = cluster(stage, agents)
    await stage.ready()
    c.kill()
    seen = stage.send(a, "steps=3 pace=0.01")
    await seen.ended()
    await wait_for(partial(completed, stage, b, seen.task_id))
    a.kill()
    agents[0].kill()
    await stage.restart(c)

    async def listed() -> bool:
        tasks = await stage.rpc(c, "ListTasks", {})
        return [task["id"] for task in tasks["tasks"]] == [seen.task_id]

    await wait_for(listed)
    await wait_for(partial(completed, stage, c, seen.task_id))
    await verify(stage, [b, c])
    c.kill()
    await one_byte_is_named(stage.directory / "c.db", seen.task_id)
