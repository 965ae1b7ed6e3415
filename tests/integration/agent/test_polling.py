"""Polling of scripted agents that cannot stream, and cards in unusual locations."""

from __future__ import annotations

import asyncio
import json
from dataclasses import replace

import pytest

from sidecar.base.ports import EndKind
from sidecar.base.records import Json
from sidecar.relay.agent import AgentSettings
from tests.integration.support.agent_link import PARAMS, Linked, drain
from tests.integration.support.raw_agent import Exchange
from tests.integration.support.raw_scripts import WORKING

FAST = AgentSettings(poll_min_s=0.01, poll_max_s=0.05, call_timeout_s=0.1, card_timeout_s=0.2)


def task(state: str, note: str = "") -> Json:
    status = {"state": f"TASK_STATE_{state}", "note": note}
    return {"id": "t1", "contextId": "c1", "status": status}


async def test_return_immediately_is_asked_for_and_the_rest_of_the_configuration_kept() -> None:
    async def script(exchange: Exchange) -> None:
        if exchange.rpc["method"] == "SendMessage":
            await exchange.answer(exchange.frame({"task": task("WORKING")}))
        else:
            await exchange.answer(exchange.frame(task("COMPLETED")))

    async with Linked(script, FAST, streaming=False) as (link, agent):
        run = await link.start({**PARAMS, "configuration": {"historyLength": 3}}, {"X-A": "1"})
        assert await drain(run) == [{"task": task("WORKING")}, {"task": task("COMPLETED")}]
        first, second, *again = agent.requests  # a slow machine may have it ask once more
        assert first.rpc["params"]["configuration"] == {"historyLength": 3, "returnImmediately": True}
        assert [each.rpc["params"] for each in (second, *again)] == [{"id": "t1"}] * (1 + len(again))
        assert second.headers["x-a"] == "1"


@pytest.mark.parametrize(
    ("answer", "kind"),
    [
        ({"result": {"status": {}}}, EndKind.MALFORMED),
        ({"result": {"task": {"id": ""}}}, EndKind.MALFORMED),
        ({"error": {"code": -32001, "message": "gone"}}, EndKind.RPC_FAILURE),
    ],
)
@pytest.mark.parametrize("when", [0, 1])
async def test_bad_answers(answer: Json, kind: EndKind, when: int) -> None:
    async def script(exchange: Exchange) -> None:
        if exchange.number < when:
            await exchange.answer(exchange.frame(WORKING))
        else:
            await exchange.answer(json.dumps({"jsonrpc": "2.0", "id": 1, **answer}).encode())

    async with Linked(script, FAST, streaming=False) as (link, _):
        run = await link.start(PARAMS, {})
        assert await drain(run) == [WORKING] * when
        assert run.end is not None
        assert run.end.kind is kind


@pytest.mark.parametrize("code", [-32001, -32603])
async def test_an_error_after_a_poll_has_shown_the_task_is_a_broken_run(code: int) -> None:
    async def script(exchange: Exchange) -> None:
        error = {"code": code, "message": "gone"} if exchange.number == 2 else None
        await exchange.answer(exchange.frame(WORKING, error))

    async with Linked(script, FAST, streaming=False) as (link, _):
        run = await link.start(PARAMS, {})
        assert await drain(run) == [WORKING]
        assert run.end is not None
        assert (run.end.kind, run.end.error) == (EndKind.BROKEN, None)


async def test_a_hidden_agent_that_never_shows_a_task_gets_one_more_run(monkeypatch: pytest.MonkeyPatch) -> None:
    async def script(exchange: Exchange) -> None:
        error = {"code": -32001, "message": "gone"} if exchange.rpc["method"] == "GetTask" else None
        await exchange.answer(exchange.frame(WORKING, error))

    monkeypatch.setattr("sidecar.relay.agent.link.listener_ids", lambda *_: frozenset())
    async with Linked(script, FAST, streaming=False) as (link, _):
        for kind in (EndKind.BROKEN, EndKind.RPC_FAILURE):
            await drain(run := await link.start(PARAMS, {}))
            assert run.end is not None
            assert run.end.kind is kind


async def test_polls_slow_down_until_they_fit_the_agents_rate_limit() -> None:
    times: list[float] = []

    async def script(exchange: Exchange) -> None:
        times.append(asyncio.get_running_loop().time())
        if exchange.rpc["method"] == "SendMessage":
            await exchange.answer(exchange.frame({"task": task("WORKING")}))
        elif len(times) < 5:
            await exchange.answer(exchange.frame(error={"code": -32000, "message": "Peer is rate limited"}))
        else:
            await exchange.answer(exchange.frame(task("COMPLETED")))

    async with Linked(script, replace(FAST, call_timeout_s=30), streaming=False) as (link, _):
        assert await drain(await link.start(PARAMS)) == [{"task": task("WORKING")}, {"task": task("COMPLETED")}]
    assert times[-1] - times[-2] >= 7 * FAST.poll_max_s
