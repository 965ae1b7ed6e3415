"""Accepted tasks are stored at a majority, and another host continues them when their owner dies."""

from __future__ import annotations

from functools import partial

import pytest

from tests.hosts.support.cluster import LEASE, cluster, completed, state_is, verify
from tests.integration.support.stage import V1, SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.tasks.test_followups import assert_question


async def test_a_task_survives_the_destruction_of_its_host(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = hosts = cluster(stage, agents)
    await stage.ready()
    direct = stage.send(a, "steps=12 pace=0.01 hold=6")
    await direct.at_least(5)
    beside = stage.subscribe(c, direct.task_id)
    await beside.at_least(2)
    a.kill()
    agents[0].kill()
    stage.go()
    await beside.ended()
    assert beside.completed
    # Each front shows what its own host knows to be committed, a moment after the owner's.
    await wait_for(lambda: completed(stage, b, direct.task_id))
    final = await stage.task(b, direct.task_id)
    assert "".join(part["text"] for part in final["artifacts"][0]["parts"]) == whole(12)
    await verify(stage, hosts[1:])


@pytest.mark.matrix
async def test_alone_of_three_nothing_is_accepted_and_later_everything_goes_on(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = hosts = cluster(stage, agents)
    await stage.ready()
    first = stage.send(a, "steps=12 pace=0.01 hold=6")
    await first.at_least(5)
    b.kill()
    c.kill()
    refused = await stage.rpc(a, "SendMessage", message("steps=1"))
    assert "error" in refused
    await wait_for(partial(marked, stage, a, first.task_id, "?1"))
    assert await stage.metric(a, "front_stale") >= 1
    stage.go()
    for each in (b, c):
        await stage.restart(each)
    await first.ended()
    as_if_nothing_had_happened(first, steps(12), whole(12))
    for each in hosts:
        await wait_for(partial(completed, stage, each, first.task_id))
        await wait_for(partial(marked, stage, each, first.task_id, None))
    await verify(stage, hosts)


async def marked(stage: Stage, host: SidecarProcess, task_id: str, mark: str | None) -> bool:
    """Whether all that is read there is marked so: stale, or not at all."""
    marks = set()
    for method, params in (("GetTask", {"id": task_id}), ("ListTasks", {})):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        answer = await stage.web.post(host.url + host.rpc_path, json=body, headers=V1)
        assert "result" in answer.json(), answer.text
        marks.add(answer.headers.get("dhp-stale"))
    return marks == {mark}


async def test_a_cancel_for_an_unowned_task_reaches_its_next_owner(
    stage: Stage,
) -> None:
    """The lease of the host that was destroyed lasts its usual three seconds: until then nobody may act."""
    agents = [stage.agent("long") for _ in range(3)]
    a, b, c = cluster(stage, agents, **LEASE)
    await stage.ready()
    seen = stage.send(a, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    a.kill()
    agents[0].kill()
    canceled = await stage.rpc(b, "CancelTask", {"id": seen.task_id})
    assert canceled.get("status", {}).get("state") == "TASK_STATE_CANCELED", canceled
    stage.go()
    for each in (b, c):
        await wait_for(partial(state_is, stage, each, seen.task_id, "TASK_STATE_CANCELED"))
    assert not any(each.journal() for each in agents[1:])  # the new owner already knew of the cancel
    await verify(stage, [b, c])


async def test_an_answer_at_a_gateway_reaches_a_new_owner_after_the_old_one_died(
    stage: Stage,
) -> None:
    agents = [stage.agent("input"), stage.agent("input")]
    a, b, gate = hosts = cluster(stage, [*agents, None])
    await stage.ready()
    first = stage.send(gate, "questions=1")
    await assert_question(first, 1, 1)
    owner = 0 if agents[0].journal() else 1
    hosts[owner].kill()
    agents[owner].kill()
    second = stage.send(gate, "one", taskId=first.task_id)
    await second.ended()
    assert second.completed
    assert second.text == "1 answers, the last was one"
    await verify(stage, [each for each in (a, b, gate) if each.alive])
