"""A cluster on one machine, in which each host has its own sidecar, agent and store."""

from __future__ import annotations

import shutil
from collections.abc import Mapping, Sequence
from typing import Any

from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS
from bridge.consensus.voterset import Voters, VoterSets
from bridge.journal import Entry
from sidecar.testing.processes import AgentProcess
from sidecar.testing.stage import Stage as Theatre
from tests.integration.support import commands
from tests.integration.support.agents import free_port
from tests.integration.support.stage import SidecarProcess, Stage

BRIEF: dict[str, Any] = {"lease__ttl_ms": 800, "lease__margin_ms": 100}
LEASE: dict[str, Any] = {"lease__ttl_ms": LEASE_TTL_MS, "lease__margin_ms": LEASE_MARGIN_MS}


def cluster(
    stage: Stage,
    agents: Sequence[AgentProcess | str | None],
    failpoints: Mapping[str, str] | None = None,
    named: str = "peers",
    **options: Any,
) -> list[SidecarProcess]:
    """Start a sidecar for each agent, a gateway for each None: one another's peers, named a, b, c …

    Failpoints are given by name.
    """
    ports = [free_port() for _ in agents]
    peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
    given = {**BRIEF, named: peers, **options}
    started = []
    for agent, port, name in zip(agents, ports, "abcdefgh", strict=False):
        own = {**given, "store": f"sqlite:///{stage.directory / name}.db", "peer_port": port}
        points = (failpoints or {}).get(name, "")
        started.append(stage.gateway(name, **own) if agent is None else stage.sidecar(agent, name, points, **own))
    return started


def pair(stage: Stage, agents: Sequence[AgentProcess | None], **options: Any) -> list[SidecarProcess]:
    """Start two sidecars that are a pair, named a and b."""
    return cluster(stage, agents, named="pair", **options)


def lose_disk(stage: Stage, host: SidecarProcess) -> None:
    """Delete a host's files; its process has ended."""
    for file in stage.directory.glob(f"{host.name}.db*"):
        shutil.rmtree(file) if file.is_dir() else file.unlink()


async def completed(stage: Stage, at: SidecarProcess, task_id: str) -> bool:
    """Whether a host knows of a task that it has completed."""
    return await state_is(stage, at, task_id, "TASK_STATE_COMPLETED")


async def state_is(stage: Stage, at: SidecarProcess, task_id: str, state: str) -> bool:
    """Whether a host knows of a task that it is in this state."""
    task = await stage.task(at, task_id)
    return bool(task.get("status", {}).get("state") == state)


async def alive(stage: Stage, at: SidecarProcess, count: int) -> bool:
    """Whether a host takes so many for living, itself included."""
    page = (await stage.web.get(f"{at.control}/metrics")).text
    return f"dhp_sidecar_gossip_alive {count}.0" in page.splitlines()


async def verify(stage: Stage, sidecars: list[SidecarProcess]) -> None:
    """Every host's file holds what its chain says, and the hosts agree."""
    for each in sidecars:
        store, stage.store = stage.store, stage.directory / f"{each.name}.db"
        try:
            await Theatre.verify(stage)
        finally:
            stage.store = store


def another(
    stage: Stage, agent: AgentProcess, name: str, hosts: Sequence[SidecarProcess], **options: Any
) -> SidecarProcess:
    """Start one more host with an empty disk, whose peers are these hosts and itself."""
    port = free_port()
    known = [f"http://127.0.0.1:{each._env['DHP_SIDECAR_PEER_PORT']}" for each in hosts]
    own = {"peers": ",".join([*known, f"http://127.0.0.1:{port}"]), "peer_port": port}
    return stage.sidecar(
        agent, name, **{**BRIEF, "store": f"sqlite:///{stage.directory / name}.db", **own, **options}
    )


async def command(at: SidecarProcess, *arguments: str) -> tuple[int, str, str]:
    """(exit code, standard output, standard error) of ``dhp-sidecar cluster``, run by an operator on that host."""
    return await commands.command("cluster", *arguments, DHP_SIDECAR_CONTROL_PORT=at.control.rpartition(":")[2])


async def order(stage: Stage, at: SidecarProcess, action: str, what: str) -> dict[str, Any]:
    """What a host's control port answers to an order, as ``command`` gives it; without a process for it."""
    seen = (await stage.web.get(f"{at.control}/cluster")).json()
    said = {"action": action, "what": what, "cluster": seen["cluster"], "list": seen["list"]}
    answer: dict[str, Any] = (await stage.web.post(f"{at.control}/cluster/members", json=said, timeout=60)).json()
    return answer


async def journal(stage: Stage, at: SidecarProcess, task: str) -> list[Entry]:
    """A task's journal as the file of a host has it."""
    store, stage.store = stage.store, stage.directory / f"{at.name}.db"
    try:
        return await stage.journal(task)
    finally:
        stage.store = store


async def voters(stage: Stage, at: SidecarProcess, task: str) -> Voters:
    """Return a task's voters, as recorded in one host's store."""
    return VoterSets(((),)).apply(await journal(stage, at, task)).newest
