"""Intermittently failing and stalled stores: no process gives up, and no request waits for ever."""

from __future__ import annotations

import asyncio
import signal
from functools import partial
from pathlib import Path

import pytest

from tests.integration.support.scripted import COMPLETED, WORKING
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

pytestmark = pytest.mark.chaos


async def test_a_stalled_writer_is_reported_and_accepts_nothing(stage: Stage, tmp_path: Path) -> None:
    """No write fails: none comes back. What was under way goes on where it was once the writer moves again."""
    agent = stage.agent("long")
    frozen = tmp_path / "frozen"
    a = stage.sidecar(agent, "a", failpoints=f"store.before_begin=hold-while:{frozen}")
    idle = stage.sidecar(agent, "idle", failpoints=f"store.before_begin=hold-while:{frozen}")
    await stage.ready()
    seen = stage.send(a, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    before = await stage.task_ids()
    frozen.touch()
    params = message("steps=2 pace=0.01")
    answers = await asyncio.gather(*(stage.rpc(each, "SendMessage", params) for each in (a, idle)))
    for answer in answers:
        assert answer["error"]["code"] == -32603, answer
        assert answer["error"]["data"][0]["metadata"]["retryable"] == "true"
    await asyncio.gather(*(wait_for(partial(reports_store_problem, stage, each)) for each in (a, idle)))
    assert "has not completed" in (await stage.rpc(a, "SendMessage", message("steps=2")))["error"]["message"]
    assert (await stage.task(a, seen.task_id))["status"]["state"] == WORKING
    assert await stage.task_ids() == before
    idle.signal(signal.SIGTERM)
    await idle.exited()  # it waits no longer than clients do
    frozen.unlink()
    await stage.ready(a)
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    again = await stage.rpc(a, "SendMessage", params)
    assert again["task"]["status"]["state"] == COMPLETED
    await stage.verify()


async def reports_store_problem(stage: Stage, sidecar: SidecarProcess) -> bool:
    """Not ready, for its store."""
    return any("has not completed" in reason for reason in await stage.reasons(sidecar))
