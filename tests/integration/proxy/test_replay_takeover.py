"""Recorded calls when a sidecar is killed, stopped or restarted."""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.integration.support.puppet import DROPPED, Upstream, command, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, FAILED, WORKING
from tests.integration.support.stage import wait_for
from tests.matrix import matrix


@pytest.fixture
async def upstream():
    async with RawAgent(script := Upstream()) as server:
        script.url = server.url
        yield script


async def test_a_standby_replays_and_asks_about_the_effect_in_flight(stage, upstream):
    async with (
        puppet_behind_sidecar(stage, upstream.url) as (first, owner),
        puppet_behind_sidecar(stage, upstream.url) as (second, standby),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        answer = await run.ask("plan", stream=True)
        paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
        await wait_for(upstream.idempotency_keys)
        await seen.reaches(WORKING)
        owner.kill()
        assert (await paying).status_code == DROPPED

        async def in_review():
            return "review" in await stage.kinds(seen.task_id)

        await wait_for(in_review)
        step = (await command(stage, "review", "list")).split("--no ")[1].split()[0]
        port = standby.control.rpartition(":")[2]
        await command(stage, "review", "resolve", seen.task_id, "--done", f'{step}="paid"', "--control-port", port)
        run = await second.next_run()
        assert (await run.ask("plan", stream=True)).content == answer.content
        assert (await run.call("/shop/pay", {"do": ["hang"]})).json() == "paid"
        assert len(upstream.calls) == 2
        await stage.verify()


async def test_a_sidecar_that_lost_its_fence_refuses_its_agents_calls(stage, upstream):
    async with (
        puppet_behind_sidecar(stage, upstream.url, lease__ttl_ms=1000) as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, lease__ttl_ms=1000) as (second, _),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        zombie = await first.next_run()
        await seen.reaches(WORKING)
        stage.stop_between_commits(owner)
        await second.next_run()
        calls = [zombie.call("/shop/pay", {}), zombie.call("/shop/pay", {}, headers={})]
        early = asyncio.gather(*calls)
        owner.signal(signal.SIGCONT)
        answers = [*await early, await zombie.ask("later", headers={})]
        assert [each.json()["error"]["code"] for each in answers] == ["fenced"] * 3
        assert not upstream.calls


async def test_a_sidecar_that_lost_its_fence_cancels_its_run_when_a_review_begins(stage, upstream):
    async with (
        puppet_behind_sidecar(stage, upstream.url, lease__ttl_ms=1000) as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, lease__ttl_ms=1000),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
        await wait_for(upstream.idempotency_keys)
        await seen.reaches(WORKING)
        stage.stop_between_commits(owner)

        async def in_review():
            return "review" in await stage.kinds(seen.task_id)

        await wait_for(in_review)
        owner.signal(signal.SIGCONT)
        await wait_for(lambda: run.state == CANCELED)
        paying.cancel()
        await asyncio.gather(paying, return_exceptions=True)


async def test_a_run_whose_sidecar_is_restarted_may_retry_its_effects_without_doubling_them(stage, upstream):
    async with puppet_behind_sidecar(stage, upstream.url, failpoints="call.after_commit=kill:6") as (
        agent,
        sidecar,
    ):
        await stage.ready()
        seen = stage.send(sidecar, "pay")
        run = await agent.next_run()
        await seen.reaches(WORKING)
        first = await run.call("/shop/pay", {})
        assert (await run.call("/shop/pay", {})).status_code == DROPPED
        await sidecar.exited()
        sidecar.start()
        retried = await wait_for(lambda: run.call("/shop/pay", {}, headers={}))  # as soon as the port is open
        assert "dhp-replayed" in retried.headers
        assert retried.content != first.content
        assert "dhp-replayed" not in (await run.call("/shop/pay", {})).headers
        assert len(set(upstream.idempotency_keys())) == len(upstream.calls) == 3

        paying = asyncio.ensure_future(run.call("/shop/pay", {"do": ["hang"]}))
        await wait_for(lambda: len(upstream.calls) == 4)
        sidecar.kill()
        await asyncio.gather(paying, return_exceptions=True)
        sidecar.start()
        retried = await wait_for(lambda: run.call("/shop/pay", {"do": ["hang"]}, headers={}))
        assert (retried.status_code, len(upstream.calls)) == (409, 4)
        assert "review" in await stage.kinds(seen.task_id)


@pytest.mark.parametrize("state", matrix([FAILED, COMPLETED, WORKING], [FAILED]))
async def test_a_run_begins_again_if_a_call_is_refused_during_the_reattachment(stage, upstream, state):
    binding, commit = stage.directory / "binding", stage.directory / "commit"
    async with puppet_behind_sidecar(stage, upstream.url) as (agent, sidecar):
        await stage.ready()
        seen = stage.send(sidecar, "pay")
        run = await agent.next_run()
        await seen.reaches(WORKING)
        paid = await run.call("/shop/pay", {})
        sidecar.kill()
        binding.touch()
        sidecar.start(f"bound.before_commit=hold-while:{binding},store.before_commit=hold-while:{commit}")
        await wait_for(lambda: "looking for its run" in sidecar.log.read_text(), 60)
        binding.rename(commit)

        assert (await wait_for(lambda: run.ask("next"))).status_code == 409
        run.state = state
        commit.unlink()

        rerun = await agent.next_run()
        assert (await rerun.call("/shop/pay", {})).content == paid.content
        assert (await run.call("/shop/pay", {})).status_code == 409
        assert len(upstream.calls) == 1


@pytest.mark.parametrize("state", matrix([FAILED, COMPLETED, WORKING], [COMPLETED]))
async def test_a_run_begins_again_if_an_earlier_sidecar_has_refused_its_call(stage, upstream, state):
    async with puppet_behind_sidecar(stage, upstream.url) as (agent, sidecar):
        await stage.ready()
        seen = stage.send(sidecar, "pay")
        run = await agent.next_run()
        await seen.reaches(WORKING)
        paid = await run.call("/shop/pay", {})
        sidecar.kill()
        sidecar.start("claim.before_commit=fail:1")

        assert (await wait_for(lambda: run.ask("next"), 60)).status_code == 409
        run.state = state
        sidecar.kill()
        sidecar.start()

        rerun = await agent.next_run()
        assert (await rerun.call("/shop/pay", {})).content == paid.content
        assert len(upstream.calls) == 1
