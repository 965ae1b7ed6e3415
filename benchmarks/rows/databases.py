"""SQL inside a task, on SQLite and Postgres, and the agent's CPU time for a small task.

The reads end with one insert, and in Postgres are part of its transaction. An insert needs two synced writes of
the journal, for its intent and its outcome. The floor of both is ``work.databases.LoggedShop``.

The small task's model answers at once. Its floor is the agent without the hook, between two relays and with a
``LoggedShop``. It is also asked for each finished task, as the sidecar does to find results that a stream lacked.
"""

from __future__ import annotations

import asyncio
import os
import re
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing
from statistics import median
from typing import NamedTuple

import httpx
from aiohttp import web

from benchmarks import machine
from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.rig import TASK_S, Rig, order
from benchmarks.rows.work.databases import Shop, take_order, transact
from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import free_port
from sidecar.testing.stage import V1, message

TASK = Row("the agent's CPU time for two calls and a transaction", 1.5)
TASKS, WARM_UP, REPEATS, READS, INSERTS = 100, 10, 5, 1000, 50
SYNCS = 2
ANSWER = {
    "object": "chat.completion",
    "model": "m",
    "choices": [{"index": 0, "message": {"role": "assistant", "content": "Two teas."}, "finish_reason": "stop"}],
    "usage": {"prompt_tokens": 400, "completion_tokens": 3},
}


class Load(NamedTuple):
    address: str
    reads: int
    inserts: int


def _created(address: object) -> str:
    with closing(Shop(str(address))) as shop:
        shop.create()
    return str(address)


def _loads(rig: Rig) -> Iterator[tuple[Row, Load]]:
    databases = [("SQLite", 3.0, _created(rig.files / "shop.db"))]
    if not rig.is_smoke:
        databases.append(("Postgres", 1.5, _created(rig.enter_context(PostgresServer()).create_database())))
    for name, target, address in databases:
        yield Row(f"1,000 reads by key, {name}", target), Load(address, READS, 1)
        yield Row(f"an insert with its commit, {name}", 1.5), Load(address, 0, 2 if rig.is_smoke else INSERTS)


@asynccontextmanager
async def _started(rig: Rig) -> AsyncIterator[str]:
    """Starts the agent, and serves its model. Yields the URL of that."""

    async def answer(request: web.BaseRequest) -> web.Response:
        await request.read()
        return web.json_response(ANSWER)

    runner, port = web.ServerRunner(web.Server(answer)), free_port()
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", port).start()
        await rig.start({"OPENAI_BASE_URL": (url := f"http://127.0.0.1:{port}/v1")})
        yield url
    finally:
        await runner.cleanup()


async def _start_log(rig: Rig) -> int:
    """Starts the server of a ``LoggedShop``, and returns its port."""
    file, port = rig.enter_context((rig.files / "log").open("wb")).fileno(), free_port()

    async def sync(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer):
            async for line in reader:
                os.pwrite(file, line, 0)
                os.fdatasync(file)
                writer.write(b"\n")

    rig.callback((await asyncio.start_server(sync, "127.0.0.1", port, limit=1 << 20)).close)
    return port


async def _transact(rig: Rig, load: Load, log_port: int = 0) -> Cost:
    before_s, repeats = rig.cpu_s(), range(1 if rig.is_smoke else REPEATS)
    times = [await rig.run(transact, **load._asdict(), log_port=log_port) for _ in repeats]
    return Cost(median(times), rig.cpu_s() - before_s)


async def _take_orders(rig: Rig, url: str, model: str, address: str, log_port: int = 0) -> Cost:
    async def call(method: str, params: object) -> str:
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        text = (await client.post(url, json=request, headers=V1)).text
        assert "TASK_STATE_COMPLETED" in text, text
        return text

    async with httpx.AsyncClient(trust_env=False, timeout=TASK_S) as client:
        for count in (1,) if rig.is_smoke else (WARM_UP, TASKS):
            agent_s, all_s = rig.agent_cpu_s(), rig.cpu_s()
            for account in range(count):
                text = order(take_order, address=address, model=model, account=account, log_port=log_port)
                events = await call("SendStreamingMessage", message(text))
                if log_port:
                    await call("GetTask", {"id": re.findall(r'"taskId": ?"([^"]+)', events)[0]})
    return Cost((rig.agent_cpu_s() - agent_s) / count, rig.cpu_s() - all_s)


async def control(rig: Rig) -> dict[Row, Control]:
    address, log_port = _created(rig.files / "orders.db"), await _start_log(rig)
    async with _started(rig) as model:
        (_, front), (_, back) = await rig.relay(rig.url), await rig.relay(model)
        alone = await _take_orders(rig, rig.url, model, address)
        floor = await _take_orders(rig, front, back, address, log_port)
    found, syncs_s = {TASK: Control(alone.value_s, floor.value_s)}, SYNCS * machine.fsync_ms() / 1000
    for row, load in _loads(rig):
        alone, floor = await _transact(rig, load), await _transact(rig, load, log_port)
        found[row] = Control(alone.value_s + (0 if load.reads else syncs_s), floor.value_s)
    return found


async def _assert_recorded(rig: Rig, steps: int) -> None:
    async with httpx.AsyncClient(trust_env=False) as client:
        page = (await client.get(rig.parts[0].probe.replace("/readyz", "/metrics"))).text
    assert sum(map(float, re.findall(r"(?m)^dhp_sidecar_calls_sent_total\S* (\S+)", page))) == steps


async def measure(rig: Rig) -> dict[Row, Cost]:
    async with _started(rig) as model:
        found = {TASK: await _take_orders(rig, rig.url, model, _created(rig.files / "orders.db"))}
    steps = 3 * (1 if rig.is_smoke else WARM_UP + TASKS)
    for row, load in _loads(rig):
        found[row] = await _transact(rig, load)
        steps += (1 if rig.is_smoke else REPEATS) * (1 + load.inserts)
    await _assert_recorded(rig, steps)
    return found
