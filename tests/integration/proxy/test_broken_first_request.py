"""A connection that breaks before the agent's first event never makes a recorded effect happen twice."""

import asyncio

import pytest

from sidecar.testing.processes import free_port
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, task
from tests.matrix import matrix


@pytest.mark.parametrize("first_pays", ["before the break", "beside the next run"])
@pytest.mark.parametrize("options", matrix([{}, {"max_running": 1}]))
async def test_a_living_agent_pays_once(stage, first_pays, options):
    port, runs = free_port(), []

    async def pay(run):
        return await stage.web.post(f"http://127.0.0.1:{port}/shop/pay", json={}, headers={"dhp-run": run})

    async def work_silently(exchange):
        if exchange.rpc["method"] == "GetTask":
            return await exchange.answer(exchange.frame(task(COMPLETED)["task"]))
        runs.append(exchange.headers["dhp-run"])
        if len(runs) == 1:
            if first_pays == "before the break":
                await pay(runs[0])
            return exchange.reset()
        if first_pays == "beside the next run":
            await asyncio.gather(pay(runs[0]), return_exceptions=True)
        (await pay(runs[-1])).raise_for_status()
        await exchange.head()
        await exchange.event(task(COMPLETED))
        return await exchange.end()

    async with RawAgent(payments := Upstream()) as shop, RawAgent(work_silently) as agent:
        sidecar = stage.sidecar(agent.url, record=f"shop={shop.url}", record_port=port, **options)
        await stage.ready()

        await stage.send(sidecar, "pay").reaches(COMPLETED)

        assert (len(runs), len(payments.calls)) == (2, 1)
    await stage.verify()
