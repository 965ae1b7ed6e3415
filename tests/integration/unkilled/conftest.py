"""An agent on the official SDK under ``run --``, and a shop."""

import asyncio
import json
import sys
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Launched
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message

HERE = Path(__file__).parent


class World:
    """Its shop counts the requests to each path, and holds those to ``/slow`` until ``release`` is set."""

    def __init__(self, stage):
        self.stage, self.paths, self.release = stage, [], asyncio.Event()
        self.shop = RawAgent(self._serve)
        stage.store_url = f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"

    async def _serve(self, exchange):
        self.paths.append(exchange.path)
        if exchange.path.startswith("/slow"):
            await self.release.wait()
        await exchange.answer(b'"done"')

    async def start(self, *options, before=()):
        command = [sys.executable, HERE / "agent.py", self.stage.directory]
        self.sidecar = Launched(self.stage.directory, "run", command, options, before)
        self.stage.processes.append(self.sidecar)
        await self.stage.ready(self.sidecar)

    def send(self, *steps):
        return self.stage.stream(self.sidecar, "SendStreamingMessage", message(json.dumps(steps)))

    def answer(self, asked, text="yes"):
        return self.stage.stream(self.sidecar, "SendStreamingMessage", message(text, taskId=asked.task_id))

    def touch(self, name):
        (self.stage.directory / name).touch()

    @property
    def pids(self):
        return [each["pid"] for each in self.sidecar.notes("serving")]

    async def handoff(self, seen):
        return await self.stage.handoff(seen.task_id)

    async def results(self, seen):
        await wait_for(lambda: seen.done or self.sidecar.logged("needs review"), 120)
        assert seen.completed, (seen, self.sidecar.logged("needs review"))
        return json.loads(seen.text)


@pytest.fixture
async def world(stage):
    world = World(stage)
    async with world.shop:
        yield world
        world.release.set()
