"""How quickly a sidecar detects that its agent was killed during a run."""

from __future__ import annotations

import signal
import time

import pytest

from sidecar.agent import HttpAgentLink
from sidecar.ports import EndKind, Probe
from tests.integration.agent.test_process import first_task, params
from tests.integration.support.agent_link import drain
from tests.integration.support.agents import agent_process

pytestmark = pytest.mark.chaos


async def test_a_killed_agent_is_seen_within_50_ms() -> None:
    seen = []
    for _ in range(3):
        with agent_process("long") as (process, url):
            link = HttpAgentLink(url)
            run = await link.start(params("steps=1000 pace=0.01"), {})
            batches, _ = await first_task(run)
            await anext(batches)
            process.send_signal(signal.SIGKILL)
            begun = time.perf_counter()
            async for _ in batches:
                pass
            seen.append(time.perf_counter() - begun)
            assert run.end is not None
            assert run.end.kind is EndKind.BROKEN
            assert await link.probe() is Probe.REFUSED
            again = await link.start(params("x"), {})
            assert await drain(again) == []
            assert again.end is not None
            assert again.end.kind is EndKind.REFUSED
            await link.close()
    assert sorted(seen)[1] < 0.05, seen
