"""The commands that open the guide's pages work in a shell. The reader's ``agent.py`` is the demo's LLM agent.

The other pages' examples run in test_recipes, test_production, test_manifests and the worker's test_documents.
"""

import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import suppress
from pathlib import Path

import pytest

from sidecar.testing import free_port
from sidecar.tools.demo.provider import Provider
from tests.integration.support.processes import ROOT
from tests.matrix import matrix

AGENT = """
import sys
from sidecar.tools.demo.accountant import main
main(sys.argv[1:] or ["--port", "{port}"])
"""
#: Gives each sidecar ports of its own, and stands in for the reader who copies a task's id.
PROLOGUE = """
set -e
task() { dhp-sidecar tasks | tail -1 | cut -c1-8; }
own_ports() { DHP_SIDECAR_CONTROL_PORT=0 "$@"; }
"""


@pytest.fixture
def provider():
    with Provider(("127.0.0.1", 0), 0) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server
        server.shutdown()


def opening(page):
    """Returns the commands of a page's first block."""
    block = re.search(r"```console\n(.*?)```", (ROOT / "docs" / f"{page}.md").read_text("utf-8"), re.DOTALL)[1]
    return "\n".join(re.findall(r"(?m)^\$ (.*)", block))


@pytest.fixture
def follow(provider, tmp_path):
    def follow(*pages):
        ports = {written: str(free_port()) for written in ("8470", "8480", "8490", "9001", "9002")}
        script = "\n".join(map(opening, pages)).replace("0f3a", '"$(task)"')
        script = re.sub("|".join(ports), lambda found: ports[found[0]], script)
        script = re.sub(r"dhp-sidecar run(?=.* --port)", r"own_ports \g<0>", script)
        (tmp_path / "agent.py").write_text(AGENT.format(port=free_port()))
        manager = (ROOT / "examples" / "manager.py").read_text("utf-8")
        (tmp_path / "orchestrator.py").write_text(manager.replace("9104", str(free_port())))
        (tmp_path / "repo").mkdir()
        (tmp_path / "repo" / "parser.py").write_text("pass\n")
        url, home = f"http://127.0.0.1:{provider.server_port}", tmp_path.with_name(f"{tmp_path.name}-home")
        env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT),
            "HOME": str(home), "OPENAI_BASE_URL": f"{url}/v1", "BILLING_URL": url,
            "DHP_SIDECAR_PORT": ports["8470"], "DHP_SIDECAR_CONTROL_PORT": str(free_port()),
            "DHP_SIDECAR_GRPC_PORT": "0", "DHP_SIDECAR_RECORD_PORT": "0",
        }  # fmt: skip
        home.mkdir()
        with (home / "output").open("w") as output:
            shell = subprocess.Popen(
                ["bash", "-c", PROLOGUE + script],
                cwd=tmp_path, env=env, stdout=output, stderr=output, start_new_session=True,
            )  # fmt: skip
            try:
                shell.wait(240)
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(shell.pid, signal.SIGKILL)
                shell.wait()
        shown = (home / "output").read_text()
        assert shell.returncode == 0, shown[-4000:]
        return shown

    return follow


@pytest.mark.matrix
def test_a_task_is_recorded_inspected_forked_and_kept_as_a_test(follow, provider):
    provider.model = "gpt-4o"  # a cap in money needs a price
    shown = follow("recording", "operations", "testing")
    assert re.search(r"call-\d+ +1 +live +200 .*\$0\.\d+ +gpt-4o", shown)
    assert "1 passed, 0 failed" in shown
    assert provider.counts == {"calls": 6, "invoices": 1}


@pytest.mark.parametrize(
    ("page", "tasks"),
    matrix(
        [("getting-started", 1), ("conversations", 2), ("children", 3), ("queue", 2), ("deployment", 1)],
        ci=["getting-started"],
    ),
)
def test_the_tasks_complete(follow, provider, page, tasks):
    follow(page)
    assert provider.counts == {"calls": 6 * tasks, "invoices": tasks}
