"""Every kind of step waits out an outage of the journal's Postgres."""

import asyncio

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.commands.conftest import bench  # noqa: F401
from tests.matrix import matrix

OUTAGE_S = 6
"""Two leases, and longer than the wait of a call whose agent has hung up."""


async def outage(server, meanwhile):
    await asyncio.to_thread(server.stop)
    meanwhile()
    await asyncio.sleep(OUTAGE_S)
    await asyncio.to_thread(server.start)


@pytest.mark.parametrize("workspace", matrix([False, True], ci=[False]))
async def test_a_command_that_a_model_has_ordered_waits(bench, postgres_server, workspace):  # noqa: F811
    bench.stage.store_url = postgres_server.create_database()
    await bench.start("--store", bench.stage.store_url, workspace=workspace)
    await bench.send({"model": bench.model}, {"sh": f"{bench.url}/pay", "how": "posted"}, "hold", {"sh": "echo 1"})
    await outage(postgres_server, bench.stage.go)
    assert await bench.results() == [[200], [0, "1\n", ""]]
    assert bench.calls == ["/chat/completions", "/pay"]


@pytest.mark.matrix
async def test_a_task_does_not_fail_because_its_client_timed_out_in_an_outage(world, postgres_server):
    world.stage.store_url = postgres_server.create_database()
    await world.start("--store", world.stage.store_url)
    seen = world.send(["post", f"{world.shop.url}/pay"], ["until", "go"], ["hasty", f"{world.shop.url}/mail"])
    await world.sidecar.noted("until")
    await outage(postgres_server, lambda: world.touch("go"))
    await wait_for(lambda: seen.done)
    assert (await world.results(seen), world.paths) == (["done", "done"], ["/pay", "/mail"])
