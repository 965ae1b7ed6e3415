"""Agents that branch, as real processes under ``run --``, take the same path again after a SIGKILL."""

import asyncio
import json
import os
import signal
from collections import Counter
from pathlib import Path
from urllib.parse import parse_qs, urlsplit

import pytest

from sidecar.testing.processes import free_port, wait_for
from tests.integration.support.raw_agent import RawAgent
from tests.simulation.steps.programs import Targets, call, race


class Server:
    """Kills the agent at the request with the name or number ``kill_at``, or "last"."""

    def __init__(self, targets, kill_at, script=None):
        self.targets, self._kill_at, self._script = targets, kill_at, script or {}
        self.requests, self.killed = Counter(), asyncio.Event()

    async def __call__(self, exchange):
        call = exchange.rpc if exchange.body else json.loads(parse_qs(urlsplit(exchange.path).query)["body"][0])
        name, key = call["name"], exchange.headers.get("idempotency-key")
        self.requests[name] += 1
        fate, receipt, ms = self.targets.serve(name, call["kind"], call["values"], key)
        if (name == "last" or self._kill_at in (name, self.requests.total())) and not self.killed.is_set():
            os.kill(int(exchange.headers["x-request-id"]), signal.SIGKILL)
            self.killed.set()
        if (first := self._script.get(name)) == "wait":
            await self.killed.wait()
        elif first and self.requests[name] == 1:
            fate, _ = first, self.targets.receipts.pop(receipt, None)
        await asyncio.sleep(ms / 4000)
        if "drop" in str(fate):
            exchange.reset()
        else:
            await exchange.answer(json.dumps(receipt).encode(), 200 if fate == "ok" else int(str(fate)[:3]))


@pytest.fixture
def play(stage, launch, agent):
    """Runs programs at one launched agent. Returns a task's result, or None, and its review."""
    sidecars = []

    async def run(program, server, **given):
        if not sidecars:
            sidecars.append(
                launch([each for each in agent if each != "-S"], "--record-idempotent", "127.0.0.1/keyed")
            )
            await stage.ready()
        file, script = stage.directory / "program.json", Path(__file__).with_name("generated.py")
        async with RawAgent(server) as target:
            file.write_text(
                json.dumps({"program": program, "url": target.url, "urls": {}, "timeouts": {}} | given)
            )
            seen = stage.send(sidecars[0], f"script:{script} {file}")
            await wait_for(lambda: seen.task_id)

            async def ended():
                handoff = await stage.handoff(seen.task_id)
                return (handoff.terminal or handoff.review) and handoff

            handoff = await wait_for(ended, 90)
        assert (handoff.state, server.killed.is_set()) in (("completed", True), ("review", True))
        return (None if handoff.review else sidecars[0].notes("result")[-1]["value"]), handoff.review

    return run


async def test_a_rerun_gets_the_failures_that_its_first_run_went_on_from(play):
    """Faults A and C of a cache: another card after 429, a refund after 503, and likewise without any answer."""
    firsts = {"card": 429, "stock": 503, "lost": "drop", "slow": "wait", "closed": None}
    program = [
        call(name, "read" if name == "stock" else "effect", [call(f"after {name}")], [call(f"instead of {name}")])
        for name in firsts
    ]
    server, closed = Server(Targets(0, ["ok"]), "last", firsts), f"http://127.0.0.1:{free_port()}"
    result, review = await play(
        [*program, call("last", "read")], server, urls={"closed": closed}, timeouts={"slow": 2}
    )
    assert review is None
    assert [result[name]["tries"] for name in firsts] == [["refused"]] * 2 + [["error"]] * 3
    sent = [*firsts.keys() - {"closed"}, *(f"instead of {name}" for name in firsts), "last"]
    assert server.requests == Counter(sent)  # also the GET that was in flight at the kill


async def test_a_race_has_the_same_winner_in_a_rerun(play):
    """Fault B. The shop that is asked first answers last."""
    server = Server(Targets(0, ["ok"]), "order b", {"shop a": "wait"})
    result, review = await play([race("shop ", [call("order a")], [call("order b")])], server)
    assert (review, result["shop "]["winner"]) == (None, 1)
    assert server.requests == Counter(["shop a", "shop b", "order b"])
