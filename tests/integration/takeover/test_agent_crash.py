"""After an agent is killed, its tasks complete on the streams that their clients already hold."""

from __future__ import annotations

import asyncio
import itertools
import signal
from typing import Any

import pytest

from bridge.a2a.protocol.extension import CHECKPOINT
from tests.integration.support import scripted
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, NOT_FOUND, WORKING, Play, answer, in_turn, stream
from tests.integration.support.stage import AgentProcess, Recording, Stage, message, wait_for


def steps(count: int) -> list[str]:
    return [f"step {step}/{count}" for step in range(1, count + 1)]


def whole(count: int, chunk: int = 16) -> str:
    return "".join(f"[{step}]".ljust(chunk, "x") for step in range(1, count + 1))


def as_if_nothing_had_happened(seen: Recording, said: list[str], text: str) -> None:
    assert seen.completed, seen
    assert seen.said == said
    assert seen.text == text
    assert seen.replaced == 0
    assert sum(state == "TASK_STATE_COMPLETED" for state, _ in seen.statuses) == 1


async def test_a_standby_finishes_everything_that_a_killed_agent_began(stage: Stage) -> None:
    """A takeover that waited for a lease, a renewal or the agent's return would outlast the test."""
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each, lease__ttl_ms=600_000, agent__absent_timeout_s=600) for each in agents)
    await stage.ready()
    both = stage.send(a, "steps=20 pace=0.01 hold=9")
    statuses = stage.send(a, "steps=20 pace=0.01 art=0 hold=9")
    chunks = stage.send(a, "steps=100 pace=0.01 status=0 hold=51")
    at_the_end = stage.send(a, "steps=1 pace=0 hold=1")
    everything = (both, statuses, chunks, at_the_end)
    await wait_for(lambda: len(both.said) == len(statuses.said) == 8 and chunks.text == whole(50))
    agents[0].kill()
    stage.go()
    await asyncio.gather(*(each.ended() for each in everything))

    as_if_nothing_had_happened(both, steps(20), whole(20))
    as_if_nothing_had_happened(statuses, steps(20), "")
    as_if_nothing_had_happened(chunks, [], whole(100))
    as_if_nothing_had_happened(at_the_end, steps(1), whole(1))
    assert len(agents[1].journal()) == 4
    for seen in everything:
        (orphaned,) = (entry for entry in await stage.journal(seen.task_id) if entry.kind == "orphaned")
        assert b'"agent_gone"' in (orphaned.body or b"")
    for sidecar in (a, b):  # there is nothing to subscribe to any more, on either side
        for seen in everything:
            late = stage.stream(sidecar, "SubscribeToTask", {"id": seen.task_id})
            await late.answered()
            assert late.rpc_error is not None
            assert late.rpc_error["code"] == -32004
            assert (await stage.task(sidecar, seen.task_id))["status"]["state"] == "TASK_STATE_COMPLETED"
    assert "orphaned" in await stage.kinds(both.task_id)
    assert await stage.metric(b, "takeovers") == 4
    await stage.verify()


async def test_no_step_that_a_checkpoint_covers_is_done_again(stage: Stage) -> None:
    agents = [stage.agent("steady"), stage.agent("steady")]
    a, _ = (stage.sidecar(each) for each in agents)
    await stage.ready()
    texts = {every: f"steps=20 pace=0.01 hold=11 every={every}" for every in (1, 4)}
    seen = {every: stage.send(a, text) for every, text in texts.items()}
    await asyncio.gather(*(each.at_least(10) for each in seen.values()))
    agents[0].kill()
    stage.go()
    for every, each in seen.items():
        await each.ended()
        as_if_nothing_had_happened(each, steps(20), whole(20))
        done = [
            {
                step
                for step in range(1, 21)
                for line in agent.journal(f"step {step}")
                if line["text"] == texts[every]
            }
            for agent in agents
        ]
        assert done[0] == set(range(1, 11))
        assert done[1] == set(range(10 - 10 % every + 1, 21))  # from the checkpoint on
    await stage.verify()


