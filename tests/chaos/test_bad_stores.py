"""Intermittently failing and stalled stores: no process gives up, and no request waits for ever."""

from __future__ import annotations

import asyncio
import signal
from functools import partial
from pathlib import Path
from uuid import uuid4

import pytest

from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from tests.chaos.written import Journal, write_all
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, Play, status, stream, task
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.matrix import matrix

pytestmark = pytest.mark.chaos
GROUP = "raw"
ORPHANS = 250
DEAD = "5" * 32


async def all_end(stage: Stage, tasks: list[str]) -> bool:
    """Every one of these tasks has completed. What has been seen to is not read again."""
    while tasks and Handoff.fold(tasks[-1], await stage.journal(tasks[-1])).state is State.COMPLETED:
        tasks.pop()
    return not tasks


async def own_task(exchange: Exchange) -> None:
    """Each run has a task of its own: of two that have one, the later is taken for a part of the earlier."""
    own = str(uuid4())
    await stream(task(WORKING, id=own), status(COMPLETED, taskId=own))(exchange)


@pytest.mark.matrix
@pytest.mark.parametrize(
    "point", matrix(["store.before_read=fail:5", "store.before_commit=fail:3"], ci=["store.before_commit=fail:3"])
)
@pytest.mark.matrix
async def test_a_store_that_fails_now_and_then_leaves_no_orphan(stage: Stage, point: str) -> None:
    """One in five reads, or in three commits, fails for good: recovery cannot wait for a better time."""
    async with RawAgent(Play(SendStreamingMessage=own_task)) as agent:
        journals = [Journal(f"{number}", GROUP, "a", DEAD).claimed().bound(agent.url) for number in range(ORPHANS)]
        await write_all(stage.store, journals)
        a = stage.sidecar(agent.url, "a", failpoints=point)
        left = [journal.task for journal in journals]
        await wait_for(partial(all_end, stage, left), 120, "every orphan ends")
        failed = sum([await stage.metric(a, f"{what}_failures") for what in ("sweep", "recovery")])
        assert failed > 0
        assert a.alive
    await stage.verify()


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
