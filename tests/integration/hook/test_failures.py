"""A detector of blocking calls does not make the hook fail, and a failure of the hook is never quiet."""

import importlib
import os
import shutil
import sys
from pathlib import Path

import pytest

from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import AGENT, Launched
from tests.integration.support.tls import command
from tests.overlay import ROOT, overlay

GUARDED = """
import asyncio, os, subprocess, sys, uuid
sys.path += {paths!r}
from blockbuster import BlockingError, blockbuster_ctx
from sidecar.worker import recorded

@recorded
def pay(amount):
    return "paid"

async def work():
    try:
        os.getcwd()
    except BlockingError:
        open("written.txt", "w").close()
        child = await asyncio.create_subprocess_exec("echo", str(uuid.uuid4()), stdout=subprocess.PIPE)
        await child.communicate()
        return pay(3)

with blockbuster_ctx():
    result = asyncio.run(work())
"""
BROKEN = """
import sys
sys.modules["_dhp_hook.uses.changes"].temporary_root = lambda path: 1 / 0
result = open("written.txt", "w").close()
"""


async def run_task(stage, monkeypatch, script):
    """Returns the sidecar, the script's result, and the output of ``show`` and of ``doctor``."""
    (file := stage.directory / "script.py").write_text(script)
    agent = [sys.executable, AGENT[-1], "--log", stage.directory / "notes.log"]
    sidecar = Launched(stage.directory, "run", agent, before=["env", "-C", stage.directory])
    stage.processes.append(sidecar)
    stage.store_url = f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"
    await stage.ready(sidecar)
    seen = stage.send(sidecar, f"script:{file}")
    await wait_for(lambda: seen.done, 60)
    assert seen.completed, sidecar.lines()
    monkeypatch.setenv("XDG_STATE_HOME", str(stage.directory))
    _, shown = await command("show", "--store", stage.store_url, seen.task_id)
    _, report = await command("doctor", "--control-port", sidecar.control_port)
    assert "against docs/production.md" in report
    return sidecar, sidecar.notes("result")[0]["value"], shown, report


async def test_a_detector_of_blocking_calls_sees_only_the_programs_own(stage, monkeypatch):
    paths = [str(overlay(Path(__file__).with_name("blocking_detector.txt"))), str(ROOT)]
    sidecar, result, shown, report = await run_task(stage, monkeypatch, GUARDED.format(paths=paths))

    assert result == "paid"
    assert not sidecar.logged("the hook raised")
    assert all(step in shown for step in ("pay", "echo", "written.txt")), shown
    assert "hook:" not in report


async def test_a_failure_of_the_hook_is_logged_with_its_traceback_and_shown_by_doctor(stage, monkeypatch):
    sidecar, _, _, report = await run_task(stage, monkeypatch, BROKEN)

    [record] = sidecar.logged("the hook raised ZeroDivisionError")
    assert record["why"] == "hook_failed"
    assert all("_inspect (_dhp_hook/uses/changes.py:" in text for text in (record["message"], report))


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
async def test_a_failure_of_the_node_hook_has_its_stack(agent_of, proxy):
    agent_of("node")(
        "a" * 32,
        """
        const file = Object.keys(require.cache).find((name) => name.endsWith('core/patching.cjs'));
        require(file).guarded('a test', function broken() { null.member; });
        """,
    )
    await wait_for(lambda: proxy.notes)
    assert "&trace=broken (" in proxy.notes[0]


@pytest.mark.parametrize(
    "path", ["", "..", "a/b", "up/a", "up/../x", "root/a/missing/../b", "chain/b/", "loop", "/"]
)
def test_the_hooks_paths_are_those_of_the_standard_library(tmp_path, monkeypatch, path):
    system = importlib.import_module("sidecar.hook.python._dhp_hook.system")
    monkeypatch.chdir(tmp_path)
    Path("a/b").mkdir(parents=True)
    for link, target in {"up": "a/b/..", "root": tmp_path, "chain": "root/up", "loop": "loop"}.items():
        Path(link).symlink_to(target)

    for name in ("abspath", "realpath", "exists", "isfile", "isdir"):
        assert getattr(system, name)(path) == getattr(os.path, name)(path), name
