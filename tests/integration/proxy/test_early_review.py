"""A task can go to review before its agent has sent any event."""

import asyncio

from sidecar.testing.processes import free_port
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.scripted import CANCELED
from tests.integration.support.stage import wait_for


async def test_a_task_in_review_can_be_canceled_before_its_first_event(stage):
    port = free_port()

    async def pays_at_once(exchange):
        headers = {"dhp-run": exchange.headers["dhp-run"]}
        paying = stage.web.post(f"http://127.0.0.1:{port}/shop/pay", json={"do": ["drop"]}, headers=headers)
        await asyncio.gather(paying, return_exceptions=True)
        agent._server.close()
        exchange.reset()

    async with RawAgent(Upstream()) as shop, RawAgent(pays_at_once) as agent:
        sidecar = stage.sidecar(agent.url, record=f"shop={shop.url}", record_port=port)
        await stage.ready()
        seen, world = stage.send(sidecar, "pay"), World(stage, sidecar, None, None)
        [task] = await wait_for(stage.task_ids)
        await world.reaches(task, "review")
        await world.order(task, "cancel")
        await seen.reaches(CANCELED)
        assert (await stage.task(sidecar, task))["status"]["state"] == CANCELED
    await stage.verify()
