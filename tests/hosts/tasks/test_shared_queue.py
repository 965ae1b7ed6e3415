"""The durable queue among hosts that have no store in common, and beside an older release."""

import asyncio
from contextlib import AsyncExitStack

import pytest

from tests.hosts.support.cluster import LEASE, cluster, verify
from tests.hosts.support.release import run_from
from tests.integration.support.busy_agent import BusyAgent, all_complete, gauge_reaches, submit
from tests.integration.support.scripted import CANCELED
from tests.integration.support.stage import wait_for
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


@pytest.mark.parametrize("has_peers", [False, True])
async def test_release_0_2_leaves_queued_tasks_alone(stage, release_0_2, monkeypatch, has_peers):
    run_from(release_0_2, "bc", monkeypatch)
    async with BusyAgent() as new, BusyAgent(0.02) as old:
        if has_peers:
            a, b, _ = cluster(stage, [new.url, old.url, None], **LEASE)
            a.kill()
            a._env["DHP_SIDECAR_QUEUE__RUNNING_MAX"] = "1"
            a.start()
        else:
            a, b = stage.sidecar(new.url, "a", queue__running_max=1), stage.sidecar(old.url, "b")
        await stage.ready()
        tasks = await submit(stage, a, "running", "queued", "also queued")
        await all_complete(stage, b, await submit(stage, b, "its own"))
        await wait_for(lambda: new.turns)
        await new.finish_all()
        await all_complete(stage, a, tasks)
        assert (sorted(new.texts), old.texts) == (["also queued", "queued", "running"], ["its own"])
