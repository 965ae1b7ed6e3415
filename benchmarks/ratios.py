"""Tasks per second of whole deployments, as ratios from one interleaved run of about four minutes.

    python -m benchmarks.ratios [--rounds N] [--seconds S] [--only LAYOUT …]

The workload is short streamed tasks: 10 chunks each, from 16 clients. The deployments take turns in every round,
and each ratio is the median of the rounds' ratios. ``make bench`` measures the same as its parts ``ratios`` and
``checkpoints``. Checkpoints are compared with DBOS's steps if DHP_BENCHMARKS_DBOS names a Python with DBOS.
"""

from __future__ import annotations

import argparse
import uuid
from collections.abc import Awaitable, Callable, Collection
from dataclasses import replace
from statistics import median
from typing import NamedTuple

import uvloop

from benchmarks import checkpoints
from benchmarks.figures import Figures
from benchmarks.hosts import cluster
from benchmarks.load import TERMINAL, Load, closed_loop, send_body
from benchmarks.scale import FULL, Scale
from benchmarks.stand import Stand, cpu_s, standing
from tests.integration.support.processes import AgentProcess, SidecarProcess

CLIENTS = 16
TEXT = "steps=10 pace=0 status=0 chunk=64"

ONE, SHARED_GATEWAY = "one sidecar", "gateway, shared store"
POSTGRES = "one sidecar on Postgres"
PEER_OWNER, PEER_GATEWAY = "three peers, at the owner", "three peers, at a gateway"
SDK, SDK_SQL, SDK_SIDECAR = "SDK agent alone", "SDK agent with its SQL task store", "SDK agent with a sidecar"


class Ratio(NamedTuple):
    """A target for the rate of one way, relative to that of another."""

    way: str
    of: str
    target: float
    group: str = "ratios.rate"

    def rounds(self, figures: Figures) -> list[float]:
        """The ratio in each round; empty if one of the ways was not measured."""
        rates = (figures.samples(self.group, each) for each in (self.way, self.of))
        return [mine / theirs for mine, theirs in zip(*rates, strict=False) if theirs]

    def value(self, figures: Figures) -> float | None:
        return median(rounds) if (rounds := self.rounds(figures)) else None


def _against_dbos(workers: int, target: float) -> Ratio:
    ours, theirs = (checkpoints.way(each, workers) for each in (checkpoints.OURS, checkpoints.THEIRS))
    return Ratio(ours, theirs, target, "checkpoints.rate")


RATIOS = (
    Ratio(SHARED_GATEWAY, ONE, 0.6),
    Ratio(PEER_GATEWAY, PEER_OWNER, 0.75),
    Ratio(SDK_SIDECAR, SDK, 0.8),
    Ratio(SDK_SIDECAR, SDK_SQL, 5),
    Ratio(POSTGRES, ONE, 0.6),
    _against_dbos(1, 3),
    _against_dbos(16, 5),
)


class Way(NamedTuple):
    """The process that clients call, and all the sidecars behind it."""

    entrance: AgentProcess | SidecarProcess
    sidecars: list[SidecarProcess]


Layout = Callable[[Stand], Awaitable[dict[str, Way]]]


async def _one_sidecar(stand: Stand) -> dict[str, Way]:
    sidecar = stand.sidecar(stand.canned(), "one")
    return {ONE: Way(sidecar, [sidecar])}


async def _on_postgres(stand: Stand) -> dict[str, Way]:
    if (server := stand.postgres()) is None:
        return {}
    sidecar = stand.sidecar(stand.canned(), server.create_database())
    return {POSTGRES: Way(sidecar, [sidecar])}


async def _shared_store(stand: Stand) -> dict[str, Way]:
    agents = [stand.canned(), stand.canned()]
    owners = [stand.sidecar(each, "shared") for each in agents]
    gateway = stand.sidecar(None, "shared", agents[0].rpc_path)
    return {SHARED_GATEWAY: Way(gateway, [*owners, gateway])}


async def _three_peers(stand: Stand) -> dict[str, Way]:
    hosts = await cluster(stand, [stand.canned(), stand.canned()])
    sidecars = [*(sidecar for _, sidecar in hosts.pairs), hosts.gateway]
    return {PEER_OWNER: Way(sidecars[0], sidecars), PEER_GATEWAY: Way(hosts.gateway, sidecars)}


async def _sdk_agents(stand: Stand) -> dict[str, Way]:
    sidecar = stand.sidecar(stand.sdk("long"), "sdk")
    with_store = stand.sdk("long", "--task-store", str(stand.directory / "tasks.db"))
    return {SDK: Way(stand.sdk("long"), []), SDK_SIDECAR: Way(sidecar, [sidecar]), SDK_SQL: Way(with_store, [])}


