"""Requests received by a sidecar that does not own the task survive the owner's death."""

from __future__ import annotations

import sqlite3
from typing import Any

import pytest

from tests.integration.support.recording import Recording
from tests.integration.support.stage import Stage, wait_for
from tests.matrix import matrix

LONG: dict[str, Any] = {"lease__ttl_ms": 60_000}  # no death is noticed by its expiry


async def question(stage: Stage, seen: Recording, number: int) -> None:
    await seen.ended()
    assert seen.state == "TASK_STATE_INPUT_REQUIRED", seen
    assert seen.said[-1] == f"question {number} of 2?"


@pytest.mark.parametrize("at", matrix(["the standby", "a gateway"], ci=["a gateway"]))
async def test_a_cancel_between_death_and_takeover_keeps_the_standby_from_resuming(stage: Stage, at: str) -> None:
    """The standby is of the same group and would take over at once, were its agent not away just then."""
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each, name, **LONG) for each, name in zip(agents, "ab", strict=True))
    gateway = stage.gateway("g", **LONG)
    await stage.ready()
    seen = stage.send(a, "steps=12 pace=0.01 hold=6")
    await seen.at_least(5)
    beside = stage.subscribe(gateway, seen.task_id)
    await beside.at_least(5)
    agents[1].kill()
    await wait_for(lambda: stage.reasons(b))
    a.kill()
    agents[0].kill()
    sidecar = b if at == "the standby" else gateway
    canceled = await stage.rpc(sidecar, "CancelTask", {"id": seen.task_id})
    assert canceled.get("status", {}).get("state") == "TASK_STATE_CANCELED", canceled
    await stage.restart(agents[1])
    await stage.ready(b)
    stage.go()
    await beside.ended()
    assert beside.state == "TASK_STATE_CANCELED"
    fresh = stage.send(b, "steps=1 pace=0")  # its sweep has come by again
    await fresh.ended()
    assert [line["text"] for line in agents[1].journal()] == ["steps=1 pace=0"]
    kinds = await stage.kinds(seen.task_id)
    assert kinds.count("bound") == 2  # the first run and its name
    assert kinds[-1] == "canceled"
    await stage.verify()


def waiting(stage: Stage) -> int:
    file = sqlite3.connect(f"file:{stage.store}?mode=ro", uri=True)
    try:
        count: int = file.execute("SELECT count(*) FROM inbox").fetchone()[0]
    finally:
        file.close()
    return count
