"""Takeovers are invisible to clients when the agent does not offer A2A 1.0 over JSON-RPC."""

from __future__ import annotations

import sys
from pathlib import Path
from unittest.mock import patch

import pytest

from tests.integration.support.forking import SUPPORT
from tests.integration.support.old_sdk import BINDINGS, REQUIREMENTS, environment
from tests.integration.support.overlays import server_on
from tests.integration.support.processes import Process
from tests.integration.support.stage import Stage, wait_for

WHOLE = "".join(f"[{step}]".ljust(16, "x") for step in range(1, 13))
LONG = "steps=12 pace=0.01 hold=6"
OLD_AGENT = f"{SUPPORT}.old_agent"


async def test_an_agent_without_streams_is_polled_over_http_json(stage: Stage) -> None:
    agent = stage.agent("nonstreaming", "--offer", "HTTP+JSON 1.0")
    a = stage.sidecar(agent)
    await stage.ready()
    seen = stage.send(a, "steps=3 pace=0.05", binding="HTTP+JSON")
    await seen.ended()
    assert seen.completed
    assert seen.text == "".join(f"[{step}]".ljust(16, "x") for step in range(1, 4))


@pytest.mark.parametrize("binding", BINDINGS)
@pytest.mark.sampled
async def test_an_agent_of_the_old_sdk_serves_a_client_of_1_0(stage: Stage, tmp_path: Path, binding: str) -> None:
    logs = [tmp_path / f"{number}.old" for number in range(2)]
    script = [sys.executable, "-m", OLD_AGENT, "--port", "{port}", "--binding", binding, "--log"]
    with patch.object(Process, "popen", server_on(REQUIREMENTS, (OLD_AGENT,)).popen):
        agents = [stage.start_agent([*script, str(log)], env=environment()) for log in logs]
    a, _ = (stage.sidecar(each) for each in agents)
    await stage.ready()
    seen = stage.send(a, LONG, binding=binding)
    await wait_for(lambda: len(seen.text) >= 5 * 16)
    agents[0].kill()
    stage.go()
    await seen.ended()
    assert seen.completed
    assert seen.text == WHOLE
    assert [len(log.read_text("utf-8").splitlines()) for log in logs] == [1, 1]
    await stage.verify()
