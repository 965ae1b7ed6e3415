"""A message takes effect once, despite crashes, disconnects and retries."""

from __future__ import annotations

import asyncio
import json
from pathlib import Path

import pytest

from tests.chaos.dying import PATIENCE_S, Cast, plain, tagged
from tests.integration.support.agent_card import RPC_PATH
from tests.integration.support.stage import Stage, wait_for

pytestmark = pytest.mark.chaos
COMPLETED = "TASK_STATE_COMPLETED"


@pytest.mark.matrix
@pytest.mark.slow
async def test_nothing_that_an_agent_has_seen_is_without_its_record(tmp_path: Path) -> None:
    """The sidecar dies 0 to 27 ms after it began to write a dispatch."""
    cast = Cast(tmp_path / "stage", "long", both=False, standby=False)
    try:
        await cast.stage.ready()
        expected = plain(await cast.insist(tagged("steps=2 pace=0.01")))
        for after_ms in range(0, 30, 3):
            await cast.rearm(cast.a, f"accept.before_commit=kill-after:{after_ms}")
            params = tagged("steps=2 pace=0.01")
            asked = asyncio.ensure_future(cast.insist(params))
            await wait_for(lambda: not cast.a.alive or cast.deaths, PATIENCE_S)
            heard = {str(line["text"]) for line in cast.agents[0].journal()}
            assert heard <= {await _first_text(cast.stage, each) for each in await cast.stage.task_ids()}
            assert plain(await asked) == expected
        await cast.settled(expected)
    finally:
        await cast.stage.close()


async def _first_text(stage: Stage, task_id: str) -> str:
    handoff = await stage.handoff(task_id)
    text: str = handoff.dispatched["intent"]["inputs"]["message"]["parts"][0]["text"]
    return text


async def test_a_client_that_disconnects_and_retries_reattaches(stage: Stage) -> None:
    agent = stage.agent("long")
    a = stage.sidecar(agent)
    await stage.ready()
    params = tagged("steps=10 pace=0.05")
    body = json.dumps({"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": params}).encode()
    _, writer = await asyncio.open_connection("127.0.0.1", int(a.url.rsplit(":", 1)[1]))
    head = f"POST {RPC_PATH} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nA2A-Version: 1.0\r\n"
    writer.write(f"{head}Content-Length: {len(body)}\r\n\r\n".encode() + body)
    await wait_for(agent.journal)
    writer.transport.abort()
    answers = await asyncio.gather(*(stage.rpc(a, "SendMessage", params) for _ in range(3)))
    assert {answer["task"]["status"]["state"] for answer in answers} == {COMPLETED}
    assert len({answer["task"]["id"] for answer in answers}) == 1
    assert len(agent.journal()) == 1
    listed = await stage.rpc(a, "ListTasks", {})
    assert [task["id"] for task in listed["tasks"]] == [answers[0]["task"]["id"]]
    await stage.verify()
