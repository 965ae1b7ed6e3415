"""Takeovers that nobody needed: the tasks of three hosts run while others want every core of the machine."""

from __future__ import annotations

import asyncio
import os
import sys
import uuid

from benchmarks.figures import Figures
from benchmarks.hosts import Cluster, cluster
from benchmarks.load import Stream, send_body, stream
from benchmarks.scale import Scale
from benchmarks.stand import Stand
from tests.integration.support.processes import SidecarProcess

DEFAULT_MS = 3000
BRIEFER_MS = (1600, 800, 400, 200)
"""200 ms is the least that a sidecar takes."""
MARGIN = 10
"""The margin is the tenth part of a lease, as by default."""
CLIENTS, PACE_S = 6, 0.2
_BURN = "while True: pass"


async def loaded(stand: Stand, scale: Scale, figures: Figures) -> None:
    """Tasks on three hosts beside a busy loop for each core: with the default lease, and with briefer ones."""
    figures.open("strain.takeovers", "False takeovers with all cores busy", "takeovers", more_is_better=False)
    figures.open("strain.lapses", "Expired sessions with all cores busy", "lapses", more_is_better=False)
    for lease_ms in (DEFAULT_MS, *BRIEFER_MS[: scale.briefer]):
        seconds = scale.strain_s if lease_ms == DEFAULT_MS else scale.strain_s / 3
        takeovers, lapses = await _under_strain(stand, lease_ms, seconds)
        way = f"lease of {lease_ms:,} ms, {seconds:g} s"
        figures.add("strain.takeovers", way, takeovers)
        figures.add("strain.lapses", way, lapses)


def with_default(figures: Figures) -> float | None:
    """False takeovers with the default lease."""
    group = figures.groups.get("strain.takeovers")
    return None if group is None else sum(next(iter(group.ways.values())))


async def _under_strain(stand: Stand, lease_ms: int, seconds: float) -> tuple[float, float]:
    lease = {"lease__ttl_ms": lease_ms, "lease__margin_ms": max(20, lease_ms // MARGIN)}
    hosts = await cluster(stand, [stand.sdk("steady"), stand.sdk("steady")], **lease)
    sidecars = [*(sidecar for _, sidecar in hosts.pairs), hosts.gateway]
    cores = os.sched_getaffinity(0)
    burning = [await asyncio.create_subprocess_exec(sys.executable, "-c", _BURN) for _ in cores]
    try:
        before = [await _total(stand, sidecars, name) for name in ("takeovers", "lapses")]
        clients = [await _client(hosts, seconds) for _ in range(CLIENTS)]
        await asyncio.gather(*(asyncio.wait_for(client.over, 3 * seconds + 60) for client in clients))
        if not all(client.complete for client in clients):
            raise SystemExit(f"a stream under a lease of {lease_ms} ms ended without completing")
        after = [await _total(stand, sidecars, name) for name in ("takeovers", "lapses")]
    finally:
        for each in burning:
            each.kill()
            await each.wait()
    for process in [*(agent for agent, _ in hosts.pairs), *sidecars]:
        process.kill()
        stand.processes.remove(process)
    # The gateway that takes a task in hands it over at once: that one is needed.
    return after[0] - before[0] - CLIENTS, after[1] - before[1]


async def _client(hosts: Cluster, seconds: float) -> Stream:
    url = hosts.gateway.url + hosts.gateway.rpc_path
    text = f"steps={max(2, int(seconds / PACE_S))} pace={PACE_S}"
    return await stream(url, send_body("SendStreamingMessage", text, str(uuid.uuid4())))


async def _total(stand: Stand, sidecars: list[SidecarProcess], name: str) -> float:
    return sum([await stand.counted(each, name) for each in sidecars])
