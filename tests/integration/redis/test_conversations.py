"""Two conversations of an agent that keeps much in Redis are killed at each step, and end as they would alone."""

import os
import signal
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import message
from tests.frameworks.environments import python_of
from tests.integration.local.conftest import SLOW_S
from tests.matrix import matrix

NAMES = ("ann", "bob")


@pytest.mark.parametrize(
    ("way", "steps"),
    matrix(
        [("streams", "34"), ("polled", "15"), ("streams", "12345"), ("polled", "12345")],
        ci=[("streams", "34"), ("polled", "15")],
    ),
)
async def test_no_kill_costs_a_review_a_memory_or_a_second_write(local, server, shop, monkeypatch, way, steps):
    monkeypatch.setenv("OPENAI_AGENTS_DISABLE_TRACING", "1")
    server("SET", "flag", "on")
    agent = [python_of("redis"), Path(__file__).with_name("agent.py")]
    await local.start(agent, "--unrecorded", "review", arguments=[server.url, shop.url, way])
    for turn, step in enumerate(steps, 1):
        tasks = [
            local.stage.stream(local.sidecar, "SendStreamingMessage", message(f"{each} {step}", contextId=each))
            for each in NAMES
        ]
        await wait_for(lambda: len(local.noted("hold")) == 2 * turn, SLOW_S)  # noqa: B023
        os.kill(local.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)
        for each in tasks:
            await local.result(each)
            assert each.said == [f"on {[turn] * 2}"]
    assert sorted(path for _, path, *_ in shop.seen) == [f"/pay/{each}{step}" for each in NAMES for step in steps]
    assert server("KEYS", "busy:*") == ""