LAYOUTS: dict[str, Layout] = {
    "one": _one_sidecar,
    "postgres": _on_postgres,
    "shared": _shared_store,
    "peers": _three_peers,
    "sdk": _sdk_agents,
}


async def deployments(stand: Stand, scale: Scale, figures: Figures, only: Collection[str] = LAYOUTS) -> None:
    """Short streamed tasks through each deployment."""
    figures.open("ratios.rate", f"Streamed tasks of 10 chunks, {CLIENTS} clients", "tasks/s")
    figures.open("ratios.cpu", "CPU time of all sidecars", "ms/task", more_is_better=False)
    figures.open("ratios.commits", "Commits of all sidecars", "commits/task", more_is_better=False)
    ways: dict[str, Way] = {}
    for name in only:
        ways |= await LAYOUTS[name](stand)
        await stand.ready()
    for way in ways.values():
        await _tasks(way, scale.seconds)
    for _ in range(scale.rounds):
        for name, way in ways.items():
            cpu, commits = await _spent(stand, way)
            rate, tasks = await _tasks(way, 2 * scale.seconds)
            figures.add("ratios.rate", name, rate)
            if way.sidecars:
                cpu_after, commits_after = await _spent(stand, way)
                figures.add("ratios.cpu", name, (cpu_after - cpu) / tasks * 1e3)
                figures.add("ratios.commits", name, (commits_after - commits) / tasks)


async def _tasks(way: Way, seconds: float) -> tuple[float, int]:
    """Tasks per second and their number. All count, because the first ones are a large share of a slow way's."""
    load = await streamed_tasks(way.entrance, seconds=seconds)
    return load.rate, load.asked


async def streamed_tasks(
    entrance: AgentProcess | SidecarProcess, *, seconds: float = 3600, count: int | None = None,
    clients: int = CLIENTS,
) -> Load:  # fmt: skip
    """Runs the workload for some seconds or so many times, and exits if a task does not complete."""
    url = entrance.url + entrance.rpc_path
    load = await closed_loop(url, _message, connections=clients, seconds=seconds, count=count, wanted=TERMINAL)
    if load.refused:
        raise SystemExit(f"{url}: a task did not complete: {load.first_refusal[-300:]!r}")
    return load


def _message(_: int) -> bytes:
    return send_body("SendStreamingMessage", TEXT, str(uuid.uuid4()))


async def _spent(stand: Stand, way: Way) -> tuple[float, float]:
    return sum(map(cpu_s, way.sidecars)), sum(
        [await stand.gauge(each, "store_commits_total") for each in way.sidecars]
    )


async def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=FULL.rounds)
    parser.add_argument(
        "--seconds", type=float, default=2 * FULL.seconds, help="for each deployment in each round"
    )
    parts = [*LAYOUTS, "checkpoints"]
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    given, figures = parser.parse_args(), Figures()
    scale = replace(FULL, rounds=given.rounds, seconds=given.seconds / 2)
    async with standing() as stand:
        await deployments(stand, scale, figures, [name for name in given.only if name in LAYOUTS])
    if "checkpoints" in given.only:
        async with standing() as stand:
            await checkpoints.on_postgres(stand, scale, figures)
    for way in figures.groups["ratios.rate"].ways:
        rate, cpu, commits = (figures.median(f"ratios.{each}", way) for each in ("rate", "cpu", "commits"))
        costs = "" if cpu is None else f", sidecars' CPU {cpu:.2f} ms and {commits:.2f} commits per task"
        print(f"{way:<36}{rate:7.1f} tasks/s{costs}")
    for way in figures.groups["checkpoints.rate"].ways if "checkpoints.rate" in figures.groups else ():
        rate, cpu, server = (figures.median(f"checkpoints.{each}", way) for each in ("rate", "cpu", "server"))
        print(f"{way:<36}{rate:7.0f} per s, workers' CPU {cpu:.0f} µs and server's CPU {server:.0f} µs each")
    for each in RATIOS:
        if rounds := each.rounds(figures):
            verdict = "holds " if median(rounds) >= each.target else "MISSED"
            spread = f"{min(rounds):.2f} to {max(rounds):.2f}"
            print(f"{verdict}  {each.way} ÷ {each.of}: {median(rounds):.2f} ({spread}; target {each.target})")


if __name__ == "__main__":
    uvloop.run(main())
