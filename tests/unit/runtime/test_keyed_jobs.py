"""At most one job per task and a few at once; failing jobs yield to others and are logged periodically."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

import pytest

from sidecar.base.errors import StoreUnavailable
from sidecar.runtime.recovery import scanner as module
from sidecar.runtime.recovery.scanner import AT_ONCE, PAUSE_S, KeyedJobRunner


class World:
    """A clock, and what the errands tell."""

    def __init__(self) -> None:
        self.now = 0.0
        self.told: list[str] = []
        self.begun: list[str] = []
        env = SimpleNamespace(clock=SimpleNamespace(monotonic=lambda: self.now), observer=self)
        self.job_runner = KeyedJobRunner(
            env, lambda _: 0, lambda: self.told.append("again"), lambda: self.told.append("room")
        )

    def count(self, name: str) -> None:
        self.told.append(name)

    async def fail(self, task: str) -> None:
        self.begun.append(task)
        raise StoreUnavailable("none of its voters is reachable")

    async def wait(self, task: str, event: asyncio.Event) -> None:
        self.begun.append(task)
        await event.wait()


async def turns() -> None:
    for _ in range(5):
        await asyncio.sleep(0)


async def test_a_failed_job_frees_its_slot_and_retries_after_a_pause() -> None:
    world = World()
    tasks = [f"t{number}" for number in range(AT_ONCE + 1)]
    for _ in range(3):
        for task in tasks:
            world.job_runner.run(task, world.fail(task))
        await turns()
    assert world.begun == tasks, "each once, the last one at the second look"
    assert "room" not in world.told
    world.now = PAUSE_S
    world.job_runner.run("t0", world.fail("t0"))
    await turns()
    assert world.begun == [*tasks, "t0"]


async def test_a_skipped_job_runs_as_soon_as_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "AT_ONCE", 2)
    world, done = World(), asyncio.Event()
    for task in ("a", "a", "b", "c"):
        world.job_runner.run(task, world.wait(task, done))
    await turns()
    assert world.begun == ["a", "b"]
    done.set()
    await turns()
    assert world.told == ["room"]
