"""In a cluster, an agent receives context ids and references to earlier tasks in its own ids."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from tests.hosts.support.cluster import cluster, verify
from tests.integration.support.raw_agent import Exchange, RawAgent
from tests.integration.support.scripted import COMPLETED, WORKING, status, stream, task
from tests.integration.support.stage import RAW_PATH, SidecarProcess, Stage, message, wait_for
from tests.integration.support.unstable_ids_agent import SENDS, MintingAgent

TURNS = 8


async def test_a_client_that_goes_on_at_once_stays_in_its_agents_context(stage: Stage) -> None:
    """What an agent said a moment ago is known here, though the hosts' files hear a little later of it."""
    async with MintingAgent() as agent:
        hosts = cluster(stage, [agent.url, stage.agent("long"), stage.agent("long")])
        await stage.ready()
        named: dict[str, Any] = {}
        for turn in range(TURNS):
            sent = stage.send(hosts[0], f"turn {turn} end", **named)
            await sent.ended()
            named = {"referenceTaskIds": [sent.task_id], "contextId": named.get("contextId")}
            named["contextId"] = named["contextId"] or (await stage.task(hosts[0], sent.task_id))["contextId"]
        told = [params["message"] for params in agent.asked(*SENDS)]
        assert [each.get("contextId") for each in told[1:]] == [f"minted-context-{n}" for n in range(1, TURNS)]
        assert [each["referenceTaskIds"] for each in told[1:]] == [[f"minted-task-{n}"] for n in range(1, TURNS)]
        await verify(stage, hosts)


async def _answers(exchange: Exchange) -> None:
    if "message" not in exchange.rpc["params"]:
        await exchange.answer(exchange.frame(error={"code": -32001, "message": "Task not found"}))
        return
    mine, context = str(uuid.uuid4()), exchange.rpc["params"]["message"].get("contextId") or str(uuid.uuid4())
    ids = {"contextId": context}
    await stream(task(WORKING, id=mine, **ids), status(COMPLETED, taskId=mine, **ids))(exchange)


async def _sees_ready_agents(stage: Stage, door: SidecarProcess, agents: int) -> bool:
    report = (await stage.web.get(f"{door.control}/cluster")).json()
    return sum(each["ready"] for each in report["sessions"]) == agents


async def test_a_conversation_stays_with_its_agent_and_moves_when_its_host_dies(stage: Stage) -> None:
    """Wherever its messages are sent: an agent may remember what was said."""
    async with AsyncExitStack() as stack:
        agents = [await stack.enter_async_context(RawAgent(_answers, lists=True)) for _ in range(3)]
        # On a busy machine the others wait longer for the one that has the conversation.
        *hosts, gateway = cluster(stage, [*(each.url for each in agents), None], takeover__stagger_ms=3000)
        gateway.rpc_path = RAW_PATH
        await stage.ready()
        for door in (gateway, *hosts):
            await wait_for(partial(_sees_ready_agents, stage, door, len(agents)), what="it knows who has an agent")

        newest = ""

        async def lists(door: SidecarProcess, context: str, task_id: str) -> bool:
            page = await stage.rpc(door, "ListTasks", {"contextId": context})
            return any(each["id"] == task_id for each in page["tasks"])

        async def talk(doors: Sequence[SidecarProcess], context: str = "") -> tuple[str, list[int]]:
            """The context, and how many messages each agent got of one to each door."""
            before = [len(each.messages) for each in agents]
            nonlocal newest
            for door in doors:
                if context:  # a host hears a moment later of what was said at another one (decision 0029)
                    await wait_for(partial(lists, door, context, newest), what="it knows the newest task")
                said = message("hi", contextId=context) if context else message("hi")
                answer = (await stage.rpc(door, "SendMessage", said))["task"]
                context, newest = answer["contextId"], answer["id"]
            return context, [len(each.messages) - had for each, had in zip(agents, before, strict=True)]

        context, heard = await talk([gateway, *hosts, gateway, *hosts])
        assert sorted(heard) == [0, 0, 8]
        home = heard.index(8)
        hosts[home].kill()
        agents[home].script = stream()  # whatever still reaches it leads to nothing
        left = [each for each in hosts if each is not hosts[home]]
        _, heard = await talk([gateway, *left, gateway, *left], context)
        assert sorted(heard) == [0, 0, 6]
        assert heard[home] == 0
        await verify(stage, left)


async def test_an_ended_task_keeps_its_list_position_whichever_host_accepts_input(stage: Stage) -> None:
    """Where an agent's statuses carry no time the journal's counts, and not that of a claim."""
    pushes = {"streaming": True, "pushNotifications": True}
    async with (
        RawAgent(_answers, lists=True, capabilities=pushes) as agent,
        RawAgent(_answers, lists=True, capabilities=pushes) as other,
    ):
        hosts = cluster(stage, [agent.url, other.url, None], push__allow="127.0.0.1")
        hosts[2].rpc_path = RAW_PATH
        await stage.ready()
        ended = [(await stage.rpc(hosts[0], "SendMessage", message("hi")))["task"]["id"] for _ in range(2)]

        async def listed() -> list[str]:
            page = await stage.rpc(hosts[2], "ListTasks", {"status": COMPLETED})
            return [each["id"] for each in page["tasks"]]

        async def both() -> bool:
            return await listed() == ended[::-1]

        await wait_for(both)
        hosts[0].kill()
        receiver = {"taskId": ended[0], "id": "r", "url": "http://127.0.0.1:9/"}
        assert await stage.rpc(hosts[2], "CreateTaskPushNotificationConfig", receiver) == receiver
        assert await listed() == ended[::-1]
        await verify(stage, hosts[1:])
