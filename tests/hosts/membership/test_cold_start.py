"""Requests that arrive before a cluster has formed wait for it, for a bounded time."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from sidecar.testing.processes import CARD_PATH
from tests.hosts.support.cluster import LEASE, cluster
from tests.integration.support.agent_card import RPC_PATH
from tests.integration.support.agents import free_port
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for
from tests.matrix import matrix

QUICK = "steps=2 pace=0"
PATIENT: dict[str, Any] = {"agent__absent_timeout_s": 60, **LEASE}
LONGER_THAN_ANY_RETRY_S = 2.0


async def serves_card(stage: Stage, host: SidecarProcess) -> None:
    async def served() -> bool:
        return (await stage.web.get(host.url + CARD_PATH)).status_code == 200

    host.rpc_path = RPC_PATH
    await wait_for(served, 60, f"{host.name} serves its card")


async def requests_wait_for(stage: Stage, at: SidecarProcess, late: list[SidecarProcess]) -> None:
    """Requests of each kind are still open after a while, and are answered once the late hosts have started."""
    await serves_card(stage, at)
    streams = [stage.send(at, QUICK, binding=binding) for binding in ("JSONRPC", "HTTP+JSON")]
    unknown = {"id": "unknown"}
    asked = {"SendMessage": message(QUICK), "GetTask": unknown, "CancelTask": unknown, "ListTasks": {}}
    calls = [asyncio.ensure_future(stage.rpc(at, method, params, 60)) for method, params in asked.items()]
    await asyncio.wait(calls[:1], timeout=LONGER_THAN_ANY_RETRY_S)
    assert not calls[0].done(), calls[0].result()
    for host in late:
        host.start()
    sent, got, canceled, listed = await asyncio.gather(*calls)
    assert sent["task"]["status"]["state"] == COMPLETED
    assert got["error"]["code"] == canceled["error"]["code"] == -32001
    assert "tasks" in listed
    for seen in streams:
        await seen.ended()
        assert seen.completed, seen


@pytest.mark.parametrize("entry", matrix(["host", "gateway", "joined", "pair"], ci=["gateway", "pair"]))
@pytest.mark.sampled
async def test_requests_wait_for_the_first_start_and_for_a_restart_of_all_hosts(stage: Stage, entry: str) -> None:
    agent = stage.agent("long")
    await stage.ready()
    if entry == "pair":
        hosts = cluster(stage, [agent, agent], named="pair", **PATIENT)
    else:
        hosts = cluster(stage, [agent, None if entry == "gateway" else agent, agent], **PATIENT)
    hosts[-1].kill()
    at = hosts[entry == "gateway"]
    if entry == "joined":
        own = {"store": f"sqlite:///{stage.directory}/joined.db", "peer_port": free_port()}
        at = stage.sidecar(agent, "joined", join=hosts[0]._env["DHP_SIDECAR_PEERS"], **own, **PATIENT)
    await requests_wait_for(stage, at, hosts[-1:])
    await stage.ready()
    assert (await stage.rpc(at, "ListTasks", {}))["tasks"]  # the agent lists tasks, and this host has seen that
    for host in (*hosts, at):
        host.kill()
    at.start()
    await requests_wait_for(stage, at, [host for host in hosts if host is not at])


async def test_a_cluster_that_does_not_form_in_time_says_so(stage: Stage) -> None:
    agent = stage.agent("long")
    a, *late = cluster(stage, [agent, agent, agent], agent__absent_timeout_s=1)
    for host in late:
        host.kill()
    await serves_card(stage, a)
    began = time.monotonic()
    error = (await stage.rpc(a, "SendMessage", message(QUICK)))["error"]
    assert time.monotonic() - began >= 1
    assert error["code"] == -32603
    assert "has not formed within 1 s" in error["message"]
    assert not agent.journal()
