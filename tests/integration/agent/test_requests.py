"""The content of requests to the agent, and their cancellation."""

from __future__ import annotations

import asyncio
import time

from sidecar.relay.agent import AgentSettings
from tests.integration.support import raw_scripts as scripts
from tests.integration.support.agent_link import HELLO, PARAMS, Linked, drain
from tests.integration.support.raw_agent import Exchange
from tests.integration.support.raw_scripts import COMPLETED, WORKING


async def test_a_connect_timeout_that_the_busy_event_loop_has_caused_does_not_lose_the_agent() -> None:
    async with Linked(scripts.good, AgentSettings(connect_timeout_s=0.3), card=True) as (link, _):
        assert await link.refresh()
        starting = asyncio.gather(*(link.start(PARAMS, {}) for _ in range(3)))  # two need a new connection
        for _ in range(8):
            await asyncio.sleep(0)
            until_s = time.thread_time() + 0.2
            while time.thread_time() < until_s:
                pass
        assert [await drain(run) for run in await starting] == [[WORKING, HELLO, COMPLETED]] * 3


async def test_the_call_timeout_moves_while_a_large_task_arrives() -> None:
    async def script(exchange: Exchange) -> None:
        body = exchange.frame({"id": "t1", "status": {}, "metadata": {"text": "x" * (4 << 20)}})
        await exchange.head(200, "application/json")
        for at in range(0, len(body), 1 << 20):
            await exchange.chunk(body[at : at + (1 << 20)])
            await asyncio.sleep(0.4)
        await exchange.end()

    async with Linked(script, AgentSettings(call_timeout_s=1)) as (link, _):
        assert (await link.get("t1"))["id"] == "t1"
