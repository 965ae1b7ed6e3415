"""Clients see one task id, even if the agent changes or reuses ids or answers about another task."""

from __future__ import annotations

import json
import re

import pytest

from tests.integration.support.agents import free_port as _port
from tests.integration.support.scripted import COMPLETED, INPUT_REQUIRED
from tests.integration.support.stage import Recording, SidecarProcess, Stage, message, wait_for
from tests.integration.support.unstable_ids_agent import SENDS, MintingAgent
from tests.integration.tasks.test_followups import BRIEF

BINDINGS = ("JSONRPC", "GRPC")


def has_later_id(text: str) -> bool:
    return re.search("minted-task-[2-9]", text) is not None


def seen_of(*turns: Recording) -> str:
    return json.dumps([[frame.event for frame in turn.frames] for turn in turns])


@pytest.mark.parametrize("streaming", [True, False], ids=["streaming", "polled"])
@pytest.mark.parametrize("binding", BINDINGS)
@pytest.mark.sampled
async def test_each_turn_has_another_id_and_clients_see_the_first(
    stage: Stage, binding: str, streaming: bool
) -> None:
    async with MintingAgent(streaming=streaming) as agent:
        a = stage.sidecar(agent.url, grpc_port=0 if binding != "GRPC" else _port())
        await stage.ready()
        first = stage.send(a, "one", binding=binding)
        await first.ended()
        assert first.state == INPUT_REQUIRED
        second = stage.send(a, "two", binding=binding, taskId=first.task_id)
        await second.ended()
        third = stage.send(a, "end", binding=binding, taskId=first.task_id)
        await third.ended()
        assert third.state == COMPLETED
        assert {each.task_id for each in (first, second, third)} == {first.task_id}
        final = await stage.task(a, first.task_id)
        assert [each["parts"][0]["text"] for each in final["artifacts"]] == ["heard one", "heard two", "heard end"]
        assert first.task_id == "minted-task-1"
        assert not has_later_id(seen_of(first, second, third) + json.dumps(final))
        told = [params["message"].get("taskId") for params in agent.asked(*SENDS)]
        assert told == [None, "minted-task-1", "minted-task-2"]
        await stage.verify()


async def test_a_task_id_that_is_another_ones_by_now_is_not_followed(stage: Stage) -> None:
    """An agent that counts its tasks begins again with its first id after a restart."""
    async with MintingAgent(names=["task-1", "task-1", "task-1"]) as agent:
        a = stage.sidecar(agent.url)
        await stage.ready()
        first = stage.send(a, "mine hold end")
        await wait_for(lambda: "heard mine hold end" in first.texts.values())
        theirs = stage.send(a, "theirs hold end")  # the same id: what the agent knew under it is gone
        await wait_for(lambda: "heard theirs hold end" in theirs.texts.values())
        agent.hang_up()
        agent.held["task-1"].set()
        await theirs.ended()
        assert list(theirs.texts.values()) == ["heard theirs hold end"]
        await wait_for(lambda: len(agent.asked(*SENDS)) == 3)  # restarted, not mistaken for the other task
        agent.held["task-1"].set()
        await first.ended()
        assert first.completed
        assert "theirs" not in seen_of(first)


