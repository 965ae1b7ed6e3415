"""Recovery with ``dhp-sidecar cluster force`` after a majority of hosts is lost for good."""

from __future__ import annotations

import asyncio
from functools import partial
from typing import Any

import pytest

from sidecar.testing.processes import AgentProcess
from tests.hosts.failures.test_takeover import marked
from tests.hosts.membership.test_add_remove import DONE, SHORT, settled
from tests.hosts.membership.test_logs import address
from tests.hosts.rpc.test_misconfiguration import refused
from tests.hosts.support.cluster import (
    BRIEF,
    another,
    cluster,
    command,
    completed,
    lose_disk,
    order,
    pair,
    verify,
    voters,
)
from tests.integration.ops.test_observability import logged
from tests.integration.support.agents import free_port
from tests.integration.support.recording import Recording
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.integration.tasks.test_followups import assert_question

TEXT = "steps=12 pace=0.01 hold=6"


async def _refuses(stage: Stage, a: SidecarProcess, action: str, what: str, why: str) -> bool:
    said = await order(stage, a, action, what)
    assert said["changed"] is False
    return bool(said["code"] == why)


async def _nothing_is_decided_alone(stage: Stage, a: SidecarProcess, known: Recording) -> None:
    """Reads are marked, new work is refused, and what gives up too little or too much is refused."""
    await wait_for(partial(marked, stage, a, known.task_id, "?1"))
    assert "error" in await stage.rpc(a, "SendMessage", message("steps=1"))
    # Until the lease of who was heard of has run out it may live.
    await wait_for(partial(_refuses, stage, a, "force", "b", "no_majority"))
    for action, what, why in (
        ("remove", "b", "no_majority"), ("force", "a,b,c", "nobody_left"), ("force", "b,x", "not_a_member"),
    ):  # fmt: skip
        assert await _refuses(stage, a, action, what, why), (action, what)
    status, out, err = await command(a, "force", "--lost", "b,c")
    assert (status, err) == (1, ""), out
    assert "NOTHING WAS DONE" in out
    assert "of the 3 tasks here 3 may lack their last entries" in out
    assert (await _report(stage, a))["list"] == 1


async def _report(stage: Stage, at: SidecarProcess) -> dict[str, Any]:
    found: dict[str, Any] = (await stage.web.get(f"{at.control}/cluster")).json()
    return found


async def _new_hosts(stage: Stage, a: SidecarProcess, **options: Any) -> list[SidecarProcess]:
    hosts = [a]
    for name in "de":
        hosts.append(another(stage, stage.agent("long"), name, hosts, **options))
        assert "code" not in await order(stage, a, "add", address(hosts[-1]))
    await wait_for(partial(settled, *hosts), 20, "every task has moved to the members")
    return hosts


@pytest.mark.matrix
async def test_two_of_three_hosts_are_destroyed_and_the_last_one_goes_on(stage: Stage) -> None:
    agents: list[AgentProcess] = [stage.agent(kind) for kind in ("long", "input", "long")]
    a, b, c = cluster(stage, agents, **SHORT)
    await stage.ready()
    finished, question = stage.send(c, "steps=5 pace=0.01"), stage.send(b, "questions=1")
    running = stage.send(c, TEXT)
    await asyncio.gather(finished.ended(), assert_question(question, 1, 1), running.at_least(5))
    tasks = [each.task_id for each in (finished, question, running)]
    await wait_for(partial(completed, stage, a, tasks[0]))
    assert await _refuses(stage, a, "force", "b,c", "still_answers")
    for each in (b, c, *agents[1:]):
        each.kill()
    lose_disk(stage, c)
    await _nothing_is_decided_alone(stage, a, finished)

    status, out, err = await command(a, "force", "--lost", "b,c", "--yes")
    assert (status, err) == (0, ""), out
    assert "done: version " in out
    await wait_for(partial(settled, a), 20, "every task is kept by who is left")
    seen = await _report(stage, a)
    (own,) = [each["voter"] for each in seen["members"] if each["member"]]
    assert seen["forced"][0]["by"]
    for task in tasks:
        assert await voters(stage, a, task) == (own,)
    # What was finished is read, what waits is answered, what ran goes on, and new work is taken.
    await wait_for(partial(marked, stage, a, tasks[0], None))
    stage.go()
    await wait_for(partial(completed, stage, a, tasks[2]))
    assert (await stage.task(a, tasks[1]))["status"]["state"] == "TASK_STATE_INPUT_REQUIRED"
    answered, new = stage.send(a, "steps=3 pace=0.01", taskId=tasks[1]), stage.send(a, "steps=3 pace=0.01")
    await asyncio.gather(answered.ended(), new.ended())
    assert answered.completed
    assert new.completed
    assert await stage.reasons(a) == []

    hosts = await _new_hosts(stage, a, **SHORT)
    for task in (*tasks, new.task_id):
        for host in hosts:
            assert len(await voters(stage, host, task)) == 3
            await wait_for(partial(completed, stage, host, task))

    # One of the two was not destroyed after all: it comes back with its disk, and hears why nobody wants it.
    b.start()
    assert await b.exited() == 1
    (told,) = [text for level, text in logged(b, "was declared lost") if level == "critical"]
    assert "start with an empty one" in told
    assert await refused(stage, a, "peers_refused", "lost") >= 1
    assert logged(a, "which calls itself b,", "declared lost")
    seen = await _report(stage, a)
    assert (seen["well"], seen["change"]) == (True, DONE), seen["wrong"]
    await verify(stage, hosts)


async def test_a_host_of_a_pair_that_is_gone_for_good_is_replaced_by_one_somewhere_else(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    a, b = pair(stage, agents)
    await stage.ready()
    finished, running = stage.send(b, "steps=3 pace=0.01"), stage.send(b, TEXT)
    await asyncio.gather(finished.ended(), running.at_least(5))
    for each in (b, agents[1]):
        each.kill()
    lose_disk(stage, b)
    stage.go()  # what the lost host had taken in is kept here, and needs nobody else
    await wait_for(partial(completed, stage, a, running.task_id))
    assert await _refuses(stage, a, "force", "b", "pair")
    a.kill()
    port = free_port()
    both = f"http://127.0.0.1:{a._env['DHP_SIDECAR_PEER_PORT']},http://127.0.0.1:{port}"
    a._env["DHP_SIDECAR_PAIR"] = both
    a.start()
    own: dict[str, Any] = {"store": f"sqlite:///{stage.directory / 'c'}.db", "pair": both, "peer_port": port}
    c = stage.sidecar(stage.agent("long"), "c", **BRIEF, **own)
    await stage.ready(a, c)
    for each in (a, c):
        for task in (finished.task_id, running.task_id):
            assert await completed(stage, each, task)
        new = stage.send(each, "steps=3 pace=0.01")
        await new.ended()
        assert new.completed
    await verify(stage, [a, c])
