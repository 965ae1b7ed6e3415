"""Without a keeper, what a run has made of its sidecar's death does not become the task's result."""

import json
import sys

import pytest

from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import Launched
from tests.integration.support.scripted import COMPLETED
from tests.integration.unkilled.conftest import HERE


async def start(world):
    """Starts an agent beside a sidecar, and returns the route at which it calls the shop."""
    stage, port, proxy = world.stage, free_port(), free_port()
    options = ["--agent", f"http://127.0.0.1:{port}", "--record-port", proxy, "--record", f"shop={world.shop.url}"]
    world.sidecar = Launched(stage.directory, "run", (), options)
    words = [sys.executable, HERE / "agent.py", stage.directory, port]
    stage.processes += [Process("agent", map(str, words), {}, stage.directory, ""), world.sidecar]
    await stage.ready(world.sidecar)
    return f"http://127.0.0.1:{proxy}/shop"


async def kill_during(world, shop, *later):
    seen = world.send(["post", f"{shop}/pay"], ["until", "go"], ["attempt", f"{shop}/mail"], *later)
    await world.sidecar.noted("until")
    await wait_for(lambda: seen.task_id)
    world.sidecar.kill()
    return seen


async def result(world, seen):
    async def completed():
        task = await world.stage.task(world.sidecar, seen.task_id)
        return task["status"]["state"] == COMPLETED and task

    return json.loads((await wait_for(completed, 60))["artifacts"][-1]["parts"][0]["text"])


async def test_a_result_that_was_made_of_a_failed_call_is_made_again(world):
    seen = await kill_during(world, await start(world))
    world.touch("go")
    await world.sidecar.noted("ended")
    await world.stage.restart(world.sidecar)
    assert (await result(world, seen), world.paths) == (["done", "done"], ["/pay", "/mail"])


@pytest.mark.matrix
async def test_a_run_that_has_made_no_call_meanwhile_goes_on(world):
    seen = await kill_during(world, await start(world))
    await world.stage.restart(world.sidecar)
    await wait_for(lambda: has_rebound(world, seen))
    world.touch("go")
    assert (await result(world, seen), (await world.handoff(seen)).attempts) == (["done", "done"], 1)


async def has_rebound(world, seen):

    kinds = await world.stage.kinds(seen.task_id)
    return kinds.count("claimed") == 2 and "bound" in kinds[kinds.index("claimed", 2) :]
