"""An MCP session lasts as long as its conversation, with the SDK's servers and clients over stdio and HTTP."""

from __future__ import annotations

import os
import signal
import sys
from pathlib import Path

import pytest

from sidecar.testing.processes import Process, free_port, wait_for
from tests.integration.launch.conftest import Launched, running
from tests.integration.support.commands import command
from tests.matrix import matrix

PROGRAMS = Path(__file__).with_name("carts")
SLOW_S = 90


class Shop:
    """The agent under ``run --``, and its server: ``stdio``, or the name of a path of the HTTP server."""

    def __init__(self, stage, server, restore="auto"):
        self.stage, self._server, self._restore, self.http = stage, server, restore, None

    async def start(self):
        stage, address = self.stage, self._server
        stage.ready_s = SLOW_S
        if address != "stdio":
            url = f"http://127.0.0.1:{(port := free_port())}"
            arguments = map(str, [sys.executable, PROGRAMS / "server.py", stage.directory, port])
            self.http = Process("mcp", arguments, {}, stage.directory, f"{url}/ready")
            stage.processes.append(self.http)
            await stage.ready()
            address = f"{url}/{address}/mcp"
        agent = [sys.executable, PROGRAMS / "agent.py", stage.directory, free_port(), address]
        options = ["--store", stage.store_url, "--conversation-restore", self._restore, "--log-level", "debug"]
        self.sidecar = Launched(stage.directory, "launched", agent, options)
        stage.processes.append(self.sidecar)
        await stage.ready()
        return self

    def noted(self, what, count=1):
        return wait_for(lambda: len(self.sidecar.notes(what)) >= count, SLOW_S, f"{count} notes of {what}")

    def send(self, text, context="ada"):
        return self.stage.send(self.sidecar, text, context_id=context)

    async def outcome(self, seen):
        """Returns a task's answer, or the reason of its review."""

        async def found():
            if seen.completed:
                return [seen.text]
            handoff = seen.task_id and await self.stage.handoff(seen.task_id)
            return handoff and handoff.state == "review" and [*handoff.calls.unsettled.values()]

        (first,) = await wait_for(found, SLOW_S, "the task has ended, or is in review")
        return first if isinstance(first, str) else first["reason"]

    async def say(self, text, context="ada"):
        return await self.outcome(self.send(text, context))

    async def kill(self, number=signal.SIGKILL):
        agents = self.sidecar.notes("agent")
        os.kill(agents[-1]["pid"], number)
        await self.noted("agent", len(agents) + 1)

    async def lose_sessions(self):
        """Kills the agent, and then its server."""
        server = self.sidecar.notes("server")[0]["pid"]
        await self.kill()
        if self.http is None:
            os.kill(server, signal.SIGKILL)
            await wait_for(lambda: not running([server]), SLOW_S)
        else:
            self.http.kill()
            await self.stage.restart(self.http)
            await self.kill()  # its new session is lost too

    async def resolve(self, seen, *words):
        (step,) = (await self.stage.handoff(seen.task_id)).unsettled_calls
        place = ["--store", self.stage.store_url, f"--control-port={self.sidecar.control_port}"]
        done = await command("review", "resolve", seen.task_id, *words, step, *place)
        assert done.status == 0, done
        await seen.ended(SLOW_S)
        return seen.text

    @property
    def added(self):
        return [each["item"] for each in self.sidecar.notes("add")]


def each_case(*cases, ci=()):
    return pytest.mark.parametrize("case", matrix(cases, ci=ci))


@each_case("stdio auto", "sse auto", "stdio none", "json none", ci=["stdio auto"])
async def test_the_next_tasks_continue_the_session_after_each_kill(stage, case):
    shop = await Shop(stage, *case.split()).start()
    await shop.say("add=tea")
    await shop.kill()
    assert await shop.say("add=milk pay") == "added|paid for tea,milk"
    assert await shop.say("look", "bob") == "0 items"
    assert await shop.say("look ask") == "2 items|green"
    await shop.kill()
    assert await shop.say("add=rum pay") == "added|paid for tea,milk,rum"
    assert shop.added == ["tea", "milk", "rum"]


@each_case("stdio auto", "stdio none", "sse auto", ci=["sse auto"])
async def test_a_lost_session_needs_one_review_before_the_first_effect(stage, case):
    shop = await Shop(stage, *case.split()).start()
    await shop.say("add=tea")
    await shop.say("look", "bob")
    await shop.lose_sessions()
    assert await shop.say("look", "bob") == "0 items"
    assert await shop.outcome(seen := shop.send("add=milk pay")) == "session_lost"
    assert (shop.added, shop.sidecar.notes("pay")) == (["tea"], [])

    assert await shop.resolve(seen, "--not-done") == "added|paid for milk"
    assert await shop.say("look") == "1 items"
    await shop.kill()
    assert await shop.say("look") == "1 items"


@each_case("sse none", "stdio none")
async def test_an_agent_that_closes_its_client_as_it_shuts_down_does_not_end_the_conversation(stage, case):
    shop = await Shop(stage, *case.split()).start()
    await shop.say("add=tea")
    shop.sidecar.signal(signal.SIGTERM)
    await shop.sidecar.exited(SLOW_S)
    await stage.restart(shop.sidecar)
    assert await shop.say("pay") == ("session_lost" if "stdio" in case else "paid for tea")
    await shop.say("add=rum", "bob")
    await shop.kill(signal.SIGTERM)
    assert await shop.say("pay", "bob") == "session_lost"


async def test_a_call_that_waits_for_the_dead_agents_answer_is_reviewed(stage):
    shop = await Shop(stage, "sse").start()
    cases = (
        "sse-a ask=hold",
        "sse-b ask=late",
        "json ask=hold",
        "resumable-a ask=hold",
        "resumable-b ask=inline-hold",
    )
    tasks = [shop.send(f"kept={each.replace(' ', ' add=tea ')} pay", each) for each in cases]
    await shop.noted("ask", len(cases))
    await shop.noted("hold", len(cases) - 1)
    await shop.kill()
    for name in ("ask", "go"):
        (stage.directory / name).touch()
    assert [await shop.outcome(each) for each in tasks] == ["unknown_effect"] * len(cases)
    assert [await shop.resolve(each, "--not-done") for each in tasks] == ["added|green|paid for tea"] * len(cases)
