"""During a partition, each task has one writer and the other hosts show no new entries."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

import pytest

from tests.hosts.failures.test_takeover import marked
from tests.hosts.support.cluster import alive, completed, verify
from tests.hosts.support.partitions import Walls
from tests.integration.support.recording import Recording
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

TEXT = "steps=12 pace=0.01 hold=6"


async def _one_task(stage: Stage, hosts: Sequence[SidecarProcess], seen: Recording) -> None:
    """What its client saw is the beginning of what all hosts tell in the end.

    Its stream goes on where the cut was short; else it was told that nothing can be written, and it asks again.
    """
    await wait_for(lambda: seen.done, 20)
    assert whole(12).startswith(seen.text)
    for each in hosts:
        await wait_for(partial(completed, stage, each, seen.task_id))
        (artifact,) = (await stage.task(each, seen.task_id))["artifacts"]
        assert "".join(part["text"] for part in artifact["parts"]) == whole(12)


async def test_two_hosts_that_take_each_other_for_dead_write_no_task_twice(stage: Stage) -> None:
    """Each is the only voter of what the other one runs: it takes that over, and its own run is heard no more."""
    agents = [stage.agent("long") for _ in range(2)]
    async with Walls(stage, agents, "pair") as walls:
        a, b = hosts = walls.hosts
        await stage.ready()
        seen = [stage.send(each, TEXT) for each in hosts]
        await asyncio.gather(*(each.at_least(5) for each in seen))
        walls.apart(a)
        await wait_for(
            lambda: all(len(each.journal()) == 2 for each in agents), what="each goes on with the other's"
        )
        shown = [len(each.said) for each in seen]
        stage.go()  # all four runs
        await asyncio.gather(
            wait_for(partial(completed, stage, b, seen[0].task_id)),
            wait_for(partial(completed, stage, a, seen[1].task_id)),
        )
        assert [len(each.said) for each in seen] == shown, "what has no voter's word is not shown"
        assert not any(each.completed for each in seen)
        walls.apart()
        await asyncio.gather(*(_one_task(stage, hosts, each) for each in seen))
        await verify(stage, hosts)


async def test_an_owner_that_is_cut_off_from_two_others_stops_and_shows_nothing_more(
    stage: Stage,
) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    async with Walls(stage, agents) as walls:
        a, b, c = hosts = walls.hosts
        await stage.ready()
        seen, others = stage.send(a, TEXT), stage.send(b, TEXT)
        await asyncio.gather(seen.at_least(5), others.at_least(5))
        walls.apart(a)
        await wait_for(
            lambda: sum(len(each.journal()) for each in agents[1:]) == 2, what="the majority takes over"
        )
        assert len(agents[0].journal()) == 1, "a minority takes nothing over"
        shown = len(seen.said)
        stage.go()
        for each in (b, c):
            await wait_for(partial(completed, stage, each, seen.task_id))
        await others.ended()
        assert others.completed
        assert len(seen.said) == shown
        assert not seen.completed
        await wait_for(partial(marked, stage, a, seen.task_id, "?1"))
        assert "error" in await stage.rpc(a, "SendMessage", message("steps=1"))
        walls.apart()
        await _one_task(stage, hosts, seen)
        assert len(agents[0].journal()) == 1
        await verify(stage, hosts)


async def test_a_cut_that_is_shorter_than_a_lease_changes_nothing(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    async with Walls(stage, agents, lease__ttl_ms=5000) as walls:
        a, *_ = hosts = walls.hosts
        await stage.ready()
        seen = stage.stream(a, "SendStreamingMessage", message(TEXT))
        await seen.at_least(5)
        walls.apart(a)
        await asyncio.sleep(3)
        walls.apart()
        await stage.ready()
        stage.go()
        await seen.ended()
        as_if_nothing_had_happened(seen, steps(12), whole(12))
        assert [len(each.journal()) for each in agents] == [1, 0, 0]
        assert agents[0].journal("cancel") == []
        await verify(stage, hosts)


@pytest.mark.matrix
async def test_the_cluster_recovers_from_a_full_partition(stage: Stage) -> None:
    """No host runs an orphan that it cannot claim; hosts declared dead are rediscovered."""
    agents = [stage.agent("long") for _ in range(3)]
    async with Walls(stage, agents) as walls:
        a, b, c = hosts = walls.hosts
        await stage.ready()
        seen = stage.send(b, TEXT)
        await seen.at_least(5)
        walls.scattered()
        agents[1].kill()
        for host in hosts:
            await wait_for(partial(stage.reasons, host), 30, f"{host.name} says that it is alone")
            assert "error" in await stage.rpc(host, "SendMessage", message("steps=1"))
        assert [len(each.journal()) for each in agents] == [0, 1, 0]
        walls.apart()
        await stage.restart(agents[1])
        await stage.ready()
        stage.go()
        for host in hosts:
            await wait_for(partial(alive, stage, host, 3), 30, f"{host.name} has found the others again")
            await wait_for(partial(completed, stage, host, seen.task_id))
        for host in (a, b, c):
            fresh = stage.send(host, "steps=3 pace=0.01")
            await fresh.ended()
            as_if_nothing_had_happened(fresh, steps(3), whole(3))
        await verify(stage, hosts)
