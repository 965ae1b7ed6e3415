"""Simultaneous and rolling restarts, and a standby whose agent starts late."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial

from tests.hosts.support.cluster import LEASE, alive, cluster, completed, verify
from tests.integration.support.stage import Stage, wait_for
from tests.integration.takeover.test_agent_crash import whole

TEXT = "steps=12 pace=0.01 hold=6"


async def test_the_whole_cluster_is_restarted_and_the_run_that_lived_through_it_is_found(
    stage: Stage,
) -> None:
    """What comes at once, while the hosts look for what they ran, is run once as well."""
    agents = [stage.agent("long") for _ in range(3)]
    # A host that returns within a lease of the others has priority. On a busy machine, starts are seconds apart.
    hosts = cluster(stage, agents, **LEASE | {"lease__ttl_ms": 10_000})
    await stage.ready()
    seen = stage.send(hosts[0], TEXT)
    await seen.at_least(5)
    for each in hosts:
        each.kill()
    await asyncio.gather(*(stage.restart(each) for each in hosts))
    fresh = [stage.send(host, f"steps=1 pace=0 number={at}") for at, host in enumerate(8 * hosts)]
    beside = stage.subscribe(hosts[2], seen.task_id)
    await beside.at_least(2)
    stage.go()
    await asyncio.gather(*(wait_for(partial(completed, stage, each, seen.task_id)) for each in hosts))
    await beside.ended(60)
    assert beside.completed
    await asyncio.gather(*(each.ended(60) for each in fresh))
    assert all(each.completed for each in fresh)
    runs = Counter(str(line["text"]) for agent in agents for line in agent.journal())
    assert (len(runs), {*runs.values()}) == (1 + len(fresh), {1})
    for each in hosts:
        await wait_for(partial(alive, stage, each, 3))
    final = await stage.task(hosts[1], seen.task_id)
    assert "".join(part["text"] for part in final["artifacts"][0]["parts"]) == whole(12)
    await verify(stage, hosts)


async def test_an_owner_that_brings_the_majority_back_keeps_its_living_runs(stage: Stage) -> None:
    """The standby has seen the orphans for longer, and the restarted voter refuses both claimants at first."""
    agents = [stage.agent("long"), stage.agent("long")]
    owner, standby, gate = cluster(stage, [*agents, None], **LEASE)
    await stage.ready()
    streams = [stage.send(owner, f"{TEXT} number={at}") for at in range(6)]
    await asyncio.gather(*(each.at_least(5) for each in streams))
    for each in (gate, standby, owner):
        each.kill()
    standby.start()
    await wait_for(lambda: "recovery failed" in standby.log.read_text(), what="the standby tries to claim")
    await stage.restart(owner)
    stage.go()
    await asyncio.gather(*(wait_for(partial(completed, stage, owner, each.task_id)) for each in streams))
    assert [len(each.journal()) for each in agents] == [len(streams), 0]
