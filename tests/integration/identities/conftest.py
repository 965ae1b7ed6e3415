"""A shop with carts and rotating refresh tokens, and an agent that uses it below a sidecar."""

import asyncio
import json
import shutil
import sqlite3
import sys
from contextlib import closing
from pathlib import Path
from urllib.parse import parse_qsl

import pytest

from bridge.lifecycle.states import FINAL, State
from sidecar.testing.processes import free_port, wait_for
from tests.frameworks.environments import node_modules
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.commands import command
from tests.integration.support.raw_agent import RawAgent

HERE, SLOW_S = Path(__file__).parent, 60


class Shop:
    """``presented`` has the number of each refresh token that it was sent. A spent one revokes the grant."""

    def __init__(self, stage):
        self.stage, self.directory, self.url = stage, stage.directory, ""
        self.presented, self.payments, self.may_answer = [], 0, asyncio.Event()
        self.may_answer.set()
        self.query("CREATE TABLE items (cart)")

    def query(self, text, *values):
        with closing(sqlite3.connect(self.directory / "shop.db")) as database, database:
            return database.execute(text, values).fetchall()

    def carts(self):
        return [size for (size,) in self.query("SELECT count(*) FROM items GROUP BY cart")]

    async def serve(self, exchange):
        text, (_, name, *rest) = exchange.body.decode(), exchange.path.split("/")
        body = json.loads(text) if text.startswith("{") else dict(parse_qsl(text))
        cart, status, answer = "".join(rest) or body.get("cart") or exchange.headers.get("x-cart"), 200, {}
        if name == "add":
            self.query("INSERT INTO items VALUES (?)", cart)
        elif name == "count":
            answer = len(self.query("SELECT * FROM items WHERE cart = ?", cart))
        elif name == "pay":
            self.payments += 1
        else:
            self.presented.append(int(body["refresh_token"].removeprefix("refresh/secret+")))
            count = len(self.presented)
            answer = {"access_token": f"access-secret-{count}", "refresh_token": f"refresh/secret+{count}"}
            answer["expires_in"] = 3600
            if self.presented != [*range(count)]:
                status, answer = 400, {"error": "invalid_grant"}
            await self.may_answer.wait()
        await exchange.head(status, "application/json")
        await exchange.chunk(json.dumps(answer).encode())
        await exchange.end()

    async def start(self, language, *arguments):
        stage, program = self.stage, [sys.executable, HERE / "agent.py"]
        if language == "node":
            if not (modules := self.directory / "node_modules").exists():
                modules.symlink_to(node_modules())
            program = ["node", shutil.copy(HERE / "agent.mjs", self.directory)]
        self.words = [*map(str, (*program, self.directory, self.url, free_port(), *arguments))]
        options = ["--store", stage.store_url, "--unrecorded", "review"]
        self.sidecar = Launched(self.directory, "launched", self.words, options)
        stage.processes.append(self.sidecar)
        stage.ready_s = SLOW_S
        await stage.ready()

    def send(self, steps):
        return self.stage.send(self.sidecar, steps)

    async def waiting(self, steps):
        seen = self.send(steps)
        await wait_for(lambda: seen.texts, SLOW_S)
        return seen

    async def kill_agent(self):
        [agent] = [each for each in running(self.sidecar.family()) if each.cmdline()[1:] == self.words[1:]]
        agent.kill()
        await wait_for(lambda: not running([agent]))
        (self.directory / "go").touch()

    async def kill_all(self):
        family = self.sidecar.family()
        self.sidecar.kill()
        await wait_for(lambda: not running(family))
        self.stage.processes.remove(self.sidecar)
        (self.directory / "go").touch()

    async def rests(self, seen):
        """Returns a task once it has ended or is in review."""

        async def resting():
            handoff = await self.stage.handoff(seen.task_id)
            return handoff if handoff.state in (*FINAL, State.REVIEW) else None

        await wait_for(lambda: seen.frames, SLOW_S)
        return await wait_for(resting, SLOW_S)

    async def completes(self, seen):
        handoff = await self.rests(seen)
        assert handoff.state is State.COMPLETED, handoff.review

    async def order(self, *words):
        done = await command(*words, "--store", self.stage.store_url, "--control-port", self.sidecar.control_port)
        assert done.status == 0, done


@pytest.fixture
async def shop(stage):
    shop = Shop(stage)
    async with RawAgent(shop.serve) as server:
        shop.url = server.url
        yield shop
        shop.may_answer.set()
