"""An agent that accepts HTTP but does not yet serve A2A: no run is abandoned before every agent had a chance."""

from __future__ import annotations

import asyncio

from tests.integration.support.raw_agent import RawAgent, Script
from tests.integration.support.raw_scripts import http_500
from tests.integration.support.scripted import (
    COMPLETED,
    NOT_FOUND,
    WORKING,
    Play,
    answer,
    chunk,
    in_turn,
    status,
    stream,
    task,
)  # fmt: skip
from tests.integration.support.stage import RAW_PATH, Stage, message

BEGUN = stream(task(WORKING), chunk("one ", append=False))
WHOLE = stream(task(WORKING), chunk("one ", append=False), chunk("two"), status(COMPLETED))
FORGOTTEN = answer(error=NOT_FOUND)


def loses_it_then(*scripts: Script) -> Play:
    """The first run is lost, and the agent knows nothing of it."""
    return Play(SendStreamingMessage=in_turn(BEGUN, *scripts), GetTask=FORGOTTEN, SubscribeToTask=FORGOTTEN)


async def test_an_agent_that_needs_a_while_after_its_restart_gets_it(stage: Stage) -> None:
    async with RawAgent(loses_it_then(http_500, http_500, http_500, WHOLE)) as agent:
        sidecar = stage.sidecar(agent.url)
        sidecar.rpc_path = RAW_PATH
        await stage.ready()
        loop = asyncio.get_running_loop()
        began = loop.time()
        answered = await stage.outcome(sidecar, message("hello"))
        assert answered["status"]["state"] == COMPLETED
        # Its tries are no burst: something that starts up has seconds for it.
        assert loop.time() - began > 1.0
    await stage.verify()
