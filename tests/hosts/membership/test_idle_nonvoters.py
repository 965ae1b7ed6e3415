"""Idle non-voters cost the other hosts nothing and are available immediately."""

from __future__ import annotations

import asyncio
from functools import partial

import pytest

from sidecar.cluster.leases import IDLE_AFTER_MS
from tests.hosts.membership.test_join import joined_standby
from tests.hosts.support.cluster import alive, cluster, verify
from tests.integration.support.stage import SidecarProcess, Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

SENT = 'dhp_sidecar_peers_frames_total{direction="sent"}'
WATCHED_S = 4.0


async def _sent(stage: Stage, at: SidecarProcess) -> float:
    page = (await stage.web.get(f"{at.control}/metrics")).text
    return sum(float(line.split()[-1]) for line in page.splitlines() if line.startswith(SENT))


async def _is_nearly_silent(stage: Stage, at: SidecarProcess) -> bool:
    """With this lease it would renew 60 times meanwhile."""
    before = await _sent(stage, at)
    await asyncio.sleep(WATCHED_S)
    return await _sent(stage, at) - before <= 3 * WATCHED_S


@pytest.mark.matrix
async def test_an_idle_standby_sends_almost_nothing_and_still_takes_over(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    hosts = cluster(stage, [agents[0], None, None])
    standby = joined_standby(stage, hosts, agents[1], "standby")
    await stage.ready()
    await wait_for(
        lambda: _is_nearly_silent(stage, standby), IDLE_AFTER_MS / 1000 + 30, "it has nothing more to say"
    )
    assert await alive(stage, hosts[1], 4)
    seen = stage.send(hosts[1], "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    hosts[0].kill()
    agents[0].kill()
    await wait_for(agents[1].journal, what="the standby's agent has the task")
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    await verify(stage, hosts[1:])


@pytest.mark.matrix
async def test_an_idle_standby_that_dies_is_missed_after_a_lease(stage: Stage) -> None:
    hosts = cluster(stage, [stage.agent("long"), None, None])
    standby = joined_standby(stage, hosts, stage.agent("long"), "standby")
    await stage.ready()
    await wait_for(
        lambda: _is_nearly_silent(stage, standby), IDLE_AFTER_MS / 1000 + 30, "it has nothing more to say"
    )
    for count in (4, 3):
        for each in hosts:
            await wait_for(partial(_has_live_sessions, stage, each, count), what=f"{count} of them live")
        standby.kill()


async def _has_live_sessions(stage: Stage, at: SidecarProcess, count: int) -> bool:
    page = (await stage.web.get(f"{at.control}/metrics")).text
    return f"dhp_sidecar_cluster_sessions {count}.0" in page.splitlines()
