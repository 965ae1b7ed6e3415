"""Long, silent and verbose runs do not time out or lose events."""

from __future__ import annotations

import asyncio

import pytest

from tests.integration.support.proxies import Proxy
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.recording import from_raw
from tests.integration.support.scripted import (
    CANCELED,
    COMPLETED,
    FAILED,
    WORKING,
    Play,
    answer,
    chunk,
    status,
    stream,
    task,
)
from tests.integration.support.stage import V1, Stage, message, wait_for

SILENCE_S = 6.0


@pytest.mark.slow
async def test_silence_is_neither_death_nor_a_reason_to_hang_up(stage: Stage) -> None:
    """Three minutes, five minutes and ten minutes are 6 s here (factors 1/30, 1/50, 1/100).

    That is more than the stock client's 5 s, than two idle limits of the proxy on the way, and than six leases.
    """
    play = Play(SendStreamingMessage=stream(task(WORKING), status(COMPLETED, "done"), pause_s=SILENCE_S))
    async with RawAgent(play) as agent:
        owner, standby = (stage.sidecar(agent.url, lease__ttl_ms=1000, group="g") for _ in range(2))
        await stage.ready()
        async with Proxy(owner.url, idle_s=SILENCE_S / 2) as proxy:
            stock = stage.send(owner, "x")
            proxied = from_raw(f"{proxy.url}/rpc", "SendStreamingMessage", message("x"), V1)
            blocked = asyncio.ensure_future(stage.rpc(owner, "SendMessage", message("x")))
            body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message("x")}
            kept_alive = V1 | {"Prefer": "dhp-keep-alive=1"}
            through = asyncio.ensure_future(stage.web.post(f"{proxy.url}/rpc", json=body, headers=kept_alive))
            for seen in (stock, proxied):
                await seen.ended()
                assert seen.completed
                assert seen.silence() > SILENCE_S - 1
            for done in ((await blocked)["task"], (await through).json()["result"]["task"]):
                assert done["status"]["state"] == COMPLETED
            assert proxy.cut == 0
        for task_id in await stage.task_ids():
            entries = await stage.journal(task_id)
            assert {entry.fence for entry in entries} == {entries[0].fence}
            kinds = [str(entry.kind) for entry in entries]
            assert kinds.count("claimed") == 1
            assert "orphaned" not in kinds
        assert await stage.metric(standby, "takeovers") == 0
        assert len(play.commands) == 4
    await stage.verify()


async def test_a_task_that_never_ends_is_stopped_before_it_fills_the_disk(stage: Stage) -> None:
    async def endless(exchange: Exchange) -> None:
        await exchange.head()
        await exchange.event(task(WORKING))
        await exchange.event(chunk("x", append=False))
        while True:
            await exchange.event(chunk("x" * 1000))
            await asyncio.sleep(0.001)

    play = Play(SendStreamingMessage=endless, CancelTask=answer(task(CANCELED)["task"]))
    async with RawAgent(play) as agent:
        a = stage.sidecar(agent.url, journal__task_bytes_max=100_000)
        await stage.ready()
        seen = stage.stream(a, "SendStreamingMessage", message("go"))
        await wait_for(lambda: play.asked.count("CancelTask"))
        await seen.ended()
        assert seen.state == FAILED
        assert 50_000 < len(seen.text) < 1_000_000
        said = (await stage.task(a, seen.task_id))["status"]["message"]["parts"][0]["text"]
        assert "journal.task_bytes_max" in said
    await stage.verify()
