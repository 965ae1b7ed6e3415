"""The durable queue among hosts that have no store in common, and beside an older release."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.hosts.support.cluster import LEASE, cluster, verify
from tests.integration.support.busy_agent import BusyAgent, all_complete, gauge_reaches, submit
from tests.integration.support.scripted import CANCELED
from tests.matrix import matrix

ONE_SLOT = {"queue__running_max": 1, **LEASE}


@pytest.mark.parametrize(
    ("named", "voters", "joined"), matrix([("pair", 2, 0), ("peers", 3, 1), ("peers", 4, 0)], ci=[("peers", 3, 1)])
)
async def test_every_host_takes_from_the_queue_which_outlives_the_host_that_filled_it(
    stage, named, voters, joined
):
    async with AsyncExitStack() as stack:
        agents = [await stack.enter_async_context(BusyAgent()) for _ in range(voters + joined)]
        hosts = cluster(stage, [each.url for each in agents[:voters]], named=named, **ONE_SLOT)
        for agent in agents[voters:]:
            store = f"sqlite:///{stage.directory}/joined.db"
            stage.sidecar(
                agent.url, "joined", store=store, join=hosts[0]._env["DHP_SIDECAR_PEERS"], peer_port=0, **ONE_SLOT
            )
        await stage.ready()
        a, b = hosts[:2]
        *tasks, doomed = await submit(stage, a, *map(str, range(12)))
        await asyncio.gather(*(each.turn(1) for each in agents))
        if voters < 4:  # otherwise the length is an estimate
            await gauge_reaches(stage, b, "queue_length", 12 - len(agents))
        assert (await stage.rpc(b, "CancelTask", {"id": doomed}))["status"]["state"] == CANCELED
        a.kill()
        if named == "pair":  # each host is the only voter of the other's tasks
            await stage.restart(a)
        for each in agents:
            await each.finish_all()
        await all_complete(stage, b, tasks)
        await gauge_reaches(stage, b, "queue_length", 0)
        assert {each.peak for each in agents} == {1}
        assert sum(len(each.turns) for each in agents[1:]) <= 12
        await verify(stage, hosts)
