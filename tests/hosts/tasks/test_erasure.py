"""Every host erases its copy of a task, including one that was down when the erasure was ordered."""

from __future__ import annotations

import json
from collections.abc import Sequence

import pytest

from sidecar.testing.processes import AgentProcess
from tests.contract.support.readers import open_reader
from tests.hosts.support.cluster import cluster, completed, pair, verify
from tests.integration.ops.test_admin_commands import order
from tests.integration.store.test_erasure import files_with
from tests.integration.support.stage import SidecarProcess, Stage, wait_for

SAID = "steps=3 pace=0.01 ada-lovelace"


def copies(stage: Stage, *hosts: SidecarProcess) -> list[str]:
    """Hosts in whose files the task's content stands."""
    return [each.name for each in hosts if files_with(stage.directory, f"{each.name}.db", "ada-lovelace")]


async def erase(stage: Stage, host: SidecarProcess, task: str) -> list[str]:
    """Have a task erased, asked at a host's own file: addresses of hosts that are away."""
    stage.store = stage.directory / f"{host.name}.db"
    status, out = await order(stage, host, "erase", task, "--yes", "--json")
    assert status == 0, out
    said = json.loads(out)
    assert said["state"] == "erased"
    return list(said["away"])


async def restart_agents(stage: Stage) -> None:
    """An erasure does not reach an agent, which answers for the tasks that it has."""
    for agent in (each for each in stage.processes if isinstance(each, AgentProcess)):
        agent.kill()
        await stage.restart(agent)


async def forgotten(stage: Stage, hosts: Sequence[SidecarProcess], task: str) -> bool:
    """Whether a task does not exist for clients of these hosts; one may know its end by heart for ten seconds."""
    answers = [await stage.rpc(each, "GetTask", {"id": task}) for each in hosts]
    return all(answer.get("error", {}).get("code") == -32001 for answer in answers)


@pytest.mark.matrix
async def test_a_host_that_was_away_erases_its_copy_when_it_is_back(stage: Stage) -> None:
    a, b, c = cluster(stage, [stage.agent("long"), stage.agent("long"), None])
    await stage.ready()
    seen = stage.send(a, SAID)
    await seen.ended()

    async def everywhere() -> bool:
        return all([await completed(stage, each, seen.task_id) for each in (a, b, c)])

    await wait_for(everywhere, 30, "all hosts know the end")
    c.kill()
    assert len(await erase(stage, b, seen.task_id)) == 1
    assert copies(stage, a, b, c) == ["c"]
    c.start()
    await stage.ready(c)
    await wait_for(lambda: copies(stage, c) == [], 30, "the host that was away has erased it")
    await restart_agents(stage)
    await wait_for(lambda: forgotten(stage, (a, b, c), seen.task_id), 30, "nobody answers from memory any more")
    await verify(stage, [a, b, c])


async def test_a_pair_erases_both_copies(stage: Stage) -> None:
    a, b = pair(stage, [stage.agent("long"), stage.agent("long")])
    await stage.ready()
    seen = stage.send(a, SAID)
    await seen.ended()
    assert copies(stage, a, b) == ["a", "b"]
    stage.store = stage.directory / "b.db"
    with open_reader(stage.directory / "a.db"):
        status, out = await order(stage, b, "erase", seen.task_id, "--yes")
        assert (status, "NOT FINISHED  erasure_pending" in out, copies(stage, a, b)) == (1, True, ["a"])
    assert await erase(stage, b, seen.task_id) == []
    assert copies(stage, a, b) == []
    await restart_agents(stage)
    await wait_for(lambda: forgotten(stage, (a, b), seen.task_id), 30, "nobody answers from memory any more")
    await verify(stage, [a, b])
