"""The tasks of a launched agent go on after kills and crashes."""

import os
import signal

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import running
from tests.integration.support.raw_agent import RawAgent
from tests.matrix import matrix


async def test_eight_tasks_that_make_progress_outlast_more_kills_than_five_attempts(stage, launch, agent):
    sidecar = launch(agent)
    await stage.ready()
    streams = [stage.send(sidecar, f"hold advance {number}") for number in range(8)]
    for start in range(1, 8):
        os.kill((await sidecar.noted("run", 8 * start))["pid"], signal.SIGKILL)
    stage.go()
    for number, seen in enumerate(streams):
        await seen.ended()
        assert (seen.completed, seen.text) == (True, f"light: hold advance {number}")
    assert len(sidecar.logged(f"task {streams[0].task_id}: taken over")) == 7
    await stage.verify()


async def test_an_effect_from_another_tasks_worker_is_not_repeated(stage, launch, agent):
    async def shop(exchange):
        await exchange.head(200, "application/json")
        await exchange.end()

    async with RawAgent(shop) as target:
        sidecar = launch([each for each in agent if each != "-S"])  # with the hook
        await stage.ready()
        for number in (1, 2):
            stage.send(sidecar, f"hold pay:{target.url}/orders/{number}")
            pid = (await sidecar.noted("run", number))["pid"]
        os.kill(pid, signal.SIGKILL)
        await wait_for(lambda: len(sidecar.logged("needs review")) == 2, what="both may have paid order 2")
        assert len(target.requests) == 2


async def test_a_task_that_crashes_the_agent_is_the_only_dead_letter(stage, launch, agent):
    sidecar = launch(agent)
    await stage.ready()
    bystanders = [stage.send(sidecar, f"hold {number}") for number in range(3)]
    await sidecar.noted("run", 3)
    poison = stage.send(sidecar, "crash")
    await sidecar.noted("serving", 4)
    stage.go()
    for seen in (*bystanders, poison):
        await seen.ended()
    assert [seen.completed for seen in bystanders] == [True] * 3
    assert poison.state == "TASK_STATE_FAILED"
    assert [each["text"] for each in sidecar.notes("run")].count("crash") == 5


async def test_after_both_were_killed_the_same_command_continues_the_tasks(stage, launch, agent):
    sidecar = launch(
        [*agent, "--remembers"], before=["env", "DHP_SIDECAR_LEASE__TTL_MS=1h"]
    )  # no lease is waited for
    await stage.ready()
    seen = stage.send(sidecar, "hold")
    await wait_for(lambda: seen.text)
    family = sidecar.family()
    sidecar.kill()
    for process in running(family):
        process.kill()
    await stage.restart(sidecar)
    await sidecar.noted("run", 2)
    again = stage.subscribe(sidecar, seen.task_id)
    await wait_for(lambda: again.text)
    stage.go()
    await again.ended()
    assert (again.completed, again.text) == (True, "light: hold")


@pytest.mark.parametrize("beside", matrix(["hold", "hold advance"], ci=["hold"]))
async def test_a_task_that_runs_out_of_memory_kills_the_others_only_three_times(stage, launch, agent, beside):
    def runs(text):
        return [each["text"] for each in sidecar.notes("run")].count(text)

    sidecar = launch(agent)
    await stage.ready()
    bystanders = [stage.send(sidecar, f"{beside} {number}") for number in range(3)]
    await sidecar.noted("run", 3)
    poison = stage.send(sidecar, "kill")
    await sidecar.noted("serving", 4)
    stage.go()
    for seen in (*bystanders, poison):
        await seen.ended(60)
    assert ([seen.completed for seen in bystanders], poison.state) == ([True] * 3, "TASK_STATE_FAILED")
    assert runs("kill") == 5
    assert max(runs(f"{beside} {number}") for number in range(3)) <= 4
