"""Further things that agents and clients do, without a kill: their time, relative to the agent alone.

The agent times its own work, and the client its requests. Each is the best of ``TRIES``.
The lists follow the messages, and so have their tasks.
"""

from __future__ import annotations

import time
from collections.abc import Awaitable, Callable
from functools import partial

import httpx

from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.rig import TASK_S, Rig, order
from benchmarks.rows.work import features
from sidecar.testing.stage import V1, message
from tests.integration.redis.conftest import Shop
from tests.integration.support.origin import origin

TRIES, TARGET, PAGE = 3, 2, 50


async def _requests_s(rig: Rig, method: str, params: Callable[[], object], count: int) -> float:
    async with httpx.AsyncClient(trust_env=False, verify=False, timeout=TASK_S) as web:
        began = time.perf_counter()
        for _ in range(count):
            request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params()}
            text = (await web.post(rig.url, json=request, headers=V1)).text
            assert "TASK_STATE_COMPLETED" in text, text
        return time.perf_counter() - began


def works(rig: Rig, shop: str) -> list[tuple[int, str, Callable[..., Awaitable[float]]]]:
    """Returns the count, the name and the timing function of each row."""
    requests, directory = partial(_requests_s, rig), str(rig.files)
    return [
        (100, "MCP tool calls over stdio", partial(rig.run, features.mcp_calls)),
        (20, "shell commands", partial(rig.run, features.commands)),
        (200, "HTTP reads", partial(rig.run, features.http_reads, url=shop)),
        (500, "new files, each read back", partial(rig.run, features.files, directory=directory)),
        (10_000, "log lines", partial(rig.run, features.log_lines, directory=directory)),
        (300, "SendMessage calls", partial(requests, "SendMessage", lambda: message(order(features.empty)))),
        (20, f"ListTasks pages of {PAGE}", partial(requests, "ListTasks", lambda: {"pageSize": PAGE})),
    ]


async def measure(rig: Rig) -> dict[Row, Cost]:
    shop, costs = f"http://127.0.0.1:{rig.enter_context(origin(Shop)).server_port}/", {}
    await rig.start()
    for count, name, timed in works(rig, shop):
        cpu_s = rig.cpu_s()
        times = [await timed(count=2 if rig.is_smoke else count) for _ in range(1 if rig.is_smoke else TRIES)]
        costs[Row(f"{count:,} {name}", TARGET)] = Cost(min(times), (rig.cpu_s() - cpu_s) / len(times))
    return costs


async def control(rig: Rig) -> dict[Row, Control]:
    return {row: Control(cost.value_s, cost.value_s) for row, cost in (await measure(rig)).items()}
