"""Recorded calls between sidecars of different releases, or with different options."""

import os

import pytest

from tests.hosts.support.release import run_from
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING
from tests.integration.support.stage import wait_for

MCP = {"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": {"name": "pay"}}


@pytest.fixture
async def upstream():
    async with RawAgent(script := Upstream()) as server:
        script.url = server.url
        yield script


async def calls(run):
    answers = (
        await run.ask("plan", stream=True),
        await run.call("/shop/mcp", MCP),
        await run.call("/shop/a/pay", {}),
    )
    return [answers[0].content, answers[1].json(), answers[2].content]


async def test_the_previous_releases_recordings_are_replayed(stage, upstream, release_0_6, monkeypatch):
    run_from(release_0_6, "a", monkeypatch)
    async with (
        puppet_behind_sidecar(stage, upstream.url, name="a") as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, name="b") as (second, _),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        await seen.reaches(WORKING)
        recorded = await calls(run)
        owner.kill()
        assert await calls(await second.next_run()) == recorded
        assert len(upstream.calls) == 3


async def test_release_0_6_leaves_a_task_that_it_would_misread(stage, upstream, release_0_6, monkeypatch):
    async def pay(run):
        return (await run.call("/shop/pay", {})).content

    run_from(release_0_6, "b", monkeypatch)
    async with (
        puppet_behind_sidecar(stage, upstream.url, name="a") as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, name="b") as (second, old),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        await seen.reaches(WORKING)
        paid = await pay(run)
        owner.kill()
        await wait_for(lambda: any("recovery failed" in line for line in old.lines()))
        assert (await stage.kinds(seen.task_id)).count("claimed") == 1
        first.runs.clear()
        owner.start()
        assert await pay(await first.next_run()) == paid
        assert not second.runs
        old.kill()
        old.log.write_text("")  # its tracebacks are expected


async def test_a_standby_that_does_not_record_asks_before_it_repeats_an_effect(stage, upstream):
    async with (
        puppet_behind_sidecar(stage, upstream.url) as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, record__disabled=True) as (second, _),
    ):
        await stage.ready()
        seen = stage.send(owner, "pay")
        run = await first.next_run()
        await seen.reaches(WORKING)
        await run.call("/shop/pay", {})
        owner.kill()

        async def review():
            return (await stage.handoff(seen.task_id)).review

        assert (await wait_for(review))["reason"] == "not_recorded_here"
        assert not second.runs


@pytest.mark.parametrize("on_postgres", [False, True])
async def test_release_0_6_leaves_a_task_that_has_a_workspace(
    stage, upstream, release_0_6, monkeypatch, request, on_postgres
):
    run_from(release_0_6, "b", monkeypatch)
    if on_postgres:
        stage.store_url = request.getfixturevalue("postgres_url")
    files = {"workspace": stage.directory / "files", "workspace__state_directory": stage.directory / "state"}
    files["workspace"].mkdir()
    (data := files["workspace"] / "data").write_bytes(content := os.urandom(50_000))  # a shared body
    async with (
        puppet_behind_sidecar(stage, upstream.url, name="a", **files) as (first, owner),
        puppet_behind_sidecar(stage, upstream.url, name="b") as (second, old),
    ):
        await stage.ready()
        seen = stage.send(owner, "edit")
        await first.next_run()
        await seen.reaches(WORKING)
        owner.kill()
        await wait_for(lambda: any("recovery failed" in line for line in old.lines()))
        assert ((await stage.kinds(seen.task_id)).count("claimed"), second.runs) == (1, {})
        data.unlink()  # as on a new host; an edit after the kill would need a review
        first.runs.clear()
        owner.start()
        run = await first.next_run()
        assert data.read_bytes() == content
        await run.finish()

        async def has_completed():
            return "completed" in await stage.kinds(seen.task_id)

        await wait_for(has_completed)
        journal = (await stage.handoff(seen.task_id)).task_id  # that release knows no other id
        assert (await stage.task(old, journal))["status"]["state"] == COMPLETED
        await stage.verify()
