"""Holds two conversations with ``agent.py`` or ``agent.mjs``, alone or with a kill in each turn."""

import json
import os
import shutil
from contextlib import ExitStack, asynccontextmanager
from pathlib import Path

import httpx

from sidecar.testing.processes import free_port, wait_for
from sidecar.testing.recording import from_raw
from sidecar.testing.stage import V1, message
from tests.frameworks.environments import node_modules, python_of
from tests.integration.local.conftest import SLOW_S
from tests.integration.local.test_named_clients import listening, serving
from tests.integration.redis.conftest import Server, Shop
from tests.integration.redis.test_python import JOBS
from tests.integration.support.origin import origin

HERE, NAMES = Path(__file__).parent, ("ann", "bob")
QUIET = {"OPENAI_AGENTS_DISABLE_TRACING": "1", "LANGSMITH_TRACING": "false"}
STEPS = {"streams": "12345", "polled": "12345", "job": "1234", "graph": "1234", "async graph": "1234"}
CASES = [*(("python", way) for way in STEPS), *(("node", way) for way in ("streams", "polled", "job"))]
BULLMQ_WORKER = """
    const r = new (require('ioredis'))(%r, { maxRetriesPerRequest: null });
    new (require('bullmq').Worker)('jobs', (job) => r.incr(job.data.key), { connection: r });
"""


class World:
    """An agent's directory, and its servers.

    Attributes:
        command: starts the agent.
    """

    def __init__(self, directory, server, shop):
        self.directory, self.server, self.shop = directory, server, shop
        self.command, self.env = [], dict(QUIET)

    def notes(self, what):
        lines = (self.directory / "notes.log").read_text().rpartition("\n")[0].splitlines()
        return [each for each in map(json.loads, lines) if each["what"] == what]

    def state(self):
        """Returns the payments, and what Redis has of the conversations."""
        keys = sorted(key for name in NAMES for key in self.server("KEYS", f"*:{name}").split())
        values = [
            self.server("LRANGE", key, 0, -1) if "history" in key else self.server("GET", key) for key in keys
        ]
        paid = sorted(path for _, path, *_ in self.shop.seen if "/pay/" in path)
        return paid, dict(zip(keys, values, strict=True))


class WithSearch(Server):
    def _command(self):
        return [python_of("redis"), HERE / "with_search.py", str(self.port)]


@asynccontextmanager
async def world_of(language, way, directory, pins="redis"):
    directory.mkdir(exist_ok=True)
    (directory / "notes.log").touch()
    with ExitStack() as stack:
        stack.callback((server := (WithSearch if "graph" in way else Server)("redis", directory)).stop)
        server("SET", "flag", "on")
        world = World(directory, server, stack.enter_context(origin(Shop)))
        if language == "node":
            (directory / "node_modules").symlink_to(node_modules(HERE / "node_clients"))
            program = [shutil.which("node"), shutil.copy(HERE / "agent.mjs", directory)]
            worker = [program[0], "-e", BULLMQ_WORKER % server.url]
        else:
            (directory / "jobs.py").write_text(f"URL = {server.url!r}\n{JOBS}")
            program = [python_of(pins), shutil.copy(HERE / "agent.py", directory)]
            worker = [program[0], "-m", "celery", "-A", "jobs", "worker", "--pool", "solo", "--without-mingle"]
        if way == "job":
            stack.enter_context(serving(*worker, cwd=directory))
        world.command = [*map(str, [*program, directory, server.url, world.shop.url, way])]
        yield world


async def alone(world, steps):
    """Returns the answers and the world's state after a run without a sidecar, and without a kill."""
    texts = [f"{name} {step}" for step in steps for name in NAMES]
    notes = [json.dumps({"what": "hold", "value": each}) + "\n" for each in texts]
    (world.directory / "notes.log").write_text("".join(notes))
    port, answers = free_port(), []
    with serving(*world.command, env=os.environ | world.env | {"PORT": str(port)}):
        await listening(port)
        async with httpx.AsyncClient(timeout=SLOW_S, headers=V1) as web:
            for text in texts:
                body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message(text)}
                answer = (await web.post(f"http://127.0.0.1:{port}/rpc", json=body)).json()
                assert "result" in answer, answer
                answers.append([answer["result"]["task"]["status"]["message"]["parts"][0]["text"]])
    return answers, world.state()


async def killed(world, steps, url, kill):
    """Like ``alone``, through a sidecar. In each turn, ``kill`` is given the agent's pid at one of the steps."""
    answers = []
    for turn, step in enumerate(steps, 1):
        asked = [message(f"{name} {step}", contextId=name) for name in NAMES]
        tasks = [from_raw(f"{url}/rpc", "SendStreamingMessage", each, V1) for each in asked]
        await wait_for(lambda: len(world.notes("hold")) == 2 * turn, SLOW_S, f"step {step}")  # noqa: B023
        kill(world.notes("start")[-1]["pid"])
        for each in tasks:
            await each.ended(SLOW_S)  # a task in review does not end
            assert each.completed, each
            answers.append(each.said[-1:])
    return answers, world.state()
