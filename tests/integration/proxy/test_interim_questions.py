"""A question without A2A 0.3's ``final`` flag ends no turn while an effect of an earlier run is unused."""

import asyncio

import pytest

from sidecar.testing.processes import free_port
from tests.integration.support.approving_agent import update
from tests.integration.support.off_spec import card_for
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, INPUT_REQUIRED, NOT_FOUND
from tests.integration.support.stage import message, wait_for
from tests.matrix import matrix


class Agent:
    """Pays and dies. Its re-run asks a question and leaves the stream open; it pays only if the test lets it."""

    def __init__(self, web):
        self.web, self.port, self.runs, self.answers, self.pays = web, free_port(), 0, 0, asyncio.Event()

    async def __call__(self, exchange):
        if exchange.rpc["method"] != "message/stream":
            return await exchange.answer(exchange.frame(error=NOT_FOUND))
        await exchange.head()
        if task := exchange.rpc["params"]["message"].get("taskId"):
            self.answers += 1
            await exchange.event(update(task, "completed", "done", final=True))
            return await exchange.end()
        self.runs += 1
        await exchange.event(update(task := f"t{self.runs}", "working"))
        if self.runs > 1:
            await exchange.event(update(task, "input-required", "which?"))
            await self.pays.wait()
        headers = {"dhp-run": exchange.headers["dhp-run"]}
        await self.web.post(f"http://127.0.0.1:{self.port}/shop/pay", json={}, headers=headers)
        return exchange.reset() if self.runs == 1 else await asyncio.Event().wait()


@pytest.mark.parametrize("then", matrix(["is answered", "stays silent", "is answered and pays"]))
async def test_an_interim_question_of_a_rerun_waits_for_its_unused_effect(stage, then):
    async def folded():
        return await stage.handoff(seen.task_id)

    async def review():
        return (await folded()).review

    script, limit = Agent(stage.web), {"agent__progress_limit_s": 1} if then == "stays silent" else {}
    async with RawAgent(shop := Upstream()) as server, RawAgent(script, **card_for("0.3")) as agent:
        sidecar = stage.sidecar(agent.url, record=f"shop={server.url}", record_port=script.port, **limit)
        await stage.ready()
        warm_up = {"jsonrpc": "2.0", "id": 1, "method": "tasks/get", "params": {"id": "none"}}
        await stage.web.post(f"{sidecar.url}/rpc", json=warm_up, timeout=30)  # imports the SDK for 0.3
        seen = stage.stream(sidecar, "SendStreamingMessage", message("go"))
        await seen.reaches(INPUT_REQUIRED)
        if then != "stays silent":
            answer = stage.stream(sidecar, "SendStreamingMessage", message("red", taskId=seen.task_id))
        if then == "is answered and pays":
            await asyncio.sleep(0.3)
            script.pays.set()
            await answer.reaches(COMPLETED)
        else:
            [effect] = (await wait_for(review, 20, "the task is in review"))["effects"]
            assert (effect["call"], effect["reason"]) == ("POST shop/pay", "diverged")
            assert ("suspended" in await stage.kinds(seen.task_id), script.answers) == (False, 0)
            if then == "is answered":  # the answer is kept for the next run
                order = {"task": seen.task_id, "action": "resolve", "by": "ann", "done": {effect["step"]: None}}
                await stage.web.post(f"{sidecar.control}/tasks", json=order)
                await answer.reaches(COMPLETED)
        assert len(shop.calls) == 1
    await stage.verify()
