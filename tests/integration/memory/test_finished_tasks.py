"""A finished task leaves nothing in memory, except in caches of a fixed size."""

import os
import signal
import sys
from pathlib import Path

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Launched
from tests.integration.local.conftest import AGENT
from tests.integration.local.test_long_prompts import model
from tests.integration.support.raw_agent import RawAgent

TASKS = 300
BLOCKS_PER_TASK = 5
"""The ids of a process's last 2,000 tasks take one block each. A task at work has thousands."""


async def test_memory_levels_off(stage):
    async def count():
        lines = len(counts.read_text().splitlines())
        os.kill(sidecar.pid, signal.SIGUSR2)
        await wait_for(lambda: counts.read_text().count("\n") > lines)
        return [*map(int, counts.read_text().splitlines()[-1].split())]

    async def blocks_after_tasks():
        for _ in range(TASKS):
            await (seen := stage.send(sidecar, code)).ended()
            assert "Noted" in seen.text

        async def blocks():
            found, runs = await count()
            return found if runs <= 1 else 0  # an owner lingers briefly

        return await wait_for(blocks, what="the runs of finished tasks are freed")

    (counts := stage.directory / "counts").touch()
    before = [sys.executable, Path(__file__).with_name("counting_sidecar.py"), counts]
    sidecar = Launched(stage.directory, "counting", [*AGENT, stage.directory], before=before)
    stage.processes.append(sidecar)
    await stage.ready()
    async with RawAgent(model) as server:
        code = f"result = post('{server.url}/v1/chat/completions', {{'model': 'm', 'messages': []}})"
        first, second = await blocks_after_tasks(), await blocks_after_tasks()
    assert second - first < BLOCKS_PER_TASK * TASKS
