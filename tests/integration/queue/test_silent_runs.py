"""A run keeps its slot although its agent has sent no event, so that the sidecar has no id to ask for."""

import asyncio
import signal
import sqlite3
from contextlib import closing

import pytest

from tests.integration.support.busy_agent import BusyAgent, all_complete, gauge, post, state_of, submit
from tests.integration.support.puppet import command
from tests.integration.support.scripted import SUBMITTED, WORKING
from tests.integration.support.stage import wait_for

BRIEF = {"lease__ttl_ms": 1500, "lease__margin_ms": 100}


class Silent(BusyAgent):
    """Sends nothing in its first turn until that ends. With ``lists``, it lists only tasks that have ended."""

    def __init__(self, *, lists):
        super().__init__()
        self.lists, self.has_list = False, lists

    async def _answer(self, exchange):
        if exchange.rpc["method"] == "ListTasks":
            if not self.has_list:
                return await exchange.answer(exchange.frame(error={"code": -32601, "message": "no such method"}))
            ended = (each for each in self.turns if each.task["status"]["state"] != WORKING)
            tasks = [each.task | {"history": [each.exchange.rpc["params"]["message"]]} for each in ended]
            return await exchange.answer(exchange.frame({"tasks": tasks}))
        if self.turns or "message" not in exchange.rpc["params"]:
            return await super()._answer(exchange)
        await exchange.head()
        self._begin(exchange.rpc["params"]["message"], exchange, None).streams.append(exchange)
        return await asyncio.Event().wait()


async def test_a_superseded_run_holds_its_slot_until_its_request_is_answered(stage):
    async with Silent(lists=False) as old_agent, BusyAgent() as new_agent:
        old = stage.sidecar(old_agent.url, "old", queue__running_max=1, **BRIEF)
        await stage.ready()
        sending = asyncio.create_task(post(stage, old, "moved"))
        await old_agent.turn(1)
        new = stage.sidecar(new_agent.url, "new", queue__running_max=1, **BRIEF)
        await stage.ready()
        stage.stop_between_commits(old)
        try:
            await new_agent.turn(1)
        finally:
            old.signal(signal.SIGCONT)
        moved = (await sending).json()["result"]["task"]["id"]

        async def has_let_go():
            return not await gauge(stage, old, "tasks_running") and await gauge(stage, old, "ready")

        await wait_for(has_let_go)
        [waiting] = await submit(stage, old, "next")
        assert (await state_of(stage, old, waiting), await gauge(stage, old, "queue_slots_used")) == (SUBMITTED, 1)
        await old_agent.finish_all()
        await all_complete(stage, old, [waiting])
        await new_agent.finish_all()
        await all_complete(stage, new, [moved])
        assert (old_agent.texts, old_agent.peak) == (["moved", "next"], 1)


@pytest.mark.matrix
@pytest.mark.parametrize("event", ["restart", "cancel", "cancel restart"])
async def test_a_run_that_was_left_holds_its_slot_until_the_agent_lists_its_end(stage, event):
    def is_stored():
        with closing(sqlite3.connect(stage.store)) as store:
            return store.execute("SELECT 1 FROM meta WHERE name LIKE 'given-up runs%'").fetchone()

    async with Silent(lists=True) as agent:
        sidecar = stage.sidecar(agent.url, queue__running_max=1)
        await stage.ready()
        sending = asyncio.create_task(post(stage, sidecar, "silent"))
        await agent.turn(1)
        [silent] = await stage.task_ids()
        tasks = await submit(stage, sidecar, "next")
        await wait_for(is_stored)
        if "cancel" in event:
            await command(stage, "cancel", silent, "--control-port", sidecar.control.rpartition(":")[2])
        if "restart" in event:
            sidecar.kill()
            await stage.restart(sidecar)
        await wait_for(
            lambda: len(agent.turns) > 1 or any("keeps its slot" in each for each in sidecar.lines()), 40
        )
        await agent.finish_all()
        await all_complete(stage, sidecar, tasks)
        await asyncio.gather(sending, return_exceptions=True)
        assert agent.peak == 1
