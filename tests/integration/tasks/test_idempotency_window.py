"""Within the idempotency window, extension clients that repeat a message id attach to the same task."""

from __future__ import annotations

import asyncio
import uuid
from typing import Any

from bridge.a2a.protocol.extension import URI
from tests.integration.support.stage import Stage, message

Json = dict[str, Any]


async def asked(stage: Stage, where: Any, params: Json, *, durable: bool) -> str:
    headers = {"A2A-Version": "1.0"} | ({"A2A-Extensions": URI} if durable else {})
    body = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}
    answer = (await stage.web.post(where.url + where.rpc_path, json=body, headers=headers)).json()
    task: str = answer["result"]["task"]["id"]
    return task


async def test_after_the_window_an_answered_id_is_free_again(stage: Stage) -> None:
    """The window's 10 minutes are 0.3 s here."""
    agent = stage.agent("long")
    a = stage.sidecar(agent, journal__idempotency_window_s=0.3)
    await stage.ready()
    params = message("steps=1 pace=0", messageId=str(uuid.uuid4()))
    first = await asked(stage, a, params, durable=True)
    await asyncio.sleep(0.5)
    assert await asked(stage, a, params, durable=True) != first
    assert len(agent.journal()) == 2
