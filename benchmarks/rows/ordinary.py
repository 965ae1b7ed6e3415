"""An application's ordinary work, without a kill, in Python: its time, relative to the agent alone.

A time is a client's, from its request to the end of the response, and is the best of ``TRIES``. The time of an
empty task on the same side is subtracted. With ``--scale``, each work but the files runs once, at a multiple of
its size.
"""

from __future__ import annotations

import base64
import json
import shutil
import sqlite3
import time
from collections.abc import Mapping
from contextlib import closing
from functools import partial
from typing import NamedTuple

import httpx

from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.rig import ROOT, TASK_S, Rig
from sidecar.testing.stage import V1, message
from tests.frameworks.environments import node_modules, python_of
from tests.integration.redis.conftest import Server, Shop
from tests.integration.support.origin import origin

_SCRIPT = ROOT.joinpath("benchmarks", "rows", "work", "ordinary.mjs")
TRIES, FILE_BYTES, SMOKE_COUNT = 3, 50_000_000, 250
LEAST_S = 0.001
"""A smaller difference from an empty task is noise."""


class Work(NamedTuple):
    """``function`` is one of ``work.ordinary``, or "" for the requests to another route."""

    name: str
    target: float
    function: str
    size: int
    options: Mapping[str, bool] = {}


WORKS = (
    Work("Redis writes", 3, "redis_writes", 200),
    Work("SQLite writes, each with a read", 1.5, "sqlite_writes", 200),
    Work("streamed tokens with now()", 3, "stream", 500, {"stamps": True}),
    Work("streamed tokens", 2.5, "stream", 500),
    Work("streamed tokens with a Redis write for each ten", 3, "stream", 500, {"saves": True}),
    Work("requests with SQL and HTTP to another route", 1.3, "", 200),
    Work("UUIDs", 4, "uuids", 10_000),
    Work("clock readings", 4, "clock_readings", 10_000),
    Work("asyncio tasks or promises", 1.5, "tasks", 10_000),
)
FILES = (
    Work("bytes of a file in", 2, "file_in", FILE_BYTES),
    Work("bytes of a file out", 2, "file_out", FILE_BYTES),
)
EMPTY = Work("empty task", 0, "empty", 0)


def _command(rig: Rig, language: str) -> list[str]:
    if language == "Python":
        return [str(python_of("redis")), "-m", "benchmarks.rows.work.ordinary"]
    (rig.files / "node_modules").symlink_to(node_modules(ROOT / "tests/generator/node_packages").resolve())
    return [str(shutil.which("node")), str(shutil.copy(_SCRIPT, rig.files))]


async def start(rig: Rig, language: str) -> float:
    """Starts the agent and its servers. Returns the seconds until the agent is ready."""
    rig.callback((redis := Server("redis", rig.files)).stop)
    with closing(sqlite3.connect(database := rig.files / "notes.db")) as connection:
        connection.execute("CREATE TABLE notes (id integer PRIMARY KEY, text text)")
    shop = rig.enter_context(origin(Shop))
    env = {"REDIS_URL": redis.url, "DATABASE": str(database), "SHOP_URL": f"http://127.0.0.1:{shop.server_port}/"}
    rig.command, began = _command(rig, language), time.perf_counter()
    await rig.start(env)
    return time.perf_counter() - began


async def _task_s(rig: Rig, web: httpx.AsyncClient, work: Work) -> float:
    order = {"work": f"__main__:{work.function}", "arguments": {"count": work.size, **work.options}}
    params = message(json.dumps(order))
    if work.function == "file_in":
        params["message"]["parts"].append(
            {"raw": base64.b64encode(bytes(range(250)) * (work.size // 250)).decode()}
        )
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "SendStreamingMessage", "params": params})
    began = time.perf_counter()
    response = await web.post(rig.url, content=body, headers=V1 | {"content-type": "application/json"})
    took_s = time.perf_counter() - began
    last = response.content.rpartition(b"data:")[2]
    status = json.loads(last).get("result", {}).get("statusUpdate", {}).get("status", {})
    assert status.get("state") == "TASK_STATE_COMPLETED", (work, last[:1000])
    assert json.loads(status["message"]["parts"][0]["text"]) == work.size
    return took_s


async def _requests_s(rig: Rig, web: httpx.AsyncClient, count: int) -> float:
    began = time.perf_counter()
    for _ in range(count):
        assert (await web.get(f"http://127.0.0.1:{rig.agent_port}/report")).json()[1] == "paid"
    return time.perf_counter() - began


async def cost_of(rig: Rig, work: Work, tries: int = TRIES) -> Cost:
    """Returns the best time of some work, and its mean CPU time."""
    cpu_s = rig.cpu_s()
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=TASK_S) as web:
        times = [
            await (_task_s(rig, web, work) if work.function else _requests_s(rig, web, work.size))
            for _ in range(tries)
        ]
    return Cost(min(times), (rig.cpu_s() - cpu_s) / tries)


async def measure_in(rig: Rig, language: str) -> dict[Row, Cost]:
    costs = {Row(f"{language}: the start", 2): Cost(await start(rig, language), rig.cpu_s())}
    empty_s = (await cost_of(rig, EMPTY, 10)).value_s
    works = (*WORKS, *FILES) if rig.scale == 1 else [work._replace(size=rig.scale * work.size) for work in WORKS]
    for work in works:
        sized = work._replace(size=min(work.size, SMOKE_COUNT)) if rig.is_smoke else work
        value_s, cpu_s = await cost_of(rig, sized, TRIES if sized in WORKS else 1)
        value_s = max(LEAST_S, value_s - empty_s * bool(work.function))
        costs[Row(f"{language}: {work.size:,} {work.name}", work.target)] = Cost(value_s, cpu_s)
    return costs


async def control_in(rig: Rig, language: str) -> dict[Row, Control]:
    return {row: Control(cost.value_s, cost.value_s) for row, cost in (await measure_in(rig, language)).items()}


measure, control = partial(measure_in, language="Python"), partial(control_in, language="Python")
