"""Tasks continue when sidecars are killed, stopped or started twice, and no live run is duplicated."""

from __future__ import annotations

import asyncio
import signal
import time
from typing import Any

from bridge.jsontext import parse
from tests.integration.support.stage import Recording, SidecarProcess, Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole

TTL_MS, MARGIN_MS = 800, 100  # the defaults divided by 3.75
BRIEF: dict[str, Any] = {"lease__ttl_ms": TTL_MS, "lease__margin_ms": MARGIN_MS}


async def owners(stage: Stage, task_id: str) -> list[str]:
    """The names in the claims, in order."""
    claims = [entry.body for entry in await stage.journal(task_id) if entry.kind == "claimed"]
    return [parse(body)["owner"] for body in claims if body is not None]


async def test_a_restarted_sidecar_finds_the_run_that_is_still_alive(stage: Stage) -> None:
    agent = stage.agent("long")
    a = stage.sidecar(agent, "a")
    await stage.ready()
    cut_off = stage.stream(a, "SendStreamingMessage", _numbered(100))
    await wait_for(lambda: cut_off.text.count("[") >= 25)
    a.kill()
    await cut_off.answered()
    assert cut_off.error is not None
    a.start()
    await stage.ready(a)
    rest = stage.subscribe(a, cut_off.task_id)
    await wait_for(lambda: rest.frames)
    stage.go()
    await rest.ended()
    # What was missed while the sidecar was away is in the snapshot; what follows comes once, in order.
    assert rest.completed
    assert rest.text == whole(100)
    assert rest.replaced == 0
    assert whole(100).startswith(cut_off.text)
    assert len(agent.journal()) == 1
    assert agent.journal("cancel") == []
    assert await owners(stage, rest.task_id) == ["a", "a"]
    await stage.verify()


def _numbered(count: int) -> dict[str, object]:
    text = f"steps={count} pace=0.01 status=0 hold=80"
    return {"message": {"messageId": "m", "role": "ROLE_USER", "parts": [{"text": text}]}}


async def test_a_task_survives_when_sidecar_and_agent_are_killed_together(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    direct = stage.send(a, "steps=12 pace=0.01 hold=6")
    await direct.at_least(2)
    beside = stage.subscribe(b, direct.task_id)  # a subscriber where the task does not run
    await beside.at_least(5)
    a.kill()
    agents[0].kill()
    task = await stage.task(b, direct.task_id)  # asked at once, answered from the journal
    stage.go()
    assert task["status"]["state"] == "TASK_STATE_WORKING", task
    await beside.ended()
    as_if_nothing_had_happened(beside, steps(12), whole(12))
    assert len(agents[1].journal()) == 1
    final = await stage.task(b, direct.task_id)
    assert final["status"]["state"] == "TASK_STATE_COMPLETED"
    assert "".join(part["text"] for part in final["artifacts"][0]["parts"]) == whole(12)
    listed = await stage.rpc(b, "ListTasks", {})
    assert [each["id"] for each in listed["tasks"]] == [direct.task_id]
    await stage.verify()


async def test_a_sidecar_that_wakes_after_its_lease_writes_nothing_any_more(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each, name, **BRIEF) for each, name in zip(agents, "ab", strict=True))
    await stage.ready()
    held = stage.send(a, "steps=60 pace=0.05 hold=59")
    await held.at_least(3)
    beside = stage.subscribe(b, held.task_id)
    await beside.at_least(5)
    stage.stop_between_commits(a)
    stopped = time.monotonic()
    try:
        await wait_for(agents[1].journal)
        assert time.monotonic() - stopped > (TTL_MS - TTL_MS / 4) / 1000  # not before the lease was over
        await wait_for(lambda: len(agents[0].journal("exec")) == 1)
    finally:
        a.signal(signal.SIGCONT)
    await wait_for(lambda: agents[0].journal("cancel"))  # the superseded run is told to stop
    stage.go()
    for each in (beside, held):  # also the client of the one that was stopped: it only reads on there
        await each.ended()
        as_if_nothing_had_happened(each, steps(60), whole(60))
    await wait_for(lambda: stage.metric(a, "writes_refused"))
    assert await owners(stage, held.task_id) == ["a", "b"]
    fences = [entry.fence.n for entry in await stage.journal(held.task_id)]
    assert fences == sorted(fences)
    # The sidecar, whose session lives again, is fit for new work.
    assert await stage.reasons(a) == []
    fresh = stage.send(a, "steps=2 pace=0.01")
    await fresh.ended()
    as_if_nothing_had_happened(fresh, steps(2), whole(2))
    await stage.verify()


async def test_everything_is_killed_at_once_and_started_again(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("steady")]
    sidecars = [stage.sidecar(each) for each in agents]
    await stage.ready()
    cut_off = [stage.send(each, "steps=20 pace=0.01 hold=10") for each in sidecars]
    await asyncio.gather(*(each.at_least(9) for each in cut_off))
    for process in stage.processes:
        process.kill()
    stage.go()
    for process in stage.processes:
        process.start()
    await stage.ready()
    for sidecar, before in zip(sidecars, cut_off, strict=True):

        async def done(sidecar: SidecarProcess = sidecar, before: Recording = before) -> bool:
            task = await stage.task(sidecar, before.task_id)
            return bool(task["status"]["state"] == "TASK_STATE_COMPLETED")

        await wait_for(done)
        task = await stage.task(sidecar, before.task_id)
        said = [each for each in task["history"] if each["role"] == "ROLE_AGENT"]
        assert ["".join(part["text"] for part in each["parts"]) for each in said] == steps(20)
        assert "".join(part["text"] for part in task["artifacts"][0]["parts"]) == whole(20)
    await stage.verify()
