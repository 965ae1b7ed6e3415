"""Gateways and standbys that belong to a cluster without a vote of their own: ``--join``."""

from __future__ import annotations

import asyncio
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from tests.hosts.support.cluster import BRIEF, alive, cluster, completed, verify
from tests.integration.support.agents import free_port
from tests.integration.support.commands import command
from tests.integration.support.stage import AgentProcess, SidecarProcess, Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

GOSSIPED = 'dhp_sidecar_gossip_messages_total{side="sent"}'


def joined_gateway(
    stage: Stage, hosts: list[SidecarProcess], name: str = "gate", **options: Any
) -> SidecarProcess:
    """A gateway of a cluster, with a store of its own and no vote."""
    own = {
        "store": f"sqlite:///{stage.directory / name}.db",
        "peer_port": free_port(),
        "join": hosts[0]._env["DHP_SIDECAR_PEERS"],
    }
    return stage.gateway(name, **{**BRIEF, **own, **options})


def _at_work(agents: list[AgentProcess]) -> int:
    (at,) = [at for at, agent in enumerate(agents) if agent.journal()]
    return at


async def test_a_stream_through_a_joined_gateway_outlives_its_owners_host(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    hosts = cluster(stage, agents)
    gate = joined_gateway(stage, hosts)
    await stage.ready()
    seen = stage.send(gate, "steps=12 pace=0.01 hold=6", binding="HTTP+JSON")
    await seen.at_least(5)
    dead = _at_work(agents)
    hosts[dead].kill()
    agents[dead].kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    await wait_for(lambda: completed(stage, gate, seen.task_id))
    for words in ("review list", "dlq list", "tasks"):
        listed = await command(*words.split(), "--store", f"sqlite:///{stage.directory}/gate.db")
        assert (listed.status, listed.out, "keeps no journals" in listed.err) == (2, "", True)
    await verify(stage, [each for each in hosts if each.alive])


async def test_a_joined_gateway_is_no_member_and_cannot_be_joined(stage: Stage) -> None:
    hosts = cluster(stage, [stage.agent("long") for _ in range(3)])
    gate = joined_gateway(stage, hosts)
    await stage.ready()
    report = (await stage.web.get(f"{gate.control}/cluster")).json()
    voters = (await stage.web.get(f"{hosts[0].control}/cluster")).json()
    assert report["well"], report["wrong"]
    assert {each["name"] for each in report["members"]} == {"a", "b", "c"}
    assert report["cluster"] == voters["cluster"]
    assert report["list"] == voters["list"]
    assert {each["name"] for each in report["sessions"]} == {"a", "b", "c", "gate"}
    assert {each["name"]: each["role"] for each in voters["sessions"]}["gate"] == "gateway"
    assert {each["name"] for each in voters["members"]} == {"a", "b", "c"}
    page = (await stage.web.get(f"{gate.control}/metrics")).text
    assert "dhp_sidecar_cluster_joined 1" in page
    assert "dhp_sidecar_cluster_members_reached 3" in page
    lost = joined_gateway(stage, hosts, "lost", join=f"http://127.0.0.1:{gate._env['DHP_SIDECAR_PEER_PORT']}")

    async def told() -> bool:
        return any("--join" in each and "no voter" in each for each in await stage.reasons(lost))

    await wait_for(told, what="it says that its URLs lead to no voter")


def joined_standby(stage: Stage, hosts: list[SidecarProcess], agent: AgentProcess, name: str) -> SidecarProcess:
    """A sidecar of a cluster with an agent and a store of its own, and no vote."""
    own = {"store": f"sqlite:///{stage.directory / name}.db", "peer_port": free_port()}
    return stage.sidecar(agent, name, **{**BRIEF, **own, "join": hosts[0]._env["DHP_SIDECAR_PEERS"]})


async def test_a_joined_standby_goes_on_where_no_voter_has_an_agent_any_more(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(4)]
    hosts = cluster(stage, agents[:3])
    standby = joined_standby(stage, hosts, agents[3], "standby")
    await stage.ready()
    seen = stage.send(hosts[0], "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    beside = stage.subscribe(standby, seen.task_id)
    await beside.at_least(2)
    for each in agents[:3]:
        each.kill()
    stage.go()
    await asyncio.gather(seen.ended(), beside.ended())
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    assert beside.completed
    assert len(agents[3].journal()) == 1
    await wait_for(lambda: completed(stage, standby, seen.task_id))
    await verify(stage, hosts)


def _lines_to(*sidecars: SidecarProcess) -> list[int]:
    """How many connections each peer port has."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    there = Counter(int(row[1].partition(":")[2], 16) for row in rows if row[3] == "01")
    return [there[int(each._env["DHP_SIDECAR_PEER_PORT"])] for each in sidecars]


async def _gossiped(stage: Stage, at: SidecarProcess) -> float:
    page = (await stage.web.get(f"{at.control}/metrics")).text
    (sent,) = [line for line in page.splitlines() if line.startswith(GOSSIPED)]
    return float(sent.split()[-1])


@pytest.mark.matrix
async def test_a_joined_sidecar_connects_only_to_members(stage: Stage) -> None:
    """However many there are, another one costs those without a vote nothing."""
    hosts = cluster(stage, [stage.agent("long") for _ in range(3)])
    agent = stage.agent("long")
    await stage.ready()
    joined = [joined_standby(stage, hosts, agent, f"s{at}") for at in range(3)]
    joined.append(joined_gateway(stage, hosts))
    await stage.ready()
    for each in joined:
        await wait_for(partial(alive, stage, each, 7), what="it has heard of everybody")
    told = await _gossiped(stage, joined[0])

    async def more() -> bool:
        return await _gossiped(stage, joined[0]) > told + 8

    await wait_for(more, what="it has gossiped for a while")
    await wait_for(lambda: _lines_to(*joined) == [3] * 4, what="nobody but the members is connected to them")
