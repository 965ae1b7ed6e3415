"""In a two-host pair, each votes for the other's tasks: losing one loses nothing, and no journal forks."""

from __future__ import annotations

import asyncio
import uuid
from functools import partial

import pytest

from tests.hosts.support.cluster import completed, lose_disk, pair, verify
from tests.integration.agent.test_unavailable import no_agent
from tests.integration.support.stage import Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole


async def test_a_host_is_destroyed_and_a_client_at_the_other_one_sees_nothing_of_it(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    a, b = pair(stage, agents)
    await stage.ready()
    direct = stage.send(a, "steps=12 pace=0.01 hold=6")
    await direct.at_least(5)
    beside = stage.subscribe(b, direct.task_id)
    await beside.at_least(2)
    a.kill()
    agents[0].kill()
    stage.go()
    await beside.ended()
    assert beside.completed
    assert beside.replaced == 0
    final = await stage.task(b, direct.task_id)
    assert "".join(part["text"] for part in final["artifacts"][0]["parts"]) == whole(12)
    refused = await stage.rpc(b, "SendMessage", message("steps=1"))
    assert refused["error"]["code"] == -32603
    assert any("is unreachable" in each for each in await stage.reasons(b))
    a.start()
    agents[0].start()
    await stage.ready()
    # The disk that was away has nothing to say against what was done meanwhile.
    assert await stage.task(a, direct.task_id) == final
    after = stage.send(a, "steps=3 pace=0.01")
    await after.ended()
    assert after.completed
    await verify(stage, [a, b])


async def test_while_the_voter_is_down_no_task_starts_and_running_tasks_wait(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    a, b = hosts = pair(stage, agents)
    await stage.ready()
    first = stage.send(a, "steps=12 pace=0.01 hold=6")
    await first.at_least(5)
    b.kill()
    refused = await stage.rpc(a, "SendMessage", message("steps=1"))
    assert "error" in refused
    stage.go()
    shown = len(first.said)
    await stage.restart(b)
    await first.ended()
    as_if_nothing_had_happened(first, steps(12), whole(12))
    assert shown < 12
    assert len(agents[0].journal()) == 1
    assert agents[1].journal() == []
    await verify(stage, hosts)


async def test_one_message_at_both_hosts_is_one_task(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    a, b = hosts = pair(stage, agents)
    await stage.ready()
    names = [str(uuid.uuid4()) for _ in range(3)]
    sent = [[stage.send(each, "steps=3 pace=0.01 hold=2", messageId=name) for each in hosts] for name in names]
    await asyncio.gather(*(each.at_least(1) for both in sent for each in both))
    stage.go()  # only now: a repeat that arrives after the answer is a new message
    for both in sent:
        await asyncio.gather(*(each.ended() for each in both))
        assert both[0].task_id == both[1].task_id
        assert both[0].completed
        assert both[1].completed
    assert sum(len(each.journal()) for each in agents) == 3
    await verify(stage, [a, b])


async def test_a_lost_disk_loses_only_the_tasks_that_the_other_host_accepted(stage: Stage) -> None:
    a, b = pair(stage, [stage.agent("long") for _ in range(2)])
    await stage.ready()
    at_a, at_b = stage.send(a, "steps=3 pace=0.01"), stage.send(b, "steps=3 pace=0.01")
    await asyncio.gather(at_a.ended(), at_b.ended())
    await wait_for(partial(completed, stage, b, at_b.task_id))
    for each in (a, b):
        each.kill()  # what a living owner knows it tells
    lose_disk(stage, b)
    for each in (a, b):
        each.start()
    await wait_for(lambda: any("has a different store file" in line for line in a.lines()))
    await stage.ready()
    for each in (a, b):
        lost = await stage.task(each, at_a.task_id)
        assert lost["error"]["code"] == -32603, "lost is not the same as never heard of"
        assert await completed(stage, each, at_b.task_id)
    for each in (a, b):
        after = stage.send(each, "steps=3 pace=0.01")
        await after.ended()
        assert after.completed
    await verify(stage, [a, b])


@pytest.mark.matrix
async def test_a_host_without_its_agent_returns_the_other_hosts_result(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    _, b = pair(stage, agents)
    await stage.ready()
    agents[1].kill()
    await no_agent(stage, b)
    seen = stage.send(b, "steps=3 pace=0.01")
    await seen.ended()
    assert seen.text == whole(3)
    await wait_for(partial(completed, stage, b, seen.task_id))
