"""A gateway in a cluster serves its group's card, and its streams survive the loss of any host."""

from __future__ import annotations

import asyncio
import signal
from functools import partial
from typing import Any

from bridge.jsontext import parse
from tests.hosts.membership.test_join import joined_gateway
from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.tasks.test_followups import assert_question

CARD = "/.well-known/agent-card.json"


async def _card(stage: Stage, at: SidecarProcess) -> Any:
    answer = await stage.web.get(at.url + CARD)
    return parse(answer.text.replace(at.url, "http://clients.example").encode()) if answer.is_success else None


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


async def test_a_gateways_card_is_its_groups_and_outlives_its_sidecars(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b, gateway = cluster(stage, [*agents, None])
    await stage.ready()
    card = await _card(stage, gateway)
    assert card is not None
    assert card == await _card(stage, a)
    for each in (a, b, gateway):
        each.kill()
    gateway.start()
    await wait_for(partial(_card, stage, gateway), what="a gateway alone serves the card that it had")
    assert await _card(stage, gateway) == card
    assert await stage.reasons(gateway)


async def test_requests_at_a_gateway_reach_the_owner(stage: Stage) -> None:
    agents = [stage.agent("input"), stage.agent("input")]
    *_, gateway = everyone = cluster(stage, [*agents, None])
    await stage.ready()
    first = stage.send(gateway, "questions=2")
    await assert_question(first, 1, 2)
    beside = stage.subscribe(gateway, first.task_id)
    second = stage.send(gateway, "one", taskId=first.task_id)
    await assert_question(second, 2, 2)
    third = stage.send(gateway, "two", taskId=first.task_id)
    await asyncio.gather(third.ended(), beside.ended())
    assert third.completed
    assert (third.text, beside.text) == ("2 answers, the last was two",) * 2
    other = stage.send(gateway, "questions=1")
    await assert_question(other, 1, 1)
    canceled = await stage.rpc(gateway, "CancelTask", {"id": other.task_id})
    assert canceled["status"]["state"] == "TASK_STATE_CANCELED"
    listed = await stage.rpc(gateway, "ListTasks", {})
    assert {task["id"] for task in listed["tasks"]} == {first.task_id, other.task_id}
    passed = await stage.web.get(f"{gateway.url}/their/own/page?x=1")
    assert (passed.status_code, passed.text) == (404, "Not Found")  # the agents' own words
    await verify(stage, everyone)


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
