"""Running tasks whose output together exceeds the budget are served within it, and nothing of it is lost.

``MEMORY_LOADS=full`` runs 40 tasks of 25 MiB against the default budget; add ``-s`` to see the figures.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from functools import cache
from typing import Any

import pytest

from tests.hosts.support.cluster import cluster, pair
from tests.integration.memory.test_overload import CLIENT_TIMEOUT_S, FULL, check_peak, served
from tests.integration.support.large_agent import MIB, LargeAgent, large_message
from tests.integration.support.overload import rpc
from tests.integration.support.raw_agent import Exchange, Json, RawAgent
from tests.integration.support.scripted import CANCELED, COMPLETED, WORKING, stream
from tests.integration.support.stage import SidecarProcess, Stage, wait_for
from tests.matrix import matrix

pytestmark = pytest.mark.timeout(1800 if FULL else 300)
TASKS, SIZE, BUDGET = (40, 25 * MIB, 512 * MIB) if FULL else (12, 5 * MIB, 32 * MIB)
OPTIONS = {"memory__bytes_max": BUDGET, "lease__ttl_ms": 60_000}
TIMEOUT_S = 900 if FULL else 120


@cache
def pieces(size: int, each: int) -> list[str]:
    return [f"<{number}>".ljust(each, "x") for number in range(size // each)]


class OutputAgent(LargeAgent):
    """Streams numbered pieces as chunks or as status messages, and holds each task until ``go`` is set."""

    def __init__(self, each: int = MIB, *, statuses: bool = False, size: int = SIZE) -> None:
        super().__init__()
        self.pieces, self._statuses = pieces(size, each), statuses

    def begin(self, message: Json) -> tuple[Json, list[Json]]:
        first, _ = super().begin(message)
        name, parts = first["id"], [{"text": text} for text in self.pieces]
        ids = {"taskId": name, "contextId": "c"}
        if self._statuses:
            agent_messages = [
                {"messageId": f"m{at}", "role": "ROLE_AGENT", "parts": [it]} for at, it in enumerate(parts)
            ]
            self.tasks[name] = first | {"history": first["history"] + agent_messages}
            statuses = [*({"message": each} for each in agent_messages), {}]
            return first, [{"statusUpdate": ids | {"status": {"state": WORKING} | each}} for each in statuses]
        self.tasks[name] = first | {"artifacts": [{"artifactId": "a", "parts": parts}]}
        chunks = [
            {"artifact": {"artifactId": "a", "parts": [it]}, "append": at > 0} for at, it in enumerate(parts)
        ]
        return first, [{"artifactUpdate": ids | chunk} for chunk in chunks]

    async def __call__(self, exchange: Exchange) -> None:
        method, params = exchange.rpc["method"], exchange.rpc["params"]
        if params.get("message", {}).get("taskId"):
            reply = {"messageId": "reply", "role": "ROLE_AGENT", "parts": [{"text": "noted"}]}
            await stream({"message": reply})(exchange)
        elif method == "CancelTask" and params["id"] in self.tasks:
            await exchange.answer(exchange.frame(self.tasks[params["id"]] | {"status": {"state": CANCELED}}))
        else:
            await super().__call__(exchange)


def output_of(task: Json) -> list[str]:
    agent_messages = [each for each in task.get("history", ()) if each["role"] == "ROLE_AGENT"]
    return [part["text"] for each in (*agent_messages, *task.get("artifacts", ())) for part in each["parts"]]


async def call(stage: Stage, at: SidecarProcess, method: str, params: Json) -> Json:
    answer = (await served(stage, at, rpc(method, params))).json()
    assert "result" in answer, answer
    return answer["result"]


async def begin_all(stage: Stage, at: SidecarProcess, count: int = TASKS) -> list[str]:
    configuration = {"configuration": {"returnImmediately": True, "historyLength": 0}}
    sends = (call(stage, at, "SendMessage", large_message(hold=True) | configuration) for _ in range(count))
    return [each["task"]["id"] for each in await asyncio.gather(*sends)]


async def all_reach(stage: Stage, at: SidecarProcess, tasks: list[str], state: str, output: list[str]) -> None:
    for task_id in tasks:

        async def reached(task_id: str = task_id) -> bool:
            task = await call(stage, at, "GetTask", {"id": task_id})
            now = task["status"]["state"]
            assert now == state or now not in (COMPLETED, CANCELED, "TASK_STATE_FAILED"), task["status"]
            whole = output_of(task) == output
            assert whole or now == WORKING or now != state
            if not (whole and now == state):
                await asyncio.sleep(2 if FULL else 0.2)
            return whole and now == state

        await wait_for(reached, TIMEOUT_S, f"{task_id} is {state} with all its output")


async def gauge(stage: Stage, at: SidecarProcess, name: str) -> float:
    page = (await stage.web.get(f"{at.control}/metrics", timeout=CLIENT_TIMEOUT_S)).text
    return float(page.partition(f"\ndhp_sidecar_{name} ")[2].split()[0])


async def at_rest_within_budget(stage: Stage, at: SidecarProcess) -> None:
    async def within() -> bool:
        return await gauge(stage, at, "memory_used_bytes") <= BUDGET

    await wait_for(within, 30, "the held tasks fit into the budget")
    assert await stage.metric(at, "memory_unloads") >= TASKS // 2


async def finish(stage: Stage, at: SidecarProcess, tasks: list[str], script: OutputAgent, load: str) -> None:
    script.go.set()
    await all_reach(stage, at, tasks, COMPLETED, script.pieces)
    assert await stage.metric(at, "owner_failures") == 0
    check_peak(at, load)


async def takes_a_message_and_a_cancel(stage: Stage, at: SidecarProcess, task_id: str, output: list[str]) -> None:
    later = large_message() | {"configuration": {"returnImmediately": True}}
    later["message"]["taskId"] = task_id
    await call(stage, at, "SendMessage", later)
    canceled = await call(stage, at, "CancelTask", {"id": task_id})
    assert (canceled["status"]["state"], output_of(canceled)) == (CANCELED, output)  # the agent's own answer
    journalled = b"".join(entry.body or b"" for entry in await stage.journal(task_id))
    assert all(text.encode() in journalled for text in (later["message"]["messageId"], '"noted"'))


@pytest.mark.parametrize("shape", matrix(["chunks", "one event", "statuses", "polled"]))
@pytest.mark.matrix
async def test_tasks_that_stay_open(stage: Stage, shape: str) -> None:
    script = OutputAgent(SIZE if shape == "one event" else MIB // 8, statuses=shape == "statuses")
    async with RawAgent(script, streaming=shape != "polled") as agent:
        sidecar = stage.sidecar(agent.url, **OPTIONS)
        await stage.ready()
        tasks = await begin_all(stage, sidecar)
        await all_reach(stage, sidecar, tasks, WORKING, script.pieces)
        if shape != "polled":  # each poll loads a Task
            await at_rest_within_budget(stage, sidecar)
        if shape == "chunks":
            await takes_a_message_and_a_cancel(stage, sidecar, tasks.pop(0), script.pieces)
        await finish(stage, sidecar, tasks, script, shape)
    await stage.verify()


@pytest.mark.skipif(not FULL, reason="needs MEMORY_LOADS=full")
@pytest.mark.parametrize("start", [cluster, pair])
async def test_hosts_finish_tasks_that_are_sent_at_once(stage: Stage, start: Callable[..., Any]) -> None:
    script = OutputAgent()
    script.go.set()
    async with RawAgent(script) as agent:
        hosts = start(stage, [agent.url, None, None] if start is cluster else [agent.url, None], **OPTIONS)
        await stage.ready()
        await all_reach(stage, hosts[0], await begin_all(stage, hosts[0]), COMPLETED, script.pieces)
        for host in hosts:
            check_peak(host, f"host {host.name} of a {start.__name__}")
