"""A sidecar that has started an agent with a memory, and the servers that the agent uses."""

import asyncio
import json
import os
import shutil
import signal
import sys
from pathlib import Path

import psutil
import pytest

from bridge.a2a.protocol.extension import FORGOTTEN, RESTORED
from sidecar.testing.processes import wait_for
from tests.integration.local.conftest import SLOW_S, Local
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message

AGENTS = {
    "python": [sys.executable, Path(__file__).with_name("agent.py")],
    "no hook": [sys.executable, "-S", Path(__file__).with_name("agent.py")],
    "node": ["node", Path(__file__).with_name("agent.cjs")],
}


class Talk(Local):
    """The server at ``port`` stores values and takes ``mails``. The one at ``url`` lists its ``calls``."""

    def __init__(self, stage, web):
        super().__init__(stage)
        self.url, self.calls = web.url, web.requests
        self.port, self.mails, self._values = 0, 0, {}

    async def serve(self, reader, writer):
        verb, *words = (await reader.readline()).decode().split() or [""]
        self.mails += verb == "mail"
        self._values |= {words[0]: words[1]} if verb == "set" else {}
        writer.write(self._values.get(words[0], "-").encode() if verb == "get" else b"ok")
        writer.close()

    async def begin(self, *options, agent="python", store="memory"):
        if agent == "node" and not shutil.which("node"):
            pytest.skip("Node.js is not installed")
        await self.start(AGENTS[agent], *options, arguments=[self.port if store == "server" else store])

    async def control(self, *texts, agent="python"):
        """Returns the last answer of an agent that has no sidecar, and is not killed."""
        (directory := self.stage.directory / "control").mkdir()
        with psutil.Popen([*AGENTS[agent], directory]) as process:
            try:
                [listener] = await wait_for(
                    lambda: [each for each in process.net_connections() if each.status == "LISTEN"], SLOW_S
                )
                for text in texts:
                    call = {"id": 1, "params": message(text, contextId="c")}
                    events = await self.stage.web.post(f"http://127.0.0.1:{listener.laddr.port}/rpc", json=call)
            finally:
                process.kill()
        self.calls.clear()
        return said(json.loads(events.text.rpartition("data:")[2])["result"]["statusUpdate"])

    async def say(self, text, context="c", **ids):
        """Returns the task or the message that answers a message."""
        [answer] = (
            await self.stage.rpc(self.sidecar, "SendMessage", message(text, contextId=context, **ids))
        ).values()
        return answer

    async def kill(self):
        """Kills the agent, and waits until it is being started again."""
        starts = self.sidecar.notes("start")
        os.kill(starts[-1]["pid"], signal.SIGKILL)
        await self.sidecar.noted("start", len(starts) + 1)

    def heard(self):
        """The first words of the messages that the agent's newest process has got."""
        pid = self.sidecar.notes("start")[-1]["pid"]
        return [each["text"].split()[0] for each in self.sidecar.notes("message") if each["pid"] == pid]

    async def decide(self, task, outcome):
        await self.command(
            "review", "resolve", task, outcome, "open_question", "--control-port", str(self.sidecar.control_port)
        )

    async def in_review(self, task):
        async def review():
            return (await self.stage.handoff(task)).review

        return await wait_for(review, SLOW_S, "the task is in review")

    async def until_run(self, task, number):
        async def has_begun():
            return (await self.stage.handoff(task)).attempts == number

        await wait_for(has_begun, SLOW_S, f"run {number} has begun")


def said(answer):
    return answer.get("status", {}).get("message", answer)["parts"][0]["text"]


def notices(answer):
    """The ``restored`` and ``forgotten`` notices, each None if there is none."""
    return answer.get("metadata", {}).get(RESTORED), answer.get("metadata", {}).get(FORGOTTEN)


@pytest.fixture
async def talk(stage):
    async with RawAgent(lambda exchange: exchange.answer(b"{}")) as web:
        made = Talk(stage, web)
        async with await asyncio.start_server(made.serve, "127.0.0.1", 0) as server:
            made.port = server.sockets[0].getsockname()[1]
            yield made
