"""Logs, metrics and the journal record each change after a crash once, with its reason."""

from __future__ import annotations

import json
import time

from tests.integration.support.stage import SidecarProcess, Stage, wait_for


def logged(sidecar: SidecarProcess, *words: str) -> list[tuple[str, str]]:
    """(level, message) of the lines that hold all of these words."""
    lines = (json.loads(line) for line in sidecar.lines() if line.startswith("{"))
    return [(each["level"], each["message"]) for each in lines if all(word in each["message"] for word in words)]


async def timed(stage: Stage, sidecar: SidecarProcess, name: str) -> tuple[float, float]:
    """(count, sum) of a histogram."""
    page = (await stage.web.get(f"{sidecar.control}/metrics")).text
    samples = dict(line.rsplit(" ", 1) for line in page.splitlines() if not line.startswith("#"))
    count, total = (float(samples[f"dhp_sidecar_{name}_seconds_{each}"]) for each in ("count", "sum"))
    return count, total


async def test_an_agents_death_and_return_are_logged_once_and_the_takeover_is_timed(stage: Stage) -> None:
    agents = [stage.agent("long"), stage.agent("long")]
    a, b = (stage.sidecar(each) for each in agents)
    await stage.ready()
    began = time.monotonic()
    assert await timed(stage, b, "takeover") == (0, 0)
    seen = stage.send(a, "steps=8 pace=0.01 hold=4")
    await seen.at_least(3)
    agents[0].kill()
    stage.go()
    await seen.ended()
    assert seen.completed

    await wait_for(lambda: logged(a, "no agent at"))
    ((level, line),) = logged(a, "no agent at")
    assert level == "warning"
    assert line.startswith(f"no agent at {agents[0].url.rstrip('/')}: ")
    assert line.endswith("; until it answers, new messages go to other sidecars of the group or are refused")
    ((level, line),) = logged(a, f"task {seen.task_id}", "agent_gone")
    assert level == "warning"
    assert "released to another sidecar, or to this one when its agent is back" in line
    await wait_for(lambda: logged(b, f"task {seen.task_id}: completed"))  # the client is answered first
    assert logged(b, f"task {seen.task_id}: completed") == [
        ("info", f"task {seen.task_id}: completed after 2 runs")
    ]
    assert logged(a, f"task {seen.task_id}: completed") == []
    assert await stage.metric(b, "takeovers") == 1
    count, seconds = await timed(stage, b, "takeover")
    assert count == 1
    assert 0 < seconds < time.monotonic() - began  # a wrong unit or start would exceed it
    count, seconds = await timed(stage, b, "append")
    assert count >= 4
    assert 0 < seconds < (time.monotonic() - began) * count

    assert logged(a, "answers again") == []
    await stage.restart(agents[0])
    await stage.ready(a)
    assert len(logged(a, "answers again")) == 1
