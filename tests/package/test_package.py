"""The sdist, the wheel and a git URL, installed into clean environments and used far from the checkout."""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import signal
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from sidecar.testing import free_port, wait_for
from tests.frameworks.environments import installers_variables, uv_program
from tests.integration.support.puppet import Upstream
from tests.integration.support.raw_agent import RawAgent
from tests.package.conftest import PIPX, ROOT, locked_versions, run
from tests.published import readme

pytestmark = pytest.mark.timeout(900)  # it includes downloads


class User:
    """A directory in which a user has followed the README's first command, with a source other than a clone."""

    def __init__(self, home, source, installer="uv"):
        self.home, self.temporary = home, home / "tmp"
        self.temporary.mkdir()
        assert readme.commands("Quick start")[:2] == ["uv tool install .", "dhp-sidecar demo"]
        (constraints := home / "pins").write_text(locked_versions())
        inherited = installers_variables().items()
        self.env = {name: value for name, value in inherited if not name.startswith(("DHP_", "PYTHON"))}
        self.env |= dict.fromkeys(("UV_TOOL_DIR", "PIPX_HOME", "PIPX_MAN_DIR"), str(home / "tools"))
        self.env |= dict.fromkeys(("UV_TOOL_BIN_DIR", "PIPX_BIN_DIR"), str(home / "bin"))
        self.env["PATH"] = os.pathsep.join(map(str, (home / "bin", Path(sys.executable).parent, self.env["PATH"])))
        tool = {
            "uv": ["install", "-c", constraints],
            "pipx": ["run", PIPX, "install", f"--pip-args=-c {constraints}"],
        }
        self.run([uv_program(), "tool", *tool[installer], "--python", sys.executable, source])
        assert shutil.which("dhp-sidecar", path=self.env["PATH"]) == str(home / "bin" / "dhp-sidecar")
        self.env |= {"TMPDIR": str(self.temporary), "XDG_STATE_HOME": str(home / "state")}

    def run(self, command):
        return run(command, self.home, env=self.env)

    @contextmanager
    def started(self, *command, **env):
        """Starts a program as a terminal's foreground job, and yields it with a function that reads its output."""
        log = self.home / "output"
        with log.open("w") as output, subprocess.Popen(
            command, cwd=self.home, env=self.env | env, stdin=subprocess.PIPE, stdout=output, stderr=output,
            text=True, start_new_session=True,
        ) as process:  # fmt: skip
            try:
                yield process, log.read_text
            finally:
                with suppress(ProcessLookupError):
                    os.killpg(process.pid, signal.SIGKILL)


@pytest.fixture(scope="module")
def user(wheel, tmp_path_factory):
    return User(tmp_path_factory.mktemp("user"), wheel)


@pytest.fixture(scope="module")
def git_user(clone, tmp_path_factory):
    return User(tmp_path_factory.mktemp("git_user"), f"git+file://{clone}", "pipx")


def test_the_sdist_has_the_sources_and_no_stray_file(clone, sdist):
    with tarfile.open(sdist) as archive:
        files = {name.partition("/")[2] for name in archive.getnames()}
    assert files - set(run("git ls-files", clone).splitlines()) == {"PKG-INFO"}
    assert {"LICENSE", "docs/kubernetes.md", "deploy/helm/dhp-sidecar/Chart.yaml"} <= files


def test_the_wheel_has_every_file_of_the_packages_and_nothing_else(clone, wheel):
    with zipfile.ZipFile(wheel) as archive:
        files = {name for name in archive.namelist() if ".dist-info/" not in name}
    assert files == set(run("git ls-files bridge sidecar", clone).splitlines())


def test_every_command_explains_itself_without_extras(user):
    for script in tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]:
        assert f"usage: {script}" in user.run(f"{script} --help")


@pytest.mark.matrix
def test_the_demo_runs_from_a_git_url(git_user):
    said = git_user.run("dhp-sidecar demo")
    assert "SIGKILL" in said
    assert "Rescued" in said
    assert re.search(r"invoices sent +1\n", said)
    assert not [*git_user.temporary.iterdir()]


async def test_the_readme_leads_to_a_proof_for_an_own_agent(user):
    """Types the section into one shell. Only the ports and the task's id differ."""
    shutil.copy(ROOT / "tests" / "integration" / "forks" / "agent.py", user.home)
    (user.home / "behaviour.json").write_text('{"brief": true}')
    env = {f"DHP_SIDECAR_{name}PORT": str(free_port()) for name in ("", "CONTROL_", "GRPC_", "RECORD_")}
    start, send, *later = readme.commands("Protect a command")
    async with RawAgent(upstream := Upstream()) as server:
        with user.started("bash", "-e", **env, UPSTREAM=server.url, OPENAI_API_KEY="key") as (shell, said):
            print(start, send, sep="\n", file=shell.stdin, flush=True)
            task = (await wait_for(lambda: re.search(r": task (\w{4})", said()), 120))[1]
            shell.stdin.write("\n".join([*later, "wait %1\n"]).replace("0f3a", task))
            shell.stdin.close()
            assert await asyncio.to_thread(shell.wait, 180) == 0, said()
    assert "verdict: protected\n" in said()
    assert "3 kills: none cost anything" in said()
    assert len(upstream.calls) == 3
