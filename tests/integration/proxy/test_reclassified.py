"""Calls that release 0.5.0 classified differently, across an upgrade."""

import pytest

from bridge.lifecycle.handoff import Handoff
from tests.hosts.support.release import release_0_5, run_from  # noqa: F401 - a fixture
from tests.integration.support.puppet import Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.replay_world import World


async def make_calls(run, time):
    answers = [
        await run.ask(f"it is {time}", tool_ids=["mail"]),
        await run.call("/shop/1/q?Action=SendMessage&MessageBody=hi", method="GET"),
        await run.call("/shop/collections/c/points", {"ids": [1]}),
    ]
    return [each.json()["text"] for each in answers]


@pytest.mark.matrix
async def test_recordings_of_0_5_0_answer_as_before(stage, release_0_5, monkeypatch):  # noqa: F811
    run_from(release_0_5, "o", monkeypatch)
    async with (
        RawAgent(upstream := Upstream()) as server,
        puppet_behind_sidecar(stage, server.url, name="o", record__masks="time") as (puppet, sidecar),
    ):
        await stage.ready()
        world = World(stage, sidecar, puppet, upstream)
        task, run = await world.begin()
        first = await make_calls(run, "10:00")
        sidecar.kill()
        run.crash()
        monkeypatch.undo()
        await stage.restart(sidecar)
        run = await puppet.next_run()
        assert (await make_calls(run, "10:05"), len(upstream.calls)) == (first, 3)
        await world.finish(task, run)

        task, run = await world.begin()
        await make_calls(run, "11:00")
        assert ["idempotency-key" in each.headers for each in upstream.calls[3:]] == [True, True, False]
        assert 11 in Handoff.fold(task, await stage.journal(task)).calls.further_formats
