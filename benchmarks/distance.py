"""Hosts with a network between them that can be cut or far: a network namespace each, and a switch of our own.

Two hosts have an agent beside their sidecar, the third is a gateway; clients are beside the gateway.
"""

from __future__ import annotations

import asyncio
import random
import subprocess
import time
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

from benchmarks.figures import Figures
from benchmarks.hosts import Cluster, commits
from benchmarks.scale import Scale
from benchmarks.stand import Agent, Sidecar, Stand
from benchmarks.takeovers import heard_of, measured, started
from sidecar.tools.chaos.network import CLEAR, CUT, Hosts, LinkQuality
from tests.integration.support.processes import AgentProcess, SidecarProcess, wait_for

NAMES = ("a", "b", "gate")
PORT, CONTROL_PORT, PEER_PORT = 8470, 8472, 8473
REGIONS_S = 0.04
"""One way between two regions: 80 ms there and back. Steps of tasks take as long: none ends before its kill."""


async def link_down(stand: Stand, scale: Scale, figures: Figures, chance: random.Random) -> None:
    """The cable of a host is pulled while its agent works; all of it lives on, and nobody hears of it."""
    figures.open("link.resumed", "Link down until another host's agent has the task", "ms", more_is_better=False)
    async with _hosts(stand, chance) as (network, cluster):
        for _ in range(scale.takeovers):
            executing, standby, client = await started(cluster.pairs, cluster.gateway, chance, REGIONS_S)
            lost = NAMES[cluster.pairs.index(executing)]
            heard, cut_at = len(standby[0].journal()), time.time()
            _between(network, [lost], CUT)
            await wait_for(partial(heard_of, standby[0], heard), 30, "the standby's agent has the task")
            figures.add("link.resumed", "each", (standby[0].journal()[heard]["t"] - cut_at) * 1e3)
            await asyncio.wait_for(client.over, 60)
            if not client.complete:
                raise SystemExit("the client's stream did not go on after the link was down")
            _between(network, [lost], CLEAR)
            await stand.ready(*_sidecars(cluster))


async def regions(stand: Stand, scale: Scale, figures: Figures, chance: random.Random) -> None:
    """Three voters in three regions: what a commit takes, and a takeover when an agent or its whole host dies."""
    figures.open(
        "wan.commit", "Three regions, 80 ms apart: an append until it is durable", "ms", more_is_better=False
    )
    figures.open(
        "wan.resumed", "Three regions: SIGKILL until another agent has the task", "ms", more_is_better=False
    )
    figures.open("wan.event", "Three regions: SIGKILL until the client's next event", "ms", more_is_better=False)
    async with _hosts(stand, chance) as (network, cluster):
        _between(network, NAMES, LinkQuality(delay_s=REGIONS_S))
        for part, seconds in (await commits(stand, cluster.pairs[0][1], scale.paced)).items():
            figures.add("wan.commit", part, seconds * 1e3)
        for way in ("agent", "host"):
            for _ in range(scale.takeovers):
                executing, standby, client = await started(cluster.pairs, cluster.gateway, chance, REGIONS_S)
                victims = executing if way == "host" else executing[:1]
                await measured(figures, way, victims, standby[0], client, "wan")
                for process in victims:
                    process.start()
                await stand.ready(*_sidecars(cluster))


@asynccontextmanager
async def _hosts(stand: Stand, chance: random.Random) -> AsyncIterator[tuple[Hosts, Cluster]]:
    network = Hosts(NAMES, chance.randrange(1 << 30))
    peers = ",".join(f"http://{network.addresses[name]}:{PEER_PORT}" for name in NAMES)
    kinds = (Agent, Sidecar)
    for kind in kinds:
        kind.popen = staticmethod(network.popen)

    def sidecar(host: str, agent: AgentProcess | None, rpc_path: str) -> SidecarProcess:
        network.namespaces[stand.next_name("sidecar")] = network.namespaces[host]
        options = {
            "host": network.addresses[host], "port": PORT, "control_port": CONTROL_PORT, "peer_port": PEER_PORT,
            "peers": peers, "cluster_secret": "of this measurement alone", "insecure": True,
        }  # fmt: skip
        return stand.sidecar(agent, host, rpc_path, **options)

    def agent(host: str) -> AgentProcess:
        network.namespaces[stand.next_name("steady")] = network.namespaces[host]
        return stand.sdk("steady")

    try:
        agents = {host: agent(host) for host in NAMES[:2]}
        pairs = [(each, sidecar(host, each, "")) for host, each in agents.items()]
        cluster = Cluster(pairs, sidecar(NAMES[2], None, pairs[0][0].rpc_path), peers)
        await stand.ready(*_sidecars(cluster))  # agents listen where only their sidecars are
        yield network, cluster
    finally:
        for process in stand.processes:
            process.kill()
        network.close()
        for kind in kinds:
            kind.popen = staticmethod(subprocess.Popen)


def _sidecars(cluster: Cluster) -> list[SidecarProcess]:
    return [*(sidecar for _, sidecar in cluster.pairs), cluster.gateway]


def _between(network: Hosts, hosts: Sequence[str], way: LinkQuality) -> None:
    """What becomes of frames between these hosts and all the others, both ways; clients reach their gateway."""
    network.switch.set(hosts, NAMES, way)
    network.switch.set(NAMES, hosts, way)
