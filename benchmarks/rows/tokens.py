"""The sidecar's CPU time for a streamed token, relative to the agent's alone: 50 tasks of ``benchmarks.crowd``.

The floor is the CPU time of two relays, before the agent and before its model.
"""

from __future__ import annotations

import asyncio
import uuid

from benchmarks import crowd
from benchmarks.load import connect
from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.rig import Rig, order, own_cpu_s
from benchmarks.rows.work.tokens import write
from sidecar.testing.processes import free_port
from tests.container.shapes import get, until_ready

ROW = Row("the sidecar's CPU time for a streamed token", 0.4)
TASKS, TASK = 50, crowd.Task(tokens=50, chunk=1)
WARM_UP = crowd.Task(tokens=2, chunk=1)


async def start_model(rig: Rig) -> str:
    port = free_port()
    url = f"http://127.0.0.1:{port}/v1"
    await until_ready(rig.spawn("benchmarks.crowd", "--serve=model", f"--port={port}", probe=url))
    return url


async def stream(url: str, model: str, tasks: int, task: crowd.Task) -> None:
    names = [str(uuid.uuid4()) for _ in range(tasks)]
    clients = [crowd.Client(url, each, order(write, name=each, **task._asdict())) for each in names]
    await asyncio.gather(*(connect(url, each) for each in clients))
    await asyncio.gather(*(each.over for each in clients))
    result = crowd.Result()
    crowd.judge(result, task, clients, (await get(model)).json())
    assert (result.whole, result.paid_again) == (tasks, 0), result


def _load(rig: Rig) -> tuple[int, crowd.Task]:
    return (2, WARM_UP) if rig.is_smoke else (TASKS, TASK)


async def control(rig: Rig) -> dict[Row, Control]:
    model = await start_model(rig)
    back, relayed_model = await rig.relay(model)
    await rig.start({"OPENAI_BASE_URL": relayed_model})
    front, url = await rig.relay(rig.url)
    await stream(url, model, 1, WARM_UP)

    def relays_cpu_s() -> float:
        return own_cpu_s(back.pid) + own_cpu_s(front.pid)

    agent_s, relays_s = rig.agent_cpu_s(), relays_cpu_s()
    await stream(url, model, *_load(rig))
    return {ROW: Control(rig.agent_cpu_s() - agent_s, relays_cpu_s() - relays_s)}


async def measure(rig: Rig) -> dict[Row, Cost]:
    model = await start_model(rig)
    await rig.start({"OPENAI_BASE_URL": model})
    await stream(rig.url, model, 1, WARM_UP)
    agent_s, all_s = rig.agent_cpu_s(), rig.cpu_s()
    await stream(rig.url, model, *_load(rig))
    agent_s, all_s = rig.agent_cpu_s() - agent_s, rig.cpu_s() - all_s
    return {ROW: Cost(all_s - agent_s, all_s)}
