"""After an agent is killed, its tasks complete on the streams that their clients already hold."""

from __future__ import annotations

import asyncio
import signal
from typing import Any

import pytest

from tests.integration.support.stage import Recording, Stage, message, wait_for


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
