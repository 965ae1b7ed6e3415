"""An application under ``run --``, a model that decides only from its transcript, and the servers of its tools."""

import asyncio
import json
import os
import signal
import sys
import threading
from contextlib import ExitStack, asynccontextmanager, suppress
from pathlib import Path

import psutil
import pytest

from bridge.a2a.protocol.extension import FORGOTTEN
from bridge.resume.splices import NOTE
from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Launched, running
from tests.integration.local.conftest import SLOW_S, Local
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import message
from tests.providers import Call, Provider, Reply

APPLICATION = Path(__file__).with_name("application.py")


def decide(transcript):
    """A message ``do TOOL:WHAT ...`` orders calls; ``&`` joins parallel ones. The answer lists all results."""
    if not transcript.tools:
        return Reply("A title for the order")
    messages = transcript.messages
    turns = [at for at, each in enumerate(messages) if each.role == "user" and each.text.startswith("do ")]
    rounds = messages[turns[-1]].text.split("\n")[0].split()[1:]
    done = sum(bool(each.calls) for each in messages[turns[-1] :])
    if done < len(rounds):
        words = (word.split(":", 1) for word in rounds[done].split("&"))
        return Reply(calls=[Call(tool, {"what": what}) for tool, what in words])
    results = (each.text.removesuffix(f"\n{NOTE}") for each in transcript.results)
    results = (text.removeprefix('{"output": "').removesuffix('"}') for text in results)
    return Reply(f"Turn {len(turns)} is done: {', '.join(results)}")


class Shop(Local):
    """``kills`` has the numbers of the model calls, from 1, during which the agent is killed."""

    def __init__(self, stage, web, stack, setenv):
        super().__init__(stage)
        self.setenv = setenv
        self._web, self._stack, self._lock = web, stack, threading.Lock()
        self.kills, self.kills_sidecar, self.mails, self.port, self._calls = [], False, [], 0, 0

    def on_call(self, transcript):
        """A test may replace this, to hold an answer back."""

    async def serve_mail(self, reader, writer):
        with suppress(ConnectionError):
            async for line in reader:
                self.mails.append(line.decode().split()[0])
                writer.write(b"ok")
        writer.close()

    async def begin(self, *traits, api="chat", reasoning=False, options=(), program=(sys.executable, APPLICATION)):
        self.model = self._stack.enter_context(Provider(self._script, reasoning=reasoning))
        self.setenv("OPENAI_BASE_URL", f"{self.model.url}/v1")
        settings = {
            "model": self.model.url,
            "shop": self._web.url,
            "mail": self.port,
            "api": api,
            "traits": traits,
        }
        self._command = program, *options
        self._arguments = [json.dumps(settings)]
        await self.again()

    async def again(self):
        await self.start(*self._command, arguments=self._arguments)

    async def add_standby(self):
        """Returns another host's sidecar. Its agent has files of its own."""
        (directory := self.stage.directory / "standby").mkdir()
        program, *options = self._command
        command = [*program, directory, *self._arguments]
        self.stage.processes.append(
            Launched(directory, "standby", command, ["--store", self.stage.store_url, *options])
        )
        await self.stage.ready()
        return self.stage.processes[-1]

    def _script(self, transcript):
        with self._lock:
            self._calls += bool(transcript.tools)
            is_killed = transcript.tools and self._calls in self.kills
        self.on_call(transcript)
        if is_killed:
            self.kill()
        return decide(transcript)

    def kill(self):
        """Returns when the agent has died."""
        agent = psutil.Process(self.sidecar.notes("start")[-1]["pid"])
        family = [agent, *agent.children()]
        for pid in [self.sidecar.pid] * self.kills_sidecar + [process.pid for process in family]:
            with suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        while running(family):
            os.sched_yield()

    async def restart(self):
        starts = len(self.sidecar.notes("start"))
        self.kill()
        await self.sidecar.noted("start", starts + 1)

    async def open(self, text, context="c", **ids):
        """Sends a message, and returns the id of its task at once."""
        login = {name: value for name, value in self.stage.web.headers.items() if name == "authorization"}
        params = message(text, contextId=context, **ids)
        seen = self.stage.stream(self.sidecar, "SendStreamingMessage", params, **login)
        return await wait_for(lambda: seen.task_id, what="the application, which only streams, names the task")

    async def answer(self, task, *, after=""):
        """Waits for the end of a task's turn, and returns the Task. A review fails the test."""

        async def ended():
            assert not (await self.handoff(task)).review
            found = await self.stage.rpc(self.sidecar, "GetTask", {"id": task})
            is_over = found["status"]["state"].endswith(("COMPLETED", "FAILED", "INPUT_REQUIRED"))
            return is_over and said(found) != after and found

        return await wait_for(ended, SLOW_S, "the turn has ended")

    async def say(self, text, context="c"):
        return said(await self.answer(await self.open(text, context)))

    async def kill_in_tool(self, text):
        task = await self.open(text)
        await self.sidecar.noted("hold")
        self.kill()
        return task

    async def handoff(self, task):
        return await self.stage.handoff(task)

    async def in_review(self, task):
        async def review():
            return (await self.handoff(task)).review

        return await wait_for(review, SLOW_S, "the task is in review")

    async def allow(self, task):
        number, port = str((await self.handoff(task)).reviews), str(self.sidecar.control_port)
        await self.command("review", "resolve", task, "--review", number, "--control-port", port)

    @property
    def payments(self):
        return [json.loads(request.body)["what"] for request in self._web.requests]

    @property
    def calls(self):
        """The model calls of loops. None may have been refused."""
        assert not self.model.refusals
        return [exchange for exchange in self.model.log if exchange.transcript and exchange.transcript.tools]

    @property
    def notes(self):
        """For each of those calls, how often it tells the model of a restart."""
        return [exchange.raw.decode().count(NOTE) for exchange in self.calls]

    def file(self, name):
        return self.stage.directory / "data" / name


def said(task):
    return task["status"]["message"]["parts"][0]["text"]


def is_flagged(task):
    return FORGOTTEN in task.get("metadata", {})


@asynccontextmanager
async def shop_on(stage, setenv):
    async def answer(exchange):
        """The first try of a payment that is named ``slow...`` is made, but never answered."""
        what = json.loads(exchange.body)["what"]
        if what.startswith("slow") and made.payments.count(what) == 1:
            await asyncio.Event().wait()
        await exchange.answer(b"{}")

    async with RawAgent(answer) as web:
        with ExitStack() as stack:
            made = Shop(stage, web, stack, setenv)
            async with await asyncio.start_server(made.serve_mail, "127.0.0.1", 0) as server:
                made.port = server.sockets[0].getsockname()[1]
                yield made


@pytest.fixture
async def shop(stage, monkeypatch):
    async with shop_on(stage, monkeypatch.setenv) as made:
        yield made
