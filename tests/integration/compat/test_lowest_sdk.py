"""Sidecars and the agent helper run on the lowest a2a-sdk that pyproject.toml allows."""

from __future__ import annotations

import subprocess
import sys
import tomllib
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.integration.support.agent_card import NEW, OLD
from tests.integration.support.agents import free_port
from tests.integration.support.forking import PRELOADED
from tests.integration.support.front_clients import BINDINGS
from tests.integration.support.old_sdk import OldClient
from tests.integration.support.overlays import server_on
from tests.integration.support.processes import Process
from tests.integration.support.stage import wait_for
from tests.integration.takeover.test_agent_crash import as_if_nothing_had_happened, steps, whole
from tests.overlay import ROOT, python_path

PINS = Path(__file__).with_name("lowest_sdk.txt")
TASK = "steps=12 pace=0.01 hold=7 every=1"


@pytest.fixture(autouse=True)
def lowest_sdk(monkeypatch):
    """Every process that the test starts imports the overlay's SDK."""
    monkeypatch.setenv("PYTHONPATH", python_path(PINS))

    def popen(command, **options):  # the usual fork servers have the locked SDK on their path
        return server_on(PINS, PRELOADED[command[2]]).popen(command, **options)

    monkeypatch.setattr(Process, "popen", staticmethod(popen))


def test_the_overlay_has_the_lowest_version_that_is_allowed():
    where = "import a2a, importlib.metadata as m; print(m.version('a2a-sdk'), a2a.__file__)"
    version, file = subprocess.check_output([sys.executable, "-c", where], text=True).split(maxsplit=1)
    dependencies = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["dependencies"]
    (required,) = [each for each in dependencies if each.startswith("a2a-sdk")]
    assert f">={version}," in required
    assert PINS.stem in file


@pytest.mark.matrix
async def test_every_kind_of_client_sees_a_task_resume_from_its_checkpoint(stage):
    agents = [stage.agent("steady", "--offer", f"{NEW},{OLD}", "--grpc", f"127.0.0.1:{free_port()}") for _ in "ab"]
    first, _ = (stage.sidecar(each, grpc_port=free_port()) for each in agents)
    await stage.ready()
    with ExitStack() as stack:
        old = [OldClient(stage.directory, first.url, binding, "send", TASK) for binding in BINDINGS]
        for client in old:
            stack.callback(client.kill)
        new = [stage.send(first, TASK, binding=binding) for binding in BINDINGS]
        await wait_for(lambda: [each.text for each in new] == [whole(6)] * len(new))
        await wait_for(lambda: all(each.lines and each.lines[-1]["text"] == whole(6) for each in old))
        agents[0].kill()
        stage.go()
        for seen in new:
            await seen.ended()
            as_if_nothing_had_happened(seen, steps(12), whole(12))
        for client in old:
            last = (await client.ended())[-1]
            assert (last["state"], last["text"]) == ("completed", whole(12))
    assert len(agents[1].journal("step 12")) == len(old) + len(new)
    assert not agents[1].journal("step 5")
    await stage.verify()


@pytest.mark.parametrize("way", ["JSONRPC 0.3", "HTTP+JSON 0.3", "GRPC"])
async def test_an_agent_is_reached_through_the_sdks_conversions(stage, way):
    offer = ("--grpc", f"127.0.0.1:{free_port()}", "--grpc-alone") if way == "GRPC" else ("--offer", way)
    sidecar = stage.sidecar(stage.agent("long", *offer), grpc_port=free_port())
    await stage.ready()
    seen = stage.send(sidecar, "steps=3 pace=0", binding=way.split()[0])
    await seen.ended()
    as_if_nothing_had_happened(seen, steps(3), whole(3))
