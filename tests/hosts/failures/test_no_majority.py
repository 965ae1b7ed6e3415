"""A sidecar that cannot reach a majority rejects new work at once, with each binding's own error."""

from __future__ import annotations

import asyncio
import re
from functools import partial
from typing import Any

import httpx
import pytest

from sidecar.testing.processes import AgentProcess
from tests.hosts.support.cluster import LEASE, cluster, completed, pair, verify
from tests.hosts.support.partitions import Walls
from tests.integration.support.agent_card import REST_PATH
from tests.integration.support.agents import free_port
from tests.integration.support.stage import V1, SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_grpc_clients import asking
from tests.integration.tasks.test_followups import assert_question

UNTRIED = "no majority of its voters is reachable"
"""The refusal of a sidecar that has not tried to write.

An HTTP+JSON client gets an error status only if the response has not begun (decision 0005).
"""
REFUSAL = re.compile(f"{UNTRIED}|is stored on the other host")
"""In a pair, the read that comes before a write may fail first."""


async def _refuses_at_once(stage: Stage, at: SidecarProcess) -> bool:
    """Whether it refuses without trying: not before a lease has passed, until then it may be a blip."""
    answer = await stage.web.post(f"{at.url}{REST_PATH}/message:send", json=message("steps=1"), headers=V1)
    assert (answer.status_code, answer.headers["retry-after"]) == (503, "1")
    return UNTRIED in answer.text


async def _rest(stage: Stage, at: SidecarProcess, path: str, params: Any) -> httpx.Response:
    return await stage.web.post(f"{at.url}{REST_PATH}{path}", json=params, headers=V1)


async def _refuses(stage: Stage, at: SidecarProcess, task: str) -> None:
    """Whatever changes something, over every binding."""
    new, later = message("steps=1"), message("one", taskId=task)
    for path, params in (
        ("/message:send", new), ("/message:stream", new), ("/message:send", later), (f"/tasks/{task}:cancel", {}),
    ):  # fmt: skip
        answer = await _rest(stage, at, path, params)
        assert answer.status_code == 503, (path, answer.text)
        assert answer.headers["retry-after"] == "1"
        error = answer.json()["error"]
        assert error["code"] == 503
        assert REFUSAL.search(error["message"]), path
        assert error["details"][0]["metadata"]["retryable"] == "true"
    calls = (
        ("SendMessage", new),
        ("SendStreamingMessage", new),
        ("SendMessage", later),
        ("CancelTask", {"id": task}),
    )
    async with asking(stage, at) as ask:
        for method, params in calls:
            code, text, details = await ask(method, params)
            assert code == "UNAVAILABLE", method
            assert REFUSAL.search(text), method
            assert details["details"][0]["metadata"]["retryable"] == "true"
    for method, params in calls:
        if method != "SendStreamingMessage":
            error = (await stage.rpc(at, method, params))["error"]
            assert (error["code"], error["data"][0]["metadata"]["retryable"]) == (-32603, "true"), method
            assert REFUSAL.search(error["message"]), method


def _agents(stage: Stage, count: int) -> list[AgentProcess]:
    """The first one offers all bindings: two sidecars of one machine cannot have one port."""
    grpc = "--grpc", f"127.0.0.1:{free_port()}"
    return [stage.agent("input", *(grpc if at == 0 else ())) for at in range(count)]


@pytest.mark.parametrize("hosts_of", [partial(cluster), partial(pair)], ids=["two of three", "of a pair"])
@pytest.mark.sampled
async def test_new_work_is_refused_at_once_while_the_others_are_gone(stage: Stage, hosts_of: Any) -> None:
    agents = _agents(stage, 2 if hosts_of.func is pair else 3)
    a, *others = hosts = hosts_of(stage, agents, grpc_port=free_port(), **LEASE)
    await stage.ready()
    waits = stage.send(a, "questions=1")
    await assert_question(waits, 1, 1)
    for each in others:
        each.kill()
    await wait_for(partial(_refuses_at_once, stage, a))
    await wait_for(partial(stage.reasons, a))
    await _refuses(stage, a, waits.task_id)
    for each in others:
        each.start()
    await stage.ready(a)
    new, later = message("questions=0"), message("one", taskId=waits.task_id)
    for params in (new, later):
        answer = await _rest(stage, a, "/message:send", params)
        assert answer.status_code == 200, answer.text
    await stage.ready()
    for each in hosts:
        await wait_for(partial(completed, stage, each, waits.task_id))
    await verify(stage, hosts)


@pytest.mark.matrix
async def test_a_host_that_is_cut_off_refuses_at_once_and_after_a_blip_takes_everything(
    stage: Stage,
) -> None:
    async with Walls(stage, _agents(stage, 3), grpc_port=free_port(), **LEASE) as walls:
        a, *_ = hosts = walls.hosts
        await stage.ready()
        waits = stage.send(a, "questions=1")
        await assert_question(waits, 1, 1)
        walls.apart(a)
        answering = asyncio.ensure_future(stage.rpc(a, "SendMessage", message("questions=0")))
        await asyncio.sleep(1)
        walls.apart()
        assert "error" not in await answering
        walls.apart(a)
        await wait_for(partial(_refuses_at_once, stage, a))
        await _refuses(stage, a, waits.task_id)
        walls.apart()
        await stage.ready()
        await verify(stage, hosts)
