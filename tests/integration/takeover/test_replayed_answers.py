"""A sidecar that is killed while it replays an approval neither loses that approval nor uses it twice."""

import asyncio

import pytest

from tests.integration.support.approving_agent import update
from tests.integration.support.off_spec import card_for
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import INPUT_REQUIRED, NOT_FOUND
from tests.integration.support.stage import message, wait_for


class Agent:
    """Asks "Pay?" after each answer, and keeps no history. Its first run dies at the answer."""

    def __init__(self, gets_replay):
        self.gets_replay, self.replayed = gets_replay, asyncio.Event()
        self.runs, self.payments, self.question = 0, 0, None

    async def __call__(self, exchange):
        if exchange.rpc["method"] != "message/stream":
            return await exchange.answer(self.stored(exchange))
        if not exchange.rpc["params"]["message"].get("taskId"):
            self.runs += 1
        elif self.runs == 1:
            self.question = None
            return exchange.reset()
        elif not self.replayed.is_set():
            if self.gets_replay:
                self.payments += 1
                self.ask()
            self.replayed.set()
            await asyncio.Event().wait()
        else:
            self.payments += 1
        await exchange.head()
        await exchange.event(self.ask())
        return await exchange.end()

    def ask(self):
        self.question = update(f"t{self.runs}", "input-required", "Pay?", final=True)
        return self.question

    def stored(self, exchange):
        if self.question is None:
            return exchange.frame(error=NOT_FOUND)
        task = {"kind": "task", "id": f"t{self.runs}", "contextId": "c", "status": self.question["status"]}
        return exchange.frame(task)


@pytest.mark.parametrize("gets_replay", [True, False])
async def test_one_approval_pays_once(stage, gets_replay):
    async def is_asked_again():
        return (await stage.kinds(seen.task_id)).count("suspended") == 2

    async with RawAgent(script := Agent(gets_replay), **card_for("0.3")) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await seen.reaches(INPUT_REQUIRED)
        stage.stream(sidecar, "SendStreamingMessage", message("yes", taskId=seen.task_id))
        await wait_for(script.replayed.is_set, 30, "the re-run is sent the approval")

        sidecar.kill()
        sidecar.start()
        await stage.ready(sidecar)

        await wait_for(is_asked_again, 30, "the client is asked about the next payment")
        assert (script.runs, script.payments) == (2, 1)
    await stage.verify()
