"""How quickly a sidecar detects that its agent was killed or stopped during a run."""

from __future__ import annotations

import asyncio
import os
import signal
import time

import pytest

from sidecar.base.errors import AgentTimeout
from sidecar.base.ports import EndKind, Probe
from sidecar.relay.agent import AgentSettings, HttpAgentLink
from tests.integration.agent.test_process import first_task, params, states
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


async def test_a_stopped_agent_hangs_and_is_alive_again_when_it_goes_on() -> None:
    lost: list[str] = []
    settings = AgentSettings(call_timeout_s=0.3, card_timeout_s=0.2, probe_timeout_s=0.3, watch_s=0.1)
    with agent_process("long") as (process, url):
        link = HttpAgentLink(url, settings, lambda: None if link.ready else lost.append("lost"))
        watching = asyncio.create_task(link.run_forever())
        run = await link.start(params("steps=20 pace=0.02"), {})
        batches, task = await first_task(run)
        assert await link.probe() is Probe.ALIVE
        os.kill(process.pid, signal.SIGSTOP)
        begun = time.perf_counter()
        assert await link.probe() is Probe.HANGING
        assert 0.25 < time.perf_counter() - begun < 1
        with pytest.raises(AgentTimeout):
            await link.get(task)
        await asyncio.sleep(0.5)  # several readings of the card fail in this time
        assert (link.ready, lost, run.end) == (True, [], None)
        os.kill(process.pid, signal.SIGCONT)
        rest = [event async for batch in batches for event in batch]
        assert states(rest)[-1] == "COMPLETED"
        assert await link.probe() is Probe.ALIVE
        watching.cancel()
        await link.close()
