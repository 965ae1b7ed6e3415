"""Agents on the SDK's client are killed in the middle of their work, and successors complete all of it.

``DHP_TEST_SOAK=full`` runs 20 agents over each transport, instead of 4 over both.
"""

from __future__ import annotations

import asyncio
import os
import random
import sys
import time
from subprocess import PIPE

import pytest

from tests.integration.support.mcp_clients import STEPS, connect, count
from tests.integration.support.processes import ROOT, wait_for

FULL = {"stdio": ["stdio"] * 20, "http": ["http"] * 20}
FLEETS = FULL if os.environ.get("DHP_TEST_SOAK") == "full" else {"both": ["stdio", "http", "http", "http"]}


async def killed_at(step, target, handoff):
    """Runs an agent and kills it once it reports a step. Returns the steps that it reported."""
    agent = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "tests.integration.support.mcp_clients", target, handoff, stdin=PIPE, stdout=PIPE,
        cwd=ROOT,
    )  # fmt: skip
    try:
        reported = [int(await agent.stdout.readline()) for _ in range(step + 1)]
    finally:
        agent.kill()
        rest, _ = await agent.communicate(b"")
    return reported + [int(line) for line in rest.split()]


@pytest.mark.parametrize("fleet", FLEETS)
@pytest.mark.matrix
async def test_all_work_completes_although_three_agents_in_four_are_killed(served, fleet):
    dice, kind, waits = random.Random(28), f"soak {fleet}", []

    async def one(watcher, number, target, dies_at):
        handoff, steps = await watcher.new(kind, {"required": ["squares"]}, key=str(number)), []
        if dies_at is not None:
            steps = await killed_at(dies_at, target, handoff)
            died = time.monotonic()

            async def is_listed():
                listed = await watcher.list(status="orphaned", task_kind=kind)
                return handoff in [each["handoff_id"] for each in listed["handoffs"]]

            await wait_for(is_listed, 60, "the dead agent's work is listed as orphaned")
            waits.append(time.monotonic() - died)
        async with connect(target) as tools:
            mine, state = await count(tools, handoff, steps.append)
            assert await tools.complete(**mine, result=state) == {"ok": True}
        status = await watcher.status(handoff_id=handoff)
        assert (status["status"], status["result"]) == ("completed", {"squares": [n * n for n in range(STEPS)]})
        assert (status["attempt"], status["checkpoints"]) == (1 if dies_at is None else 2, STEPS)
        assert len(steps) == len(set(steps)), "an acknowledged step was done again"

    async with connect(served.url) as watcher, asyncio.TaskGroup() as group:
        for number, transport in enumerate(FLEETS[fleet]):
            dies_at = None if number % 4 == 3 else dice.randrange(STEPS - 2)
            group.create_task(one(watcher, number, served.url if transport == "http" else served.root, dies_at))

    agents = len(FLEETS[fleet])
    assert len(waits) == agents * 3 // 4
    print(f"{fleet}: {agents} of {agents} complete, {len(waits)} killed, orphaned within {max(waits):.1f} s")  # noqa: T201