async def test_a_resumed_run_that_only_repeats_keeps_the_history_before_its_checkpoint(stage: Stage) -> None:
    params, begun, done = message("go"), scripted.task(WORKING), scripted.status(COMPLETED)
    first = [scripted.status(WORKING, "one", metadata={CHECKPOINT: 1}), scripted.status(WORKING, "two")]
    repeat = scripted.status(WORKING, "two")
    stored = scripted.task(COMPLETED, history=[params["message"], repeat["statusUpdate"]["status"]["message"]])
    play = Play(
        SendStreamingMessage=in_turn(stream(begun, *first), stream(begun, repeat, done)),
        GetTask=in_turn(*[answer(error=NOT_FOUND)] * 2, answer(stored["task"])),  # the first is the probe
    )
    async with RawAgent(play) as agent:
        sidecar = stage.sidecar(agent.url)
        await stage.ready()
        task = (await stage.rpc(sidecar, "SendMessage", params))["task"]
    assert len(play.sent) == 2
    assert [each["parts"][0]["text"] for each in task["history"]] == ["go", "one", "two"]
    await stage.verify()


async def test_an_agent_that_dies_before_its_first_event(stage: Stage) -> None:
    mute, able = stage.raw_agent("no_answer"), stage.agent("long")
    a, _ = stage.sidecar(mute, group="g"), stage.sidecar(able, group="g")
    await stage.ready()
    streamed = stage.send(a, "steps=5 pace=0.01")
    blocking = asyncio.ensure_future(stage.rpc(a, "SendMessage", message("steps=5 pace=0.01")))

    async def both_began() -> bool:
        ids = await stage.task_ids()
        return len(ids) == 2 and all(["bound" in await stage.kinds(each) for each in ids])

    await wait_for(both_began)
    mute.kill()
    await streamed.ended()
    as_if_nothing_had_happened(streamed, steps(5), whole(5))
    task = (await blocking)["task"]
    assert task["status"]["state"] == "TASK_STATE_COMPLETED"
    assert "".join(part["text"] for part in task["artifacts"][0]["parts"]) == whole(5)
    await stage.verify()


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["long", "steady"])
async def test_the_agent_is_killed_three_times(stage: Stage, kind: str) -> None:
    agents = [stage.agent(kind), stage.agent(kind)]
    a, _ = (stage.sidecar(each) for each in agents)
    await stage.ready()
    seen = stage.send(a, "steps=24 pace=0.02 hold=19")
    runs: list[AgentProcess] = []
    for goal in (6, 12, 18):
        await seen.at_least(goal)
        # What was seen may be the run's before it: that one is dead.
        await wait_for(lambda: sum(len(each.journal()) for each in agents) > len(runs))
        runs.append(
            running := max(agents, key=lambda each: max((line["t"] for line in each.journal()), default=0))
        )
        running.kill()
        running.start()  # by the third kill it may not be ready yet: then the task waits for it
    stage.go()
    await seen.ended(30)
    as_if_nothing_had_happened(seen, steps(24), whole(24))
    assert sum(len(each.journal()) for each in agents) >= 4
    assert any(before is not after for before, after in itertools.pairwise(runs))
    await stage.verify()


async def test_without_a_standby_a_task_waits_for_its_agent_and_continues_there(stage: Stage) -> None:
    agent = stage.agent("long")
    a = stage.sidecar(agent)
    await stage.ready()
    seen = stage.send(a, "steps=12 pace=0.05")
    await seen.at_least(5)
    agent.kill()
    await wait_for(lambda: stage.reasons(a))
    assert any("agent" in reason for reason in await stage.reasons(a))
    task = await stage.task(a, seen.task_id)
    assert task["status"]["state"] == "TASK_STATE_WORKING"
    assert not seen.done
    await stage.restart(agent)
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(12), whole(12))
    assert len(agent.journal()) == 2
    assert not await stage.reasons(a)
    await stage.verify()


