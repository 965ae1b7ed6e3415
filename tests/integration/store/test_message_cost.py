"""The store's cost per message, and that the optimisations are invisible to clients."""

from __future__ import annotations

import asyncio
import uuid

from tests.integration.support.scripted import COMPLETED
from tests.integration.support.sharing import Shared, shares_processes
from tests.integration.support.stage import SidecarProcess, Stage, message, wait_for

CLIENTS = 4
MESSAGES = 20


async def commits(stage: Stage, sidecar: SidecarProcess) -> float:
    page = (await stage.web.get(f"{sidecar.control}/metrics")).text
    return next(
        float(line.split()[1]) for line in page.splitlines() if line.startswith("dhp_sidecar_store_commits_total ")
    )


async def test_a_message_and_its_reply_cost_two_commits(stage: Stage) -> None:
    agent = stage.agent("echo")
    sidecar = stage.sidecar(agent)
    await stage.ready()
    await stage.rpc(sidecar, "SendMessage", message("first"))
    before = await commits(stage, sidecar)

    async def client(first: int) -> None:
        for index in range(first, MESSAGES, CLIENTS):
            answer = await stage.rpc(sidecar, "SendMessage", message(str(index)))
            assert answer["message"]["parts"] == [{"text": f"echo: {index}"}]

    # Several clients: on a slow machine one alone sends less than a message in the moment that is gathered over.
    await asyncio.gather(*(client(first) for first in range(CLIENTS)))
    # Accepted, and replied; that they were answered is written for several at once.
    assert await commits(stage, sidecar) - before < 2.5 * MESSAGES
    tasks = await stage.task_ids()
    assert len(tasks) == MESSAGES + 1

    async def all_answered() -> bool:
        return all([(await stage.kinds(task)).count("answered") == 1 for task in tasks])

    await wait_for(all_answered)
    await stage.verify()


@shares_processes
async def test_an_id_reused_right_after_its_response_is_a_new_message(shared: Shared) -> None:
    stage, agent, sidecar = await shared.sdk_agent("long")
    params = message("steps=1 pace=0", messageId=str(uuid.uuid4()))
    seen = [(await stage.rpc(sidecar, "SendMessage", params))["task"] for _ in range(10)]
    assert len({task["id"] for task in seen}) == len(seen)
    assert {task["status"]["state"] for task in seen} == {COMPLETED}
    assert len(agent.journal()) == len(seen)
    await stage.verify()


@shares_processes
async def test_one_message_sent_many_times_at_once_is_one_task(shared: Shared) -> None:
    stage, agent, sidecar = await shared.sdk_agent("long")
    params = message("steps=5 pace=0.05", messageId=str(uuid.uuid4()))
    answers = await asyncio.gather(*(stage.rpc(sidecar, "SendMessage", params) for _ in range(8)))
    assert len({answer["task"]["id"] for answer in answers}) == 1
    assert len(agent.journal()) == 1
    await stage.verify()
