"""A coding task under ``--workspace``: 40 steps of a 2 s model call and a 1 s command, in 20,000 files.

By default it runs five steps and scales the later ones to 40; ``BENCH_STEPS=40`` runs them all. The second row
counts only the cost outside the steps, which is mostly the first snapshot. That row's floor is to read and hash
the files, and a step's floor adds four synced writes.
"""

from __future__ import annotations

import asyncio
import json
import os
import random
import time
from hashlib import sha256
from pathlib import Path
from statistics import mean

from benchmarks.rows import Control, Cost, Row
from benchmarks.rows.calls import synced_writes_s
from benchmarks.rows.rig import Rig
from benchmarks.rows.work.coding import code
from benchmarks.workspace import CHANGED, create_tree
from sidecar.testing.processes import free_port
from tests.integration.support.raw_agent import Exchange, RawAgent

TASK, START = Row("a coding task without a kill", 1.04), Row("of that, its start and end", 0.04)
FILES, STEPS, MODEL_S, COMMAND_S = 20_000, 40, 2, 1


async def _run(rig: Rig, *, is_recorded: bool) -> tuple[Cost, Cost, list[Path]]:
    """Returns the cost of a whole task, that of its start and end, and its files."""
    files, steps, pace = (
        (30, 3, 0) if rig.is_smoke else (FILES, max(3, int(os.environ.get("BENCH_STEPS", "5"))), 1)
    )
    paths, used_s = create_tree(rig.files, files), []
    edited = random.Random(2).sample(paths, steps * CHANGED)
    os.sync()

    async def serve(exchange: Exchange) -> None:
        due = time.monotonic() + pace * MODEL_S
        used_s.append(rig.cpu_s())
        names = " ".join(str(each.relative_to(rig.files)) for each in edited[exchange.number :: steps])
        arguments = json.dumps({"command": f"sleep {pace * COMMAND_S}; date +%N | tee -a {names}; echo $PPID"})
        call = {"id": f"call_{exchange.number}", "function": {"name": "shell", "arguments": arguments}}
        choice = {"message": {"role": "assistant", "tool_calls": [call]}, "finish_reason": "tool_calls"}
        await asyncio.sleep(due - time.monotonic())
        await exchange.answer(json.dumps({"choices": [choice]}).encode())

    async with RawAgent(serve, port=(port := free_port())):
        await rig.start(options=[f"--workspace={rig.files}"])
        cpu_s, began = rig.cpu_s(), time.perf_counter()
        times = await rig.run(
            code, url=f"http://127.0.0.1:{port}/v1", directory=str(rig.files), steps=steps, is_recorded=is_recorded
        )
        took_s, cpu_s = time.perf_counter() - began, rig.cpu_s() - cpu_s
    assert len(used_s) == steps
    step = Cost(mean(times[1:]), (used_s[-1] - used_s[1]) / (steps - 2))
    start = Cost(took_s - steps * step.value_s, cpu_s - steps * step.cpu_s)
    return Cost(start.value_s + STEPS * step.value_s, start.cpu_s + STEPS * step.cpu_s), start, paths


async def control(rig: Rig) -> dict[Row, Control]:
    task, _, paths = await _run(rig, is_recorded=False)
    began = time.perf_counter()
    for each in paths:
        sha256(each.read_bytes())
    read_s = time.perf_counter() - began
    floor_s = task.value_s + read_s + synced_writes_s(rig, 4 * STEPS)
    return {TASK: Control(task.value_s, floor_s), START: Control(task.value_s, read_s)}


async def measure(rig: Rig) -> dict[Row, Cost]:
    task, start, _ = await _run(rig, is_recorded=True)
    return {TASK: task, START: start}