@pytest.mark.parametrize("kind", ["long", "nonstreaming"])
@pytest.mark.sampled
async def test_a_hung_agent_is_replaced_and_canceled_when_it_wakes(stage: Stage, kind: str) -> None:
    """The probe's 1 s is 0.2 s here, the limit's 240 s 0.5 s."""
    agents = [stage.agent(kind), stage.agent(kind)]
    scaled: dict[str, Any] = {"agent__probe_timeout_s": 0.2, "agent__hang_limit_s": 0.5}
    scaled["agent__poll_interval_ms"] = 50
    a, _ = (stage.sidecar(each, **scaled) for each in agents)
    await stage.ready()
    seen = stage.stream(a, "SendStreamingMessage", message("steps=20 pace=0.01 hold=10"))
    await seen.at_least(9)
    agents[0].signal(signal.SIGSTOP)
    stage.go()
    try:
        await seen.ended()
        as_if_nothing_had_happened(seen, steps(20), whole(20))
        assert len(agents[1].journal()) == 1
        assert any("does not answer" in reason for reason in await stage.reasons(a))
    finally:
        (stage.directory / "go").unlink()
        agents[0].signal(signal.SIGCONT)
    await wait_for(lambda: agents[0].journal("cancel"))
    await stage.ready(a)
    assert agents[1].journal("cancel") == []
    await stage.verify()


async def test_a_silent_agent_that_answers_probes_is_left_alone(stage: Stage) -> None:
    agents = [stage.agent("silent"), stage.agent("silent")]
    a, _ = (stage.sidecar(each, agent__probe_timeout_s=0.2, agent__hang_limit_s=0.5) for each in agents)
    await stage.ready()
    seen = stage.send(a, "seconds=2.5")
    await seen.ended()
    assert seen.completed
    assert [len(each.journal()) for each in agents] == [1, 0]
    assert seen.silence() > 2
    await stage.verify()


async def test_an_agent_that_blocks_in_a_long_call_is_left_alone(stage: Stage) -> None:
    """It answers no probe for 12 probes' time (3 min at 15 s each; here 0.2 s): no orphan, no other fence."""
    agents = [stage.agent("long"), stage.agent("long")]
    a, _ = (stage.sidecar(each, agent__probe_timeout_s=0.2) for each in agents)
    await stage.ready()
    seen = stage.send(a, "steps=10 pace=0.02")
    await seen.at_least(4)
    agents[0].signal(signal.SIGSTOP)  # to others a blocked event loop looks just like this
    await asyncio.sleep(2.4)
    agents[0].signal(signal.SIGCONT)
    await seen.ended()
    assert seen.completed
    assert [len(each.journal()) for each in agents] == [1, 0]
    assert {entry.fence.n for entry in await stage.journal(seen.task_id)} == {1}
    await stage.verify()


async def test_a_cancel_while_no_agent_is_available_is_carried_out_by_the_next_owner(
    stage: Stage,
) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a = stage.sidecar(agents[0])
    await stage.ready()
    seen = stage.send(a, "steps=400 pace=0.05")
    await seen.at_least(3)
    agents[0].kill()
    await wait_for(lambda: stage.reasons(a))
    a.kill()  # nobody owns the task any more
    b = stage.sidecar(agents[1], group="other")  # of another group: may not resume it, but may be told to cancel
    await stage.ready(b)
    canceled = await stage.rpc(b, "CancelTask", {"id": seen.task_id})
    assert canceled["status"]["state"] == "TASK_STATE_CANCELED", canceled
    again = await stage.rpc(b, "CancelTask", {"id": seen.task_id})
    assert again["error"]["code"] == -32002
    assert agents[1].journal() == []
    await stage.verify()


async def test_a_polled_task_runs_again_if_its_agent_is_back_before_the_next_poll(stage: Stage) -> None:
    agent = stage.agent("nonstreaming")
    a = stage.sidecar(agent, agent__poll_interval_ms=50)
    await stage.ready()
    seen = stage.stream(a, "SendStreamingMessage", message("steps=6 pace=0.01 hold=4"))
    await seen.at_least(3)
    stage.stop_between_commits(a)  # so that no poll finds the agent down
    agent.kill()
    await stage.restart(agent)
    stage.go()
    a.signal(signal.SIGCONT)
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(6), whole(6))
    await stage.verify()


async def test_an_agent_whose_group_is_named_worker_is_recovered_like_any_other(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(2)]
    a, _ = (stage.sidecar(each, group="worker") for each in agents)
    await stage.ready()
    seen = stage.send(a, "steps=6 pace=0.01 hold=4")
    await seen.at_least(3)
    agents[0].kill()
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(6), whole(6))
    await stage.verify()
