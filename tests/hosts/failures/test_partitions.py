"""During a partition, each task has one writer and the other hosts show no new entries."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from functools import partial

from tests.hosts.failures.test_takeover import marked
from tests.hosts.support.cluster import completed, verify
from tests.hosts.support.partitions import Walls
from tests.integration.support.recording import Recording
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import whole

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


async def test_a_host_that_is_cut_off_marks_the_reads_that_its_agent_could_answer(stage: Stage) -> None:
    async with Walls(stage, [stage.agent("long") for _ in range(3)]) as walls:
        a = walls.hosts[0]
        await stage.ready()
        seen = stage.send(a, "steps=1")
        await seen.ended()
        walls.apart(a)
        await wait_for(partial(marked, stage, a, seen.task_id, "?1"))
