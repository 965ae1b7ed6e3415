"""A stock client with its default 5 s timeout survives 20 s without any agent."""

from __future__ import annotations

import asyncio
import time
from itertools import product

import pytest
from a2a.client import ClientConfig, create_client
from a2a.types import SendMessageRequest, StreamResponse, TaskState
from google.protobuf.json_format import ParseDict

from tests.integration.support.front_clients import OVER_HTTP
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for

GAP_S = 20.0
WHOLE = "".join(f"[{step}]".ljust(16, "x") for step in range(1, 5))


async def asked(at: SidecarProcess, binding: str, *, streaming: bool) -> list[StreamResponse]:
    """Everything that a message leads to, for a client made with nothing but its binding."""
    client = await create_client(at.url, ClientConfig(supported_protocol_bindings=[binding], streaming=streaming))
    try:
        request = ParseDict(message("steps=4 pace=0.01 hold=3"), SendMessageRequest())
        return [event async for event in client.send_message(request)]
    finally:
        await client.close()


@pytest.mark.slow
@pytest.mark.matrix
async def test_stock_clients_live_through_a_long_time_without_any_agent(stage: Stage) -> None:
    """All ways to ask at once: they wait together."""
    agent = stage.agent("long")
    sidecar = stage.sidecar(agent)
    await stage.ready()
    ways = list(product(OVER_HTTP, (True, False)))
    asking = [asyncio.ensure_future(asked(sidecar, binding, streaming=each)) for binding, each in ways]
    await wait_for(lambda: len(agent.journal()) == len(ways), 30)
    killed_at = agent.kill()
    await asyncio.sleep(GAP_S)  # the time is what is shown
    assert not any(each.done() for each in asking)
    stage.go()
    agent.start()
    for (binding, streaming), events in zip(ways, await asyncio.gather(*asking), strict=True):
        last = events[-1]
        state = last.status_update.status.state if streaming else last.task.status.state
        assert state == TaskState.TASK_STATE_COMPLETED, (binding, streaming)
        if streaming:
            parts = [part for event in events for part in event.artifact_update.artifact.parts]
        else:
            parts = list(last.task.artifacts[0].parts)
        assert "".join(part.text for part in parts) == WHOLE, (binding, streaming)
    assert time.monotonic() - killed_at > GAP_S
    await stage.verify()
