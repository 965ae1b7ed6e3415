"""CPU contention delays hosts but causes no false takeover, and a stopped host delays no other."""

from __future__ import annotations

import asyncio
import signal

from tests.hosts.rpc.test_misconfiguration import done
from tests.hosts.support.cluster import LEASE, cluster
from tests.integration.conftest import stage
from tests.integration.support.stage import Stage

__all__ = ["stage"]


async def test_a_stopped_host_delays_no_other(stage: Stage) -> None:
    a, b, c = cluster(stage, [stage.agent("long") for _ in range(3)], **LEASE)
    await stage.ready()
    c.signal(signal.SIGSTOP)
    async with asyncio.timeout(4):  # its silence is noticed only after six seconds
        for host in (a, b, a, b):
            await done(stage, host)
