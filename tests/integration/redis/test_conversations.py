"""Two conversations of an agent that keeps much in Redis are killed at each step, and end as they would alone."""

import os
import signal

import pytest

from tests.integration.redis.conversations import CASES, STEPS, alone, killed, world_of
from tests.matrix import matrix

SAMPLES = [("python", "streams", "34"), ("python", "polled", "15"), ("python", "async graph", "32")]
SAMPLES += [("node", "polled", "15")]


@pytest.mark.parametrize(
    ("language", "way", "steps"), matrix([*SAMPLES, *((*each, STEPS[each[1]]) for each in CASES[1::2])], SAMPLES)
)
async def test_no_kill_costs_a_review_a_memory_or_a_second_write(local, monkeypatch, language, way, steps):
    async with world_of(language, way, local.stage.directory / "alone") as world:
        expected = await alone(world, steps)
    assert len(expected[1][0]) == 2 * len(steps)
    async with world_of(language, way, local.stage.directory) as world:
        for name, value in world.env.items():
            monkeypatch.setenv(name, value)
        await local.start(world.command[:2], "--unrecorded", "review", arguments=world.command[3:])
        assert await killed(world, steps, local.sidecar.url, lambda pid: os.kill(pid, signal.SIGKILL)) == expected
