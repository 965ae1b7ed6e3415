"""Adding and removing hosts of a running cluster with ``dhp-sidecar cluster add`` and ``remove``."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import httpx

from tests.hosts.membership.test_cluster_show import report
from tests.hosts.membership.test_logs import address
from tests.hosts.support.cluster import another, cluster, command, completed, verify, voters
from tests.integration.support.stage import SidecarProcess, Stage, wait_for
from tests.integration.tasks.test_followups import assert_question

DONE = {"settled": True, "lacking": [], "left": 0, "asked": []}
SHORT: dict[str, Any] = {"journal__idempotency_window_s": 2, "journal__unacknowledged_s": 2}
"""For twice as long a list that was replaced is asked for repeats: until then new work needs both majorities."""

TEXT = "steps=12 pace=0.01 hold=6"


async def settled(*hosts: SidecarProcess) -> bool:
    """Asks the control ports: ``cluster show`` would start an interpreter for each poll."""
    async with httpx.AsyncClient(timeout=30) as web:
        seen = [(await web.get(f"{each.control}/cluster")).json() for each in hosts]
    return all(each["well"] and each["change"] == DONE for each in seen)


async def _ids(at: SidecarProcess) -> dict[str, str]:
    return {each["name"]: each["voter"] for each in (await report(at))[1]["members"] if each["reached"]}


async def test_a_dead_host_is_replaced_and_any_of_the_three_may_die_then(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("input"), stage.agent("long")]
    a, b, c = cluster(stage, agents, **SHORT)
    await stage.ready()
    dead = (await _ids(a))["c"]
    finished, question = stage.send(a, "steps=5 pace=0.01"), stage.send(b, "questions=1")
    running = stage.send(a, TEXT)
    await asyncio.gather(finished.ended(), assert_question(question, 1, 1), running.at_least(5))
    c.kill()
    agents[2].kill()
    d = another(stage, stage.agent("long"), "d", (a, b, c), **SHORT)
    status, out, err = await command(a, "add", address(d))
    assert (status, err) == (0, ""), out
    assert out.startswith("done: version ")
    status, out, err = await command(b, "remove", dead)
    assert (status, err) == (0, ""), out
    await wait_for(partial(settled, a, b, d), 20, "every task has moved to the members")
    ids = await _ids(d)
    assert sorted(ids) == ["a", "b", "d"]
    for task in (finished.task_id, question.task_id, running.task_id):
        for host in (a, b, d):
            assert set(await voters(stage, host, task)) == {*ids.values()}, f"{task} at {host.name}"
    # The one that is killed is the owner; of those that are left one has never known the first list's third host.
    a.kill()
    agents[0].kill()
    stage.go()
    await wait_for(partial(completed, stage, d, running.task_id))
    assert (await stage.task(d, question.task_id))["status"]["state"] == "TASK_STATE_INPUT_REQUIRED"
    new = stage.send(d, "steps=5 pace=0.01")
    await new.ended()
    assert new.completed
    a.start()
    await wait_for(partial(completed, stage, a, running.task_id))
    b.kill()
    for task in (finished.task_id, running.task_id, new.task_id):
        await wait_for(partial(completed, stage, a, task))
        await wait_for(partial(completed, stage, d, task))
    await verify(stage, [a, d])
