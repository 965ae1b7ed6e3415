"""The sdist, the wheel and a git URL, installed into clean environments and used far from the checkout."""

from __future__ import annotations

import asyncio
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tarfile
import tomllib
import zipfile
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
import psutil
import pytest

from sidecar.testing import free_port, wait_for
from sidecar.tools.demo.slow_writer import STORY

pytestmark = pytest.mark.timeout(900)  # it includes downloads

ROOT = Path(__file__).resolve().parents[2]
STRAYS = ("notes.txt", "cluster.secret", "certs/ca.key", "sidecar/journal.db", "examples/node_modules/a.js")
INSTALL = "python3 -m venv .venv && .venv/bin/pip install ."


def run(command, directory, **options):
    done = subprocess.run(
        command,
        cwd=directory,
        shell=isinstance(command, str),
        capture_output=True,
        text=True,
        check=False,
        **options,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def readme_commands(heading):
    """Returns the commands of one section of the README, without their comments."""
    section = (ROOT / "README.md").read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [re.sub(r" +# .*", "", each) for each in re.findall(r"^\$ (.*(?:\n  .*)*)", section, re.MULTILINE)]


class User:
    """A directory in which a user has followed the README's first command, with a source other than a clone."""

    def __init__(self, home, source):
        self.home, self.temporary = home, home / "tmp"
        self.temporary.mkdir()
        assert readme_commands("Quick start")[:2] == [INSTALL, ".venv/bin/dhp-sidecar demo"]
        # The locked versions, so that a new release of a library cannot fail this test.
        pins = re.findall(r"^[\w-]+==[^\\\n]+", (ROOT / "requirements-runtime.lock").read_text(), re.MULTILINE)
        (home / "pins").write_text("\n".join(pins))
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("DHP_", "PYTHON"))}
        install = INSTALL.replace("python3", sys.executable).removesuffix(".")
        # Compiling every file would take most of the time; Python compiles those that it imports.
        run(f"{install} --no-compile -c pins {shlex.quote(str(source))}", home, env=self.env)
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
def clone(tmp_path_factory):
    """A repository whose one commit holds the working tree."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    directory = tmp_path_factory.mktemp("clone")
    run("git init -q", directory)
    run(["git", f"--work-tree={ROOT}", "add", "--all"], directory)
    run("git -c user.name=test -c user.email=test@example.com commit -qm test && git reset -q --hard", directory)
    return directory


@pytest.fixture(scope="module")
def sdist(clone):
    for stray in STRAYS:
        (clone / stray).parent.mkdir(exist_ok=True)
        (clone / stray).touch()
    run([sys.executable, "-m", "hatchling", "build", "-t", "sdist"], clone)
    return next(clone.glob("dist/*.tar.gz"))


@pytest.fixture(scope="module")
def wheel(sdist):
    """Built from the sdist, as pip does."""
    pip = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir"]
    run([*pip, sdist], sdist.parent)
    return next(sdist.parent.glob("*.whl"))


@pytest.fixture(scope="module")
def user(wheel, tmp_path_factory):
    return User(tmp_path_factory.mktemp("user"), wheel)


@pytest.fixture(scope="module")
def git_user(clone, tmp_path_factory):
    return User(tmp_path_factory.mktemp("git_user"), f"git+file://{clone}")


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
        assert f"usage: {script}" in user.run(f".venv/bin/{script} --help")


@pytest.mark.matrix
def test_the_demo_runs_from_a_git_url(git_user):
    said = git_user.run(".venv/bin/dhp-sidecar demo")
    assert "SIGKILL" in said
    assert "Rescued" in said
    assert re.search(r"invoices sent +1\n", said)
    assert not [*git_user.temporary.iterdir()]


@pytest.mark.matrix
async def test_the_demo_serves_its_console_until_ctrl_c_whatever_the_shell_has_set(git_user):
    unrelated = {"HTTP_PROXY": f"http://127.0.0.1:{free_port()}", "DHP_SIDECAR_PORT": "not a port"}
    with git_user.started(".venv/bin/dhp-sidecar", "demo", "--console", **unrelated) as (demo, said):
        await wait_for(lambda: "Ctrl-C" in said() or demo.poll() is not None, 180)
        assert demo.poll() is None, said()
        [url], [task] = re.findall(r"http://\S+", said()), re.findall(r"completed task ([\w-]+)", said())
        async with httpx.AsyncClient(timeout=30) as web:
            assert task in (await web.get(url)).raise_for_status().text
        children = psutil.Process(demo.pid).children()
        os.killpg(demo.pid, signal.SIGINT)
        assert demo.wait(30) == 0
        assert not [each for each in children if each.is_running()]
        assert not [*git_user.temporary.iterdir()]


@pytest.mark.matrix
async def test_a_demo_that_is_stopped_while_it_starts_leaves_nothing(user):
    with user.started(".venv/bin/dhp-sidecar", "demo") as (demo, said):
        children = await wait_for(psutil.Process(demo.pid).children, 60)
        demo.terminate()
        assert demo.wait(60) == 130
        assert "Traceback" not in said()
        assert not [each for each in children if each.is_running()]
        assert not [*user.temporary.iterdir()]


async def test_the_readme_leads_to_a_rescue_beside_an_own_agent(user):
    """Types the section into one shell. Only the ports, the pid file's directory and the kill's timer differ."""
    ports = {f"DHP_SIDECAR_{name}PORT": str(free_port()) for name in ("", "CONTROL_", "GRPC_", "RECORD_")}
    commands = "\n".join(readme_commands("Beside your own agent")).replace("/tmp/", "")
    commands = commands.replace("--pace", f"--port {free_port()} --pace").replace('"a story"', '"a story" >story')
    commands = commands.replace("sleep 8", "until test -s story; do sleep 0.1; done")
    with user.started("bash", "-e", **ports) as (shell, said):
        shell.stdin.write(f"{commands}\nwait $sidecar\n")
        shell.stdin.close()
        assert await asyncio.to_thread(shell.wait, 180) == 0, said()
        assert "taken over as run 2" in said()
    assert (user.home / "story").read_text().split() == STORY.split()
