"""A draining sidecar accepts no new tasks and hands over its own without interrupting subscribers.

Nothing is recorded here, so only the tasks of the agent "steady", which saves checkpoints, move at once.
"""

from __future__ import annotations

import asyncio
import signal

import pytest

from tests.integration.support.stage import Recording, SidecarProcess, Stage, message, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.tasks.test_gateway import owners

TEXT = "steps=12 pace=0.01 hold=6"
OURS_WITHIN_S = 10.0  # what a stop takes of ours alone: nothing of it waits for an agent, a client or a clock


def as_ever(seen: Recording) -> None:
    as_if_nothing_had_happened(seen, steps(12), whole(12))


async def drains(stage: Stage, sidecar: SidecarProcess, number: int = signal.SIGTERM) -> None:
    sidecar.signal(number)
    await wait_for(lambda: _reports_draining(stage, sidecar), what=f"{sidecar.name} says that it drains")


async def _reports_draining(stage: Stage, sidecar: SidecarProcess) -> bool:
    return "draining" in await stage.reasons(sidecar)


async def test_a_hundred_streams_hear_nothing_of_the_end_of_their_sidecar(stage: Stage) -> None:
    agents = [stage.agent("steady"), stage.agent("steady")]
    a, b = (stage.sidecar(each, name) for each, name in zip(agents, "ab", strict=True))
    gateway = stage.gateway()
    await stage.ready()
    senders = [stage.stream(a, "SendStreamingMessage", message(TEXT)) for _ in range(10)]
    await asyncio.gather(*(each.at_least(5) for each in senders))
    beside = [
        stage.stream(at, "SubscribeToTask", {"id": each.task_id})
        for each in senders
        for at in (a, gateway, *[a] * 7)
    ]
    await asyncio.gather(*(each.at_least(5) for each in beside))
    await drains(stage, a)
    await wait_for(lambda: len(agents[1].journal()) == 10, what="all have moved")
    late = stage.send(a, TEXT)  # it is handed on
    blocking = asyncio.ensure_future(stage.rpc(a, "SendMessage", message(TEXT)))
    await wait_for(lambda: len(agents[1].journal()) == 12)
    assert a.alive
    stage.go()
    await asyncio.gather(*(each.ended() for each in (*senders, *beside, late)))
    for each in (*senders, late):
        as_ever(each)
    for each in beside:
        assert each.completed
        assert each.text == whole(12)
    assert (await blocking)["task"]["status"]["state"] == "TASK_STATE_COMPLETED"
    assert await a.exited(OURS_WITHIN_S) == 0
    for each in senders:
        assert await owners(stage, each.task_id) == ["a", "b"]
    assert len(agents[0].journal()) == 10
    told = {line["task"] for line in agents[0].journal("cancel")}  # perhaps twice
    assert len(told) == 10  # nothing is worked on that nobody waits for
    assert await stage.reasons(b) == []
    await stage.verify()


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_without_a_standby_running_tasks_may_finish(stage: Stage, number: int) -> None:
    agent = stage.agent("long")
    a = stage.sidecar(agent, drain_s=600, agent__absent_timeout_s=600)  # the refusal waits for neither
    await stage.ready()
    seen = stage.send(a, TEXT)
    await seen.at_least(5)
    await drains(stage, a, number)
    refused = await stage.rpc(a, "SendMessage", message(TEXT))
    assert refused["error"]["code"] == -32603
    assert "another" in refused["error"]["message"]
    stage.go()
    await seen.ended()
    as_ever(seen)
    assert await a.exited(OURS_WITHIN_S) == 0
    assert len(agent.journal()) == 1
    await stage.verify()


async def test_tasks_unfinished_at_the_deadline_are_recovered_by_the_next_start(stage: Stage) -> None:
    """The grace of 25 s is 1 s here."""
    agent = stage.agent("long")
    a, gateway = stage.sidecar(agent, drain_s=1), stage.gateway()
    await stage.ready()
    direct = stage.stream(a, "SendStreamingMessage", message(TEXT))
    await direct.at_least(5)
    held = stage.subscribe(gateway, direct.task_id)
    await held.at_least(5)
    await drains(stage, a)
    assert await a.exited(1 + OURS_WITHIN_S) == 0
    await direct.answered()
    assert direct.rpc_error is not None  # told in so many words, not cut
    assert "again" in direct.rpc_error["message"]
    await stage.restart(a)
    stage.go()
    await held.ended()
    assert held.completed
    assert held.text == whole(12)
    assert held.replaced == 0
    assert len(agent.journal()) == 1
    assert agent.journal("cancel") == []
    await stage.verify()


@pytest.mark.parametrize("at", ["the one that drains", "the standby", "a gateway"])
async def test_an_answer_that_comes_during_a_drain_goes_where_it_can_run(stage: Stage, at: str) -> None:
    agents = [stage.agent("input"), stage.agent("input")]
    a, b = (stage.sidecar(each, name) for each, name in zip(agents, "ab", strict=True))
    gateway = stage.gateway("g")
    await stage.ready()
    asked, other = stage.send(a, "questions=1"), stage.send(a, "questions=1")
    await asyncio.gather(asked.ended(), other.ended())
    waits = stage.subscribe(a, other.task_id)  # keeps it from ending
    await wait_for(lambda: waits.frames)
    await drains(stage, a)
    sidecar = {"the one that drains": a, "the standby": b, "a gateway": gateway}[at]
    answer = stage.send(sidecar, "blue", taskId=asked.task_id)
    await answer.ended()
    assert answer.completed
    assert answer.text == "1 answers, the last was blue"
    assert await owners(stage, asked.task_id) == ["a", "b"]
    assert a.alive
    canceled = await stage.rpc(sidecar, "CancelTask", {"id": other.task_id})
    assert canceled["status"]["state"] == "TASK_STATE_CANCELED"
    await waits.ended()
    assert waits.state == "TASK_STATE_CANCELED"
    assert await a.exited(OURS_WITHIN_S) == 0
    assert len(agents[0].journal()) == 2
    await stage.verify()
