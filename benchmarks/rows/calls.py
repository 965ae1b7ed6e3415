"""A conversation whose prompt grows by 2 KiB a call, recorded and then replayed, relative to direct calls.

The model answers at once and the client is plain httpx, so nothing hides the sidecar's share. ``BENCH_SHAPE``
selects another of ``work.calls.SHAPES``. The floor of recording is a relay and two synced writes a call. That of a
replay is a server that answers without parsing, and one synced write.
"""

from __future__ import annotations

import asyncio
import json
import os
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import count

from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.rig import Rig, own_cpu_s
from benchmarks.rows.work.calls import answer, converse
from sidecar.testing.processes import free_port
from tests.integration.support.raw_agent import Exchange, RawAgent

RECORDED, REPLAYED = Row("400 growing calls, recorded", 2), Row("400 growing calls, replayed", 1.5)
CALLS = 400


def _sidecar_cpu_s(rig: Rig) -> float:
    """Leaves the keeper out, because in a container it dies with the agent."""
    return own_cpu_s(rig.processes()[0].pid)


@asynccontextmanager
async def model(rig: Rig, *, parses: bool = True) -> AsyncIterator[tuple[str, list[Cost]]]:
    """Yields its URL, and the agent's reports, with the sidecar's CPU time since the report before."""
    reports, turns, used_s = list[Cost](), count(), [_sidecar_cpu_s(rig)]

    async def serve(exchange: Exchange) -> None:
        server.requests.clear()
        if not exchange.body:
            took_s, agent_s = map(float, exchange.path.partition("?")[2].split(","))
            used_s.append(_sidecar_cpu_s(rig))
            reports.append(Cost(took_s, agent_s + used_s[-1] - used_s[-2]))
        elif parses:
            json.loads(exchange.body)
        text = answer(next(turns))
        shapes = {
            "completions": {"choices": [{"message": {"role": "assistant", "content": text}}]},
            "responses": {"status": "completed", "output": [{"type": "message", "content": text}]},
            "messages": {
                "type": "message",
                "content": [{"type": "text", "text": text}],
                "stop_reason": "end_turn",
            },
            "m:generateContent": {
                "candidates": [{"content": {"parts": [{"text": text}]}, "finishReason": "STOP"}]
            },
        }
        await exchange.answer(json.dumps(shapes.get(exchange.path.rpartition("/")[2], {})).encode())

    async with RawAgent(serve, port=(port := free_port())) as server:
        yield f"http://127.0.0.1:{port}/v1", reports


def synced_writes_s(rig: Rig, writes: int) -> float:
    with (rig.files / "synced").open("wb", buffering=0) as file:
        file.write(bytes(4096 * writes))
        os.fsync(file.fileno())
        began = time.perf_counter()
        for at in range(writes):
            os.pwrite(file.fileno(), b"x" * 4096, 4096 * at)
            os.fdatasync(file.fileno())
        return time.perf_counter() - began


def _calls(rig: Rig) -> int:
    return 4 if rig.is_smoke else CALLS


async def _converse(rig: Rig, url: str, calls: int, *, dies: bool = False) -> float:
    return await rig.run(converse, url=url, shape=os.environ.get("BENCH_SHAPE", "chat"), calls=calls, dies=dies)


async def control(rig: Rig) -> dict[Row, Control]:
    await rig.start()
    async with model(rig) as (url, _), model(rig, parses=False) as (unread, _):
        await _converse(rig, url, 2)
        ways = url, (await rig.relay(url))[1], unread
        direct_s, relayed_s, unread_s = [await _converse(rig, each, _calls(rig)) for each in ways]
    sync_s = await asyncio.to_thread(synced_writes_s, rig, _calls(rig))
    return {RECORDED: Control(direct_s, relayed_s + 2 * sync_s), REPLAYED: Control(direct_s, unread_s + sync_s)}


async def measure(rig: Rig) -> dict[Row, Cost]:
    await rig.start()
    async with model(rig) as (url, _):
        await _converse(rig, url, 2)
    async with model(rig) as (url, reports):
        await _converse(rig, url, _calls(rig), dies=True)
    return dict(zip((RECORDED, REPLAYED), reports, strict=True))
