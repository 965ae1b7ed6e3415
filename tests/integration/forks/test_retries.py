"""Retries of dead letters at a real sidecar, whose agent's runs the tests act out."""

from __future__ import annotations

import json

import pytest
import pytest_asyncio

from sidecar.ops import inspect
from tests.integration.forks.test_rules import ForkWorld
from tests.integration.support.puppet import Upstream, command, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")


class RetryWorld(ForkWorld):
    async def ask_to_retry(self, task, sidecar=None):
        order = {"task": task, "action": "retry", "by": "ann"}
        control = (sidecar or self.sidecar).control
        return (await self.stage.web.post(f"{control}/tasks", json=order, timeout=30)).json()

    async def retry(self, task):
        self.sent()
        answer = await self.ask_to_retry(task)
        assert "retried" in answer, answer
        return answer["retried"], await self.puppet.next_run()

    async def paid_and_failed(self):
        task, run = await self.begin()
        await run.call("/shop/pay", {"for": task})
        await self.fail(task, run)
        return task


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    async with (
        staged(tmp_path_factory.mktemp("retries")) as stage,
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, takeover__attempts_max=2) as (puppet, sidecar),
    ):
        await stage.ready()
        yield RetryWorld(stage, sidecar, puppet, upstream)
        await stage.verify()


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.puppet.runs.clear()
    return shared


async def test_a_retry_and_its_retry_replay_what_happened_and_send_what_failed(world):
    async def work(run):
        answers = [await run.ask("plan"), await run.call("/shop/pay", {"card": 1, "do": [429]})]
        return [(each.status_code, each.text) for each in (*answers, await run.call("/shop/pay", {"card": 2}))]

    task, run = await world.begin()
    first = await work(run)
    run = await world.again(run)
    assert await work(run) == first
    await run.call("/shop/ship", {"do": [503]})
    await run.ask("apologise")
    run.crash()
    await world.reaches(task, "failed")
    world.sent()

    port = str(world.sidecar.control.rpartition(":")[2])
    retry = json.loads(await command(world.stage, "dlq", "retry", task, "--json", "--control-port", port))[
        "retried"
    ]
    run = await world.puppet.next_run()
    assert await work(run) == first
    assert (await run.call("/shop/ship", {"do": [503]})).status_code == 503
    await world.fail(retry, run)
    assert world.sent() == ["/ship"]
    old, new = [await world.stage.task(world.sidecar, each) for each in (task, retry)]
    assert (new["contextId"], new["history"][0]["referenceTaskIds"]) == (old["contextId"], [task])
    assert f"retry of: {task}" in await world.printed(inspect.show, retry)
    assert (await world.ask_to_retry(task))["code"] == "settled"

    last, run = await world.retry(retry)
    assert await work(run) == first
    await run.call("/shop/ship", {"do": [503]})
    assert (await run.call("/shop/ship", {"do": [503]})).status_code == 200
    await run.ask("report")
    assert (await run.call("/shop/mail", {})).status_code == 200
    await world.finish(last, run)
    assert world.sent() == ["/ship", "/ship", "/chat/completions", "/mail"]


async def test_an_effect_of_unknown_outcome_is_a_review_unless_its_key_stops_a_repeat(world):
    task, run = await world.begin()
    await run.call("/keyed/pay", {"do": [500]})
    await world.fail(task, run)
    keys = world.upstream.idempotency_keys()
    retry, run = await world.retry(task)
    await run.call("/keyed/pay", {"do": [500]})
    assert world.upstream.idempotency_keys() == keys
    await run.call("/shop/ship", {"do": [500]})
    await world.fail(retry, run)

    last, run = await world.retry(retry)
    await run.call("/keyed/pay", {"do": [500]})
    assert (await run.call("/shop/ship", {"do": [500]})).status_code == 409
    run = await world.resolve(last, "unknown_effect", done=True)
    await run.call("/keyed/pay", {"do": [500]})
    assert (await run.call("/shop/ship", {"do": [500]})).status_code == 200
    await world.finish(last, run)
    assert not world.sent()


async def test_a_retry_neither_ends_nor_acts_while_it_has_skipped_an_effect(world):
    ends, acts = [await world.retry(await world.paid_and_failed()) for _ in range(2)]
    await ends[1].finish()
    assert (await acts[1].call("/keyed/refund", {})).status_code == 409
    for task, _ in (ends, acts):
        assert (await world.reaches(task, "review")).review["reason"] == "diverged"
    assert not world.sent()


async def test_a_retry_is_refused_if_it_cannot_inherit_the_effects(world):
    erased, forked, unrecorded = [await world.paid_and_failed() for _ in range(3)]
    fork, run = await world.fork(forked)
    await world.fail(fork, run)
    for each in (erased, fork):
        await world.order(each, "erase")
    assert (await world.ask_to_retry(erased))["code"] == "no_such_task"
    assert (await world.ask_to_retry(forked))["code"] == "erased"

    async with RawAgent(world.puppet) as agent:
        plain = world.stage.sidecar(agent.url, name="plain")
        await world.stage.ready()
        assert (await world.ask_to_retry(unrecorded, plain))["code"] == "not_recorded_here"
        plain.kill()  # it would take over other tests' retries
