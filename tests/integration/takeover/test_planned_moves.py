"""Moves, drains and restarts by SIGTERM use none of a task's attempts; deaths still do."""

from __future__ import annotations

from tests.integration.ops.test_admin_commands import order
from tests.integration.support.scripted import FAILED
from tests.integration.support.stage import AgentProcess, Recording, Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

TEXT = "steps=8 pace=0.01 hold=5"


async def run_begins(stage: Stage, seen: Recording, agents: list[AgentProcess], number: int) -> None:
    """Wait until an agent has named its task for the run with this number."""

    async def begun() -> bool:
        assert not seen.done, seen
        handoff = await stage.handoff(seen.task_id)
        executions = sum(len(agent.journal()) for agent in agents)
        return executions == number and bool(handoff.bound and handoff.bound["task"])

    await wait_for(begun, 30, f"run {number} has begun")


async def test_a_task_outlives_more_moves_than_it_has_attempts_and_then_a_death(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, _ = (stage.sidecar(each, name, takeover__attempts_max=2) for each, name in zip(agents, "ab", strict=True))
    await stage.ready()
    seen = stage.send(a, TEXT)
    await seen.at_least(3)
    for run, to in enumerate("bab", start=2):
        status, out = await order(stage, a, "move", seen.task_id, to)
        assert status == 0, out
        await run_begins(stage, seen, agents, run)
    agents[1].kill()
    await run_begins(stage, seen, agents, 5)
    stage.go()
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(8), whole(8))
    assert (await stage.handoff(seen.task_id)).attempts == 5
    await stage.verify()


async def test_deaths_between_moves_still_end_a_task(stage: Stage) -> None:
    agents = [stage.agent("long") for _ in range(3)]
    a, *_ = (stage.sidecar(each, name, takeover__attempts_max=2) for each, name in zip(agents, "abc", strict=True))
    await stage.ready()
    seen = stage.send(a, TEXT)
    await seen.at_least(3)
    agents[0].kill()
    await run_begins(stage, seen, agents, 2)
    idle = 2 if agents[1].journal() else 1
    status, out = await order(stage, a, "move", seen.task_id, "abc"[idle])
    assert status == 0, out
    await run_begins(stage, seen, agents, 3)
    agents[idle].kill()
    await seen.ended()
    assert seen.state == FAILED
    assert "the agent died in 2 of them, an operator moved it in 1 of them" in seen.said[-1]
