"""CPU contention delays hosts but causes no false takeover, and a stopped host delays no other."""

from __future__ import annotations

import asyncio
import os
import signal
import sys

import pytest

from tests.hosts.rpc.test_misconfiguration import done
from tests.hosts.support.cluster import LEASE, cluster, verify
from tests.integration.conftest import stage
from tests.integration.support.stage import Stage
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

__all__ = ["stage"]

BUSY_S = 3 * LEASE["lease__ttl_ms"] / 1000


@pytest.mark.matrix
@pytest.mark.chaos
async def test_a_host_under_full_load_is_not_replaced(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    hosts = cluster(stage, agents, **LEASE)
    await stage.ready()
    seen = [stage.send(each, "steps=60 pace=0.1 hold=50") for each in hosts]
    await asyncio.gather(*(each.at_least(3) for each in seen))
    busy = [
        await asyncio.create_subprocess_exec(sys.executable, "-c", "while True: pass")
        for _ in range(os.cpu_count() or 1)
    ]
    try:
        await asyncio.sleep(BUSY_S)
    finally:
        for each in busy:
            each.kill()
            await each.wait()
    stage.go()
    await asyncio.gather(*(each.ended(30) for each in seen))
    for recording in seen:
        as_if_nothing_had_happened(recording, steps(60), whole(60))
    assert [len(each.journal()) for each in agents] == [1, 1, 1]
    assert [await stage.metric(host, "lapses") for host in hosts] == [0, 0, 0]
    await verify(stage, hosts)


async def test_a_stopped_host_delays_no_other(stage: Stage) -> None:
    a, b, c = cluster(stage, [stage.agent("long") for _ in range(3)], **LEASE)
    await stage.ready()
    c.signal(signal.SIGSTOP)
    async with asyncio.timeout(4):  # its silence is noticed only after six seconds
        for host in (a, b, a, b):
            await done(stage, host)
