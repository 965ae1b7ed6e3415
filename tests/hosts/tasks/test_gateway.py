"""A gateway in a cluster serves its group's card, and its streams survive the loss of any host."""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.hosts.membership.test_join import joined_gateway
from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import AgentProcess, Stage
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole


def _at_work(agents: list[AgentProcess]) -> int:
    (at,) = [at for at, agent in enumerate(agents) if agent.journal()]
    return at


async def test_a_stream_through_a_gateway_outlives_its_owners_host(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    *hosts, gateway = everyone = cluster(stage, [*agents, None])
    await stage.ready()
    seen = stage.send(gateway, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    dead = _at_work(agents)
    hosts[dead].kill()
    agents[dead].kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    assert len(agents[1 - dead].journal()) == 1
    await verify(stage, [each for each in everyone if each.alive])


async def test_a_gateway_lists_whichever_two_voters_stall(stage: Stage) -> None:
    hosts = cluster(stage, [stage.agent("long") for _ in range(3)])
    gateways = [joined_gateway(stage, hosts, f"gate-{number}") for number in range(2)]  # each has its own order
    await stage.ready()
    seen = stage.send(hosts[0], "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    for each in hosts[1:]:
        each.signal(signal.SIGSTOP)
    answers = await asyncio.gather(*(stage.rpc(each, "ListTasks", {}) for each in gateways))
    assert [[task["id"] for task in each["tasks"]] for each in answers] == [[seen.task_id]] * 2


@pytest.mark.parametrize("method", ["GetTask", "CancelTask"])
async def test_a_gateway_without_voters_refuses_after_one_wait_for_them(stage: Stage, method: str) -> None:
    """Waits in a row would outlast a stock client, which would get a timeout in place of the cause."""
    hosts = cluster(stage, [stage.agent("long") for _ in range(3)])
    gateway = joined_gateway(stage, hosts, "gate")
    await stage.ready()
    seen = stage.send(hosts[0], "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    assert (await stage.task(gateway, seen.task_id))["id"] == seen.task_id
    for each in hosts:
        each.signal(signal.SIGSTOP)
    answer = await stage.rpc(gateway, method, {"id": seen.task_id})
    assert "this task or message: 3 of 3 members do not answer" in answer["error"]["message"]
