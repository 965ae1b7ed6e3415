"""Protocol faults of agents, and how they are reported to the runtime."""

from __future__ import annotations

import asyncio
import gzip

import pytest

from sidecar.base.errors import AgentError
from sidecar.base.ports import EndKind
from sidecar.relay.agent import AgentSettings
from tests.integration.support.agent_link import PARAMS, Linked, drain
from tests.integration.support.raw_agent import Exchange
from tests.integration.support.raw_scripts import WORKING, artifact


async def test_a_compressed_answer_is_read() -> None:
    async def script(exchange: Exchange) -> None:
        await exchange.head(Content_Encoding="gzip")
        await exchange.chunk(gzip.compress(b"data: %b\n\n" % exchange.frame(WORKING)))
        await exchange.end()

    async with Linked(script) as (link, _):
        assert await drain(await link.start(PARAMS, {})) == [WORKING]


async def test_an_endless_plain_answer_is_bounded_too() -> None:
    async def script(exchange: Exchange) -> None:
        await exchange.head(200, "application/json")
        while not exchange.writer.is_closing():
            await exchange.chunk(b" " * 2**16)

    async with Linked(script, AgentSettings(answer_bytes_max=2**20)) as (link, _):
        run = await link.start(PARAMS, {})
        await drain(run)
        assert run.end is not None
        assert run.end.kind is EndKind.TOO_LARGE
        with pytest.raises(AgentError, match="too_large"):
            await link.get("t1")


async def test_events_before_a_break_are_delivered_even_to_a_late_reader() -> None:
    sent = asyncio.Event()

    async def script(exchange: Exchange) -> None:
        await exchange.head()
        await exchange.event(WORKING)
        await asyncio.sleep(0.05)
        for number in range(100):
            await exchange.event(artifact(str(number)))
        exchange.writer.close()
        sent.set()

    async with Linked(script) as (link, _):
        run = await link.start(PARAMS, {})
        batches = run.batches()
        assert await anext(batches) == [WORKING]
        await sent.wait()
        await asyncio.sleep(0.1)  # the break has been seen by now
        rest = [event async for batch in batches for event in batch]
        assert rest == [artifact(str(number)) for number in range(100)]
        assert run.end is not None
        assert run.end.kind is EndKind.BROKEN