@pytest.mark.parametrize("streaming", [True, False], ids=["streaming", "polled"])
@pytest.mark.parametrize("how", ["stream", "blocking", "GRPC"])
@pytest.mark.sampled
async def test_a_message_with_a_context_alone_that_its_agent_takes_for_an_answer_is_one(
    stage: Stage, how: str, streaming: bool
) -> None:
    """The client sees the task that it knows go on, and nothing of it waits for ever."""
    async with MintingAgent(streaming=streaming, goes_on=True) as agent:
        a = stage.sidecar(agent.url, grpc_port=_port() if how == "GRPC" else 0)
        await stage.ready()
        first = stage.send(a, "one")
        await first.ended()
        context = (await stage.task(a, first.task_id))["contextId"]
        if how == "blocking":
            answer = await stage.rpc(a, "SendMessage", message("end", contextId=context))
            assert answer["task"]["id"] == first.task_id
        else:
            binding = {"stream": "JSONRPC", "GRPC": "GRPC"}[how]
            second = stage.send(a, "end", binding=binding, contextId=context)
            await second.ended()
            assert (second.task_id, second.completed) == (first.task_id, True)
        final = await stage.task(a, first.task_id)
        assert final["status"]["state"] == COMPLETED
        assert [each["parts"][0]["text"] for each in final["artifacts"]] == ["heard one", "heard end"]
        assert [each["parts"][0]["text"] for each in final["history"]][-1] == "end"
        assert len(agent.asked(*SENDS)) == 2  # nothing is said to it twice
        listed = await stage.rpc(a, "ListTasks", {"contextId": context})
        assert [each["id"] for each in listed["tasks"]] == [first.task_id]
        await stage.verify()


@pytest.mark.parametrize("streaming", [True, False], ids=["streaming", "polled"])
async def test_the_next_owner_knows_the_ids_of_the_last_turn(stage: Stage, streaming: bool) -> None:
    async with MintingAgent(streaming=streaming) as agent:
        a, b = (stage.sidecar(agent.url, **BRIEF) for _ in range(2))
        await stage.ready()
        first = stage.send(a, "one")
        await first.ended()
        stage.send(a, "two hold", taskId=first.task_id)
        await wait_for(lambda: "minted-task-2" in agent.tasks)
        beside = stage.subscribe(b, first.task_id)
        await wait_for(lambda: "heard two hold" in beside.texts.values())
        a.kill()
        agent.held["minted-task-2"].set()
        await beside.reaches(INPUT_REQUIRED)
        context = (await stage.task(b, first.task_id))["contextId"]
        other = stage.send(b, "end of another", contextId=context)
        await other.ended()
        third = stage.send(b, "end", taskId=first.task_id)
        await third.ended()
        await beside.ended()
        assert [each["message"].get("taskId") for each in agent.asked(*SENDS)] == [
            None, "minted-task-1", None, "minted-task-2",
        ]  # fmt: skip
        assert agent.asked(*SENDS)[2]["message"]["contextId"] == "minted-context-2"
        assert {each.task_id for each in (first, beside, third)} == {first.task_id}
        assert not has_later_id(seen_of(first, beside, third))
        await stage.verify()


@pytest.mark.parametrize("way", ["JSONRPC", "GRPC"])
@pytest.mark.sampled
async def test_other_tasks_that_a_message_refers_to_are_named_as_the_agent_knows_them(
    stage: Stage, way: str
) -> None:
    async with MintingAgent() as agent:
        a = stage.sidecar(agent.url, grpc_port=_port())
        await stage.ready()
        known = [stage.send(a, "one"), stage.send(a, "two end")]
        for each in known:
            await each.ended()
        await stage.send(a, "more", taskId=known[0].task_id).ended()
        named = [known[0].task_id, "nobody's", known[1].task_id]
        begun = await _referring(stage, a, way, named)
        theirs = {each["artifacts"][0]["parts"][0]["text"]: name for name, each in agent.tasks.items()}
        wanted = [theirs["heard more"], "nobody's", theirs["heard two end"]]
        assert agent.asked(*SENDS)[-1]["message"]["referenceTaskIds"] == wanted
        await _referring(stage, a, way, named[:1], taskId=begun)
        assert agent.asked(*SENDS)[-1]["message"]["referenceTaskIds"] == wanted[:1]
        final = await stage.task(a, begun)
        said = [each["referenceTaskIds"] for each in final["history"] if "referenceTaskIds" in each]
        assert said == [named, named[:1]]
        await stage.verify()


async def _referring(stage: Stage, a: SidecarProcess, way: str, named: list[str], **fields: str) -> str:
    """Send a message that refers to these tasks; the id of its own."""
    sent = stage.send(a, "about them", binding=way, referenceTaskIds=named, **fields)
    await sent.ended()
    return sent.task_id
