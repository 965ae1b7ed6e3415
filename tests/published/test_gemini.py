"""Gemini CLI's A2A server, a 20 MB bundle that asks before its tools, works under ``run --`` as it does alone."""

import json
import shutil
import subprocess
import sys

from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.overlay import ROOT
from tests.published.gemini import ANSWER, PINS

UNSHARE = ["unshare", "--map-root-user", "--net"]


def may_unshare():
    return (
        shutil.which("unshare")
        and not subprocess.run([*UNSHARE, "true"], capture_output=True, check=False).returncode
    )


def test_a_task_with_approvals_goes_as_it_does_alone_and_its_calls_are_recorded(tmp_path):
    command = [sys.executable, "-m", "tests.published.gemini", runtimes.node(24), node_modules(PINS), tmp_path]
    command = [*UNSHARE, *command, "isolated"] if may_unshare() else command
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    alone, inside = json.loads(done.stdout)

    assert alone["seen"]["approved"][-2:] == ["replace", "run_shell_command"]
    assert alone["seen"]["file"] == "hello\n"
    assert "issue 7" in alone["seen"]["requests"][-1][1]
    assert ANSWER in json.dumps(alone["seen"]["turns"][-1])
    assert inside["seen"] == alone["seen"]
    assert len(inside["calls"]) == len(alone["seen"]["requests"]) == 5
    assert "not protected" not in inside["log"]
