"""Forks at a real sidecar, whose agent's runs the tests act out."""

from __future__ import annotations

import json
from base64 import urlsafe_b64encode

import pytest
import pytest_asyncio

from sidecar.ops import calls, inspect
from tests.integration.support.console import Visitor
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World
from tests.integration.support.stage import staged

pytestmark = pytest.mark.asyncio(loop_scope="module")
FAILED = "TASK_STATE_FAILED"
PRICED = {"model": "gpt-4o"}


class ForkWorld(World):
    async def fail(self, task, run):
        await run.finish(FAILED)
        await self.reaches(task, "failed")

    async def ask_to_fork(self, task, **more):
        order = {"task": task, "action": "fork", "by": "ann", **more}
        return (await self.stage.web.post(f"{self.sidecar.control}/tasks", json=order, timeout=30)).json()

    async def fork(self, task, **more):
        answer = await self.ask_to_fork(task, **more)
        assert "fork" in answer, answer
        return answer["fork"], await self.puppet.next_run()

    async def rows(self, task):
        return [*map(json.loads, (await self.printed(calls.calls, task, json=True)).splitlines())]

    async def resolve(self, task, reason, *, done):
        [effect] = (await self.reaches(task, "review")).review["effects"]
        assert effect["reason"] == reason
        answer = {"done": {effect["step"]: None}} if done else {"not_done": [effect["step"]]}
        await self.order(task, "resolve", **answer)
        return await self.puppet.next_run()

    def sent(self):
        """Returns the paths since the last time. The search for an earlier test's lost child goes on meanwhile."""
        paths = [each.path for each in self.upstream.calls if b'"ListTasks"' not in each.body]
        self.upstream.calls.clear()
        return paths


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def shared(tmp_path_factory):
    options = {"record__requests": True, "record__on_divergence": "send"}
    async with (
        staged(tmp_path_factory.mktemp("forks")) as stage,
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, **options) as (puppet, sidecar),
    ):
        await stage.ready()
        yield ForkWorld(stage, sidecar, puppet, upstream)
        await stage.verify()


@pytest.fixture
def world(shared):
    shared.upstream.calls.clear()
    shared.puppet.runs.clear()
    return shared


async def test_a_fork_replays_what_matches_pays_for_the_rest_and_outlives_its_original(world):
    async def work(run):
        answers = [await run.ask("plan " * 99, **PRICED), await run.call("/shop/pay", {"sum": 5})]
        return [each.content for each in (*answers, await run.ask("plan " * 99 + "more", **PRICED))]

    task, run = await world.begin(authorization="Bearer of-the-caller")
    await run.ask("plan " * 99, **PRICED)
    first = await work(run := await world.again(run))
    await run.call("/shop/ship", {"to": "nowhere", "do": [422]})
    await world.fail(task, run)
    before = [each for each in await world.stage.journal(task) if each.kind != "answered"]
    world.sent()

    fork, run = await world.fork(task)
    assert (run.headers["authorization"], run.headers["dhp-rerun"]) == ("Bearer of-the-caller", "1")
    assert [each for each in await world.stage.journal(task) if each.kind != "answered"] == before
    assert f"forked as: {fork}" in await world.printed(inspect.show, task)
    assert f"fork of: {task}" in await world.printed(inspect.show, fork)
    await world.order(task, "erase")
    assert (await world.ask_to_fork(task))["code"] == "erased"
    assert await work(run) == first
    assert (await run.call("/shop/ship", {"to": "Ann"})).status_code == 200
    await run.ask("sum up", **PRICED)
    ledger = await world.finish(fork, run)
    assert world.sent() == ["/ship", "/chat/completions"]
    assert (ledger.sent, ledger.replayed, ledger.tokens, ledger.saved_tokens) == (2, 3, 10, 20)
    rows = await world.rows(fork)
    assert [each["source"] for each in rows] == ["replayed", "replayed", "replayed", "missed", "live"]
    assert "plan more" in await world.printed(calls.calls, fork, rows[2]["step"])
    async with Visitor(world.sidecar.control) as visitor:
        assert f"Fork of {task}" in await visitor.text(f"/tasks/{fork}")
        assert "nowhere" in await visitor.text(f"/tasks/{fork}/calls/{rows[3]['step']}")
        assert not await visitor.rows(q=fork, show="rescued")


async def test_from_a_step_reads_go_live_and_each_effect_needs_an_operator(world):
    task, run = await world.begin()
    old = [await run.ask("one"), await run.ask("two"), *[await run.call("/keyed/pay", {"n": n}) for n in (1, 2)]]
    await world.finish(task, run)
    keys = world.upstream.idempotency_keys()
    world.sent()

    fork, run = await world.fork(task, step=(await world.rows(task))[1]["step"])
    assert (await run.ask("one")).content == old[0].content
    assert (await run.ask("two")).content != old[1].content
    assert (await run.call("/keyed/pay", {"n": 1})).status_code == 409
    run = await world.resolve(fork, "diverged", done=False)
    assert (await run.call("/keyed/pay", {"n": 1})).status_code == 200
    assert (await run.call("/keyed/pay", {"n": 2})).status_code == 409
    run = await world.resolve(fork, "diverged", done=True)
    await run.call("/keyed/pay", {"n": 1})
    assert (await run.call("/keyed/pay", {"n": 2})).content == old[3].content
    await world.finish(fork, run)
    assert not {*keys} & {*world.upstream.idempotency_keys()}
    assert world.sent() == ["/chat/completions", "/pay"]

    again, run = await world.fork(fork)
    assert [(await run.call("/keyed/pay", {"n": n})).headers["dhp-replayed"] for n in (1, 2)] == ["true"] * 2
    await world.finish(again, run)
    assert not world.sent()


@pytest.mark.parametrize(("body", "reason"), [({"do": [500]}, "unknown_effect"), ({"other": 1}, "diverged")])
async def test_an_effect_of_unknown_outcome_is_not_sent_again_in_any_form_or_by_any_generation(
    world, body, reason
):
    task, run = await world.begin()
    await run.call("/keyed/pay", {"do": [500]})
    await world.fail(task, run)
    world.sent()
    task, run = await world.fork(task)
    await world.fail(task, run)
    fork, run = await world.fork(task)
    assert (await run.call("/keyed/pay", body)).status_code == 409
    assert (await world.reaches(fork, "review")).review["reason"] == reason
    assert not world.sent()
    await world.order(fork, "fail", why="done")


async def test_a_second_fork_does_not_repeat_the_effects_and_gets_the_ids_of_the_first(world):
    reference = "0b9f1c52-7a55-4c4e-9d0b-3f2f6a1d8e77"
    fresh = urlsafe_b64encode(json.dumps({"ids": {"place": reference}}).encode()).decode()
    task, run = await world.begin()
    await world.fail(task, run)
    for _ in range(2):
        fork, run = await world.fork(task)
        headers = {"dhp-run": run.headers["dhp-run"], "dhp-fresh": fresh}
        assert (await run.call("/shop/pay", {"reference": reference}, headers=headers)).status_code == 200
        await world.fail(fork, run)
    assert world.sent() == ["/pay"]
    assert (await world.printed(inspect.show, task)).count("forked as") == 2
