"""A stalled store on one host strands no task and does not stop the others."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from tests.hosts.support.cluster import cluster, completed, journal, verify
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

TEXT = "steps=12 pace=0.01 hold=6"
ORPHANS = 12


async def test_a_host_with_a_stalled_disk_reports_it_and_blocks_no_other(stage: Stage, tmp_path: Path) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    frozen = tmp_path / "frozen"
    a, b, c = hosts = cluster(stage, agents, {"b": f"store.before_begin=hold-while:{frozen}"})
    await stage.ready()
    seen = stage.send(b, TEXT)
    await seen.at_least(5)
    frozen.touch()
    for host in (a, c):
        fresh = stage.send(host, "steps=3 pace=0.01")
        await fresh.ended()
        as_if_nothing_had_happened(fresh, steps(3), whole(3))
    await wait_for(partial(reports_store_problem, stage, b), 20)
    answer = await stage.rpc(b, "SendMessage", message("steps=2"))  # handed to a host that can begin it
    assert answer.get("task", answer)["status"]["state"] == COMPLETED
    frozen.unlink()
    await stage.ready()
    stage.go()
    for host in hosts:
        await wait_for(partial(completed, stage, host, seen.task_id))
    await verify(stage, hosts)


async def reports_store_problem(stage: Stage, host: SidecarProcess) -> bool:
    """Not ready, for its store."""
    return any("has not completed" in reason for reason in await stage.reasons(host))


@pytest.mark.matrix
async def test_reads_that_fail_now_and_then_leave_no_orphan_of_a_host_that_died(
    stage: Stage, tmp_path: Path
) -> None:
    """One in three fails at both hosts that are left, until they have recovered what the third one ran."""
    agents = [stage.agent("long") for _ in range(3)]
    worn = tmp_path / "worn"
    failing = f"store.before_read=fail-some-while:{worn}"
    a, b, c = hosts = cluster(stage, agents, {"b": failing, "c": failing})
    await stage.ready()
    seen = [stage.send(a, TEXT) for _ in range(ORPHANS)]
    await asyncio.gather(*(each.at_least(5) for each in seen))
    worn.touch()
    a.kill()
    agents[0].kill()
    stage.go()
    tasks = [each.task_id for each in seen]
    for host in (b, c):  # their files are read: what they would answer fails as well
        await wait_for(partial(_all_end, stage, host, [*tasks]), 60, f"{host.name} knows how every task ended")
    counted = [await stage.metric(host, f"{what}_failures") for host in (b, c) for what in ("sweep", "recovery")]
    assert sum(counted) > 0
    worn.unlink()
    agents[0].start()
    a.start()
    await stage.ready()
    for task in tasks:
        for host in hosts:
            await wait_for(partial(completed, stage, host, task))
            (artifact,) = (await stage.task(host, task))["artifacts"]
            assert "".join(part["text"] for part in artifact["parts"]) == whole(12)
    await verify(stage, hosts)


async def _all_end(stage: Stage, at: SidecarProcess, tasks: list[str]) -> bool:
    """Whether a host's file has the ends of all of these; what was found is not read again."""
    while tasks and Handoff.fold(tasks[-1], await journal(stage, at, tasks[-1])).state is State.COMPLETED:
        tasks.pop()
    return not tasks
