"""Forks in a cluster, on Postgres, beside the last release, and after a kill while they are copied."""

from __future__ import annotations

import httpx
import pytest

from tests.hosts.support.release import run_from
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import wait_for


@pytest.fixture
async def upstream():
    async with RawAgent(script := Upstream()) as server:
        script.url = server.url
        yield script


async def calls(run):
    return [each.content for each in (await run.ask("plan"), await run.call("/shop/pay", {}))]


async def failed_task(stage, puppet, sidecar):
    seen = stage.send(sidecar, "pay")
    run = await puppet.next_run()
    await seen.reaches(WORKING)
    recorded = await calls(run)
    await run.finish("TASK_STATE_FAILED")
    await seen.ended()
    return seen.task_id, recorded


async def fork(stage, sidecar, task):
    order = {"task": task, "action": "fork"}
    return (await stage.web.post(f"{sidecar.control}/tasks", json=order, timeout=60)).json()["fork"]


async def reaches(stage, sidecar, task, state):
    async def has_it():
        return (await stage.task(sidecar, task)).get("status", {}).get("state") == state

    await wait_for(has_it)


async def test_a_fork_that_a_kill_has_cut_short_never_runs(stage, upstream):
    async with puppet_behind_sidecar(stage, upstream.url) as (puppet, sidecar):
        await stage.ready()
        task, _ = await failed_task(stage, puppet, sidecar)
        sidecar.kill()
        sidecar.start("accept.after_commit=kill")
        await stage.ready()
        with pytest.raises(httpx.TransportError):
            await fork(stage, sidecar, task)
        await sidecar.exited()
        await stage.restart(sidecar)
        [cut] = {*await stage.task_ids()} - {task}
        await reaches(stage, sidecar, cut, "TASK_STATE_FAILED")
        refused = await stage.web.post(f"{sidecar.control}/tasks", json={"task": cut, "action": "fork"})
        assert (refused.json()["code"], len(puppet.runs)) == ("cut_short", 1)
        await stage.verify()


async def test_release_0_6_leaves_a_fork(stage, upstream, release_0_6, monkeypatch):
    run_from(release_0_6, "b", monkeypatch)
    async with (
        puppet_behind_sidecar(stage, upstream.url, name="a") as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, name="b") as (second, old),
    ):
        await stage.ready()
        task, _ = await failed_task(stage, first, owner)
        await fork(stage, owner, task)
        await first.next_run()
        owner.kill()
        await wait_for(lambda: any("recovery failed" in line for line in old.lines()))
        assert not second.runs
        old.kill()
        old.log.write_text("")  # its tracebacks are expected
