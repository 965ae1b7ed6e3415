"""Among hundreds of busy streams, only a few pieces of an artifact are left unread for longer than an interval."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest

from bridge.a2a.protocol.extension import CHECKPOINT
from sidecar.base.config import Config
from sidecar.base.config.sections import AgentOptions
from sidecar.base.records import Json
from sidecar.base.resources import pacing
from sidecar.relay.agent import AgentSettings
from tests.integration.support.agent_link import PARAMS, Linked
from tests.integration.support.raw_agent import Exchange
from tests.integration.support.raw_scripts import COMPLETED, WORKING, artifact

TOKEN = artifact("token")
WITH_CHECKPOINT: Json = {"artifactUpdate": TOKEN["artifactUpdate"] | {"metadata": {CHECKPOINT: 1}}}


@asynccontextmanager
async def waiting_stream(
    monkeypatch: pytest.MonkeyPatch, after_first_event: bytes = b""
) -> AsyncIterator[tuple[Exchange, asyncio.Future[list[Json] | None]]]:
    """Yields the agent's side of a stream that may wait for an hour, and the sidecar's next read."""
    monkeypatch.setattr(pacing, "READS_PER_S", 1 / 3600)
    monkeypatch.setattr(pacing, "INTERVAL_MAX_S", pacing.INTERVAL_S)
    monkeypatch.setattr("sidecar.relay.agent.client.ReadPacer", lambda **_: pacing.ReadPacer(1, 3600))
    over = asyncio.Event()

    async def script(exchange: Exchange) -> None:
        await exchange.head()
        await exchange.chunk(b"data: %b\n\n%b" % (exchange.frame(WORKING), after_first_event))
        await over.wait()

    async with Linked(script) as (link, agent), asyncio.timeout(30):
        run = await link.start(PARAMS, {})
        batches = run.batches()
        await anext(batches)
        reading = asyncio.ensure_future(anext(batches, None))
        await asyncio.sleep(0)
        yield agent.requests[0], reading
        over.set()
        await run.close()


@pytest.mark.parametrize("later", [[COMPLETED], [WITH_CHECKPOINT], [TOKEN] * 20], ids=["status", "mark", "batch"])
async def test_a_token_waits_for_a_reason_to_be_read(monkeypatch: pytest.MonkeyPatch, later: list[Json]) -> None:
    async with waiting_stream(monkeypatch) as (exchange, reading):
        await exchange.event(TOKEN)
        assert not (await asyncio.wait({reading}, timeout=5 * pacing.INTERVAL_S))[0]
        await exchange.chunk(b"".join(b"data: %b\n\n" % exchange.frame(each) for each in later))
        assert await reading == [TOKEN, *later]


async def test_a_broken_stream_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    async with waiting_stream(monkeypatch) as (exchange, reading):
        exchange.reset()
        assert await reading is None


async def test_the_rest_of_an_event_does_not_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    start = b'data: {"result":{"statusUpdate":{"status":{"state":"TASK_STATE_INPUT_REQUIRED"}'
    async with waiting_stream(monkeypatch, start) as (exchange, reading):
        await exchange.chunk(b"}}}\n\n")
        assert await reading


def test_no_wait_comes_near_the_progress_limit() -> None:
    config = Config(agent=AgentOptions(progress_limit_s=1))
    assert AgentSettings.from_config(config).read_wait_max_s == 0.25
