"""A failed lease renewal loses nothing; if failures persist, the run that was taken over is stopped.

Only the owner's renewals fail, which imitates a partition between sidecars on one host.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from tests.integration.support.stage import Stage, wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.integration.takeover.test_sidecar_crash import owners

TEXT = "steps=12 pace=0.01 hold=6"


def cut_off(file: Path) -> str:
    """The failpoint for a sidecar whose renewals fail while a file is there."""
    return f"session.before_renew=fail-while:{file}"


@pytest.mark.parametrize("kind", ["long", "silent"])
async def test_an_owner_that_cannot_renew_is_replaced_and_stops_its_run(
    stage: Stage, tmp_path: Path, kind: str
) -> None:
    """It still reaches its agent, and the store of journals: nothing of it hangs or dies."""
    lease: dict[str, Any] = {"lease__ttl_ms": 800, "lease__margin_ms": 100}
    agents = [stage.agent(kind), stage.agent(kind)]
    fails = tmp_path / "fails"
    a = stage.sidecar(agents[0], "a", cut_off(fails), **lease)
    b = stage.sidecar(agents[1], "b", **lease)
    await stage.ready()
    seen = stage.send(a, TEXT)
    await (seen.at_least(5) if kind == "long" else seen.reaches("TASK_STATE_WORKING"))
    fails.touch()
    await wait_for(agents[1].journal)
    await wait_for(lambda: agents[0].journal("cancel"), what="the run that was taken over is told to stop")
    assert any("renewed" in reason for reason in await stage.reasons(a))
    assert await stage.metric(a, "lapses") >= 1  # so short a lease may also lapse under load
    if kind == "long":
        stage.go()
    else:
        canceled = await stage.rpc(b, "CancelTask", {"id": seen.task_id})
        assert canceled["status"]["state"] == "TASK_STATE_CANCELED"
    await seen.ended()  # its client is still at the sidecar that lost the task, and misses nothing
    assert await owners(stage, seen.task_id) == ["a", "b"]
    fences = [entry.fence.n for entry in await stage.journal(seen.task_id)]
    assert fences == sorted(fences)
    assert [len(each.journal()) for each in agents] == [1, 1]
    if kind == "long":
        as_if_nothing_had_happened(seen, steps(12), whole(12))
        assert agents[1].journal("cancel") == []
    fails.unlink()
    await stage.ready(a)
    await stage.verify()
