"""An owner that was replaced during a pause marks its old view as stale, and starts nothing."""

from __future__ import annotations

import signal
from functools import partial

import pytest

from tests.hosts.support.cluster import BRIEF, cluster, completed, pair
from tests.integration.support.scripted import COMPLETED
from tests.integration.support.stage import V1, Stage, wait_for


def shared(stage, agents, failpoints=None):
    points = failpoints or {}
    return [
        stage.sidecar(each, name, points.get(name, ""), **BRIEF) for each, name in zip(agents, "ab", strict=True)
    ]


@pytest.mark.parametrize(("start", "count"), [(shared, 2), (pair, 2), (cluster, 3)])
@pytest.mark.sampled
async def test_every_outdated_read_is_marked(stage: Stage, start, count: int) -> None:
    agents = [stage.agent("long") for _ in range(count)]
    owner, *others = start(stage, agents)
    await stage.ready()
    first = stage.send(owner, "steps=8 pace=0.01 hold=4")
    await first.at_least(3)
    agents[0].signal(signal.SIGSTOP)  # with no event to write, the owner gets no refusal that would tell it
    stage.stop_between_commits(owner)
    stage.go()
    for each in others:
        await wait_for(partial(completed, stage, each, first.task_id))
    owner.signal(signal.SIGCONT)

    async def read_is_current() -> bool:
        body = {"jsonrpc": "2.0", "id": 1, "method": "GetTask", "params": {"id": first.task_id}}
        for _ in range(20):
            answer = await stage.web.post(owner.url + owner.rpc_path, json=body, headers=V1)
            if "result" in answer.json() and "dhp-stale" not in answer.headers:
                assert answer.json()["result"]["status"]["state"] == COMPLETED
                return True
        return False

    await wait_for(read_is_current)
    agents[0].signal(signal.SIGCONT)


@pytest.mark.parametrize(("start", "count"), [(shared, 2), (cluster, 3)])
async def test_a_pause_after_the_commit_starts_no_second_run(stage: Stage, start, count: int) -> None:
    hold = stage.directory / "hold"
    hold.touch()
    agents = [stage.agent("long") for _ in range(count)]
    owner, other, *_ = start(stage, agents, {"a": f"accept.after_commit=hold-while:{hold}"})
    await stage.ready()
    first = stage.send(owner, "steps=3 pace=0.01")

    async def completed_elsewhere() -> bool:
        listed = await stage.rpc(other, "ListTasks", {"status": COMPLETED})
        return listed.get("totalSize") == 1

    await wait_for(completed_elsewhere)
    hold.unlink()
    await first.ended()
    assert first.completed
    assert agents[0].journal() == []
