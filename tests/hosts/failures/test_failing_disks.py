"""A stalled store on one host strands no task and does not stop the others."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from tests.hosts.support.cluster import cluster, completed, verify
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

TEXT = "steps=12 pace=0.01 hold=6"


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
