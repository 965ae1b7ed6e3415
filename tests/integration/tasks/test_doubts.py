"""A doubt at the end of a turn is a review, however the agent ends that turn."""

from __future__ import annotations

import json

import pytest

from bridge.journal import Kind
from tests.integration.support.puppet import Run, Upstream, puppet_behind_sidecar
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import wait_for


async def only_in_its_task(run: Run) -> None:
    run.state = COMPLETED
    await run.streams[-1].end()


async def by_closing_its_stream(run: Run) -> None:
    artifact = {"artifactId": "a", "parts": [{"text": "nothing bought"}]}
    ids = {"taskId": run.id, "contextId": run.task["contextId"]}
    await run.streams[-1].event({"artifactUpdate": {**ids, "artifact": artifact, "lastChunk": True}})
    del run.puppet.runs[run.id]
    await run.streams[-1].end()


@pytest.mark.sampled
@pytest.mark.parametrize("ends", [Run.finish, only_in_its_task, by_closing_its_stream])
async def test_a_rerun_that_leaves_an_effect_unused_is_reviewed_even_in_its_last_attempt(stage, ends):
    options = {"agent__omits_terminal_status": True, "takeover__attempts_max": 2}
    async with (
        RawAgent(Upstream()) as shop,
        puppet_behind_sidecar(stage, shop.url, **options) as (puppet, sidecar),
    ):
        await stage.ready(sidecar)
        seen, run = stage.send(sidecar, "buy"), await puppet.next_run()
        await wait_for(lambda: seen.task_id)
        await run.call("/shop/buy", {})
        run.crash()
        await ends(await puppet.next_run())

        async def outcomes():
            kinds = (Kind.REVIEW, Kind.COMPLETED, Kind.FAILED)
            return [each for each in await stage.journal(seen.task_id) if each.kind in kinds]

        [outcome] = await wait_for(outcomes)
        assert (outcome.kind, json.loads(outcome.body).get("reason")) == (Kind.REVIEW, "diverged")
