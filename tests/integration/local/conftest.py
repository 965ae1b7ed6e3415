"""A sidecar that has started an agent whose tasks are programs."""

import os
import signal
import sqlite3
import sys
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from textwrap import dedent

import pytest

from sidecar.testing.processes import wait_for
from sidecar.testing.stage import message
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.commands import command

AGENT = [sys.executable, Path(__file__).with_name("agent.py")]
SLOW_S = 90


class Local:
    def __init__(self, stage):
        self.stage, self.freezes_sidecar = stage, False

    async def start(self, agent=AGENT, *options, arguments=()):
        stage = self.stage
        options = ["--store", stage.store_url, *options]
        self.sidecar = Launched(stage.directory, "launched", [*agent, stage.directory, *arguments], options)
        stage.processes.append(self.sidecar)
        stage.ready_s = SLOW_S
        await stage.ready()

    def send(self, *code):
        text = "\n".join(map(dedent, code))
        if self.freezes_sidecar:  # a stock client hangs up after five seconds of silence
            return self.stage.stream(self.sidecar, "SendStreamingMessage", message(text))
        return self.stage.send(self.sidecar, text)

    def noted(self, what):
        return [each.get("value") for each in self.sidecar.notes(what)]

    async def holding(self, *tasks):
        """Waits until all these tasks wait in ``hold``."""

        def is_reached():
            assert not [each.text for each in tasks if each.text]
            return len(self.noted("hold")) >= len(tasks) and all(each.frames for each in tasks)

        await wait_for(is_reached, SLOW_S, "the tasks hold")

    async def kill_agent(self, *tasks):
        await self.holding(*tasks)
        os.kill(self.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)

    @contextmanager
    def stalled_store(self):
        """Keeps the sidecar from committing anything."""
        if not self.stage.store_url.startswith("sqlite"):
            pytest.skip("this test locks a SQLite store")
        with closing(sqlite3.connect(self.stage.store, SLOW_S, isolation_level=None)) as store:
            store.execute("BEGIN IMMEDIATE")
            yield

    async def kill_sidecar(self):
        """Kills the sidecar together with its agent, as the loss of their host does."""
        agent = self.sidecar.notes("start")[-1]["pid"]
        self.sidecar.signal(signal.SIGKILL)
        await self.sidecar.exited()
        await wait_for(lambda: not running([agent]), SLOW_S)

    async def result(self, seen):
        """Waits for a task's result while its journal grows. A long replay's time depends on the disk."""
        length = 0
        while True:
            with suppress(TimeoutError):
                await seen.ended(SLOW_S)
                break
            before, length = length, len(await self.stage.journal(seen.task_id))
            assert length > before, f"the task is stuck; review: {(await self.stage.handoff(seen.task_id)).review}"
        assert seen.completed, seen
        return seen.text

    async def review(self, seen):
        """Waits for a task's review, and returns its only effect."""

        async def review():
            return (await self.stage.handoff(seen.task_id)).review

        [effect] = (await wait_for(review, SLOW_S, "the task is in review"))["effects"]
        return effect

    async def allow_repeat(self, seen):
        """Waits for the review of a task's unrecorded uses, and resolves it."""

        async def review():
            return (await self.stage.handoff(seen.task_id)).review

        assert (await wait_for(review, SLOW_S, "the task is in review"))["reason"] == "unrecorded"
        number = (await self.stage.handoff(seen.task_id)).reviews
        port = self.sidecar.control_port
        await self.command("review", "resolve", seen.task_id, f"--review={number}", f"--control-port={port}")

    async def command(self, *arguments):
        done = await command(*arguments, "--store", self.stage.store_url)
        assert done.status == 0, done
        return done.out

    async def resolve(self, seen, *options):
        options += ("--review", str((await self.stage.handoff(seen.task_id)).reviews))
        await self.command(
            "review", "resolve", seen.task_id, *options, "--control-port", str(self.sidecar.control_port)
        )


@pytest.fixture
def local(stage, agent_loop):
    return Local(stage)
