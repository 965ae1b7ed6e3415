"""The sdist and the wheel of the working tree."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
STRAYS = ("notes.txt", "cluster.secret", "certs/ca.key", "sidecar/journal.db", "examples/node_modules/a.js")
PIPX = "pipx==1.21.8"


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


def locked_versions():
    """Returns constraints for an installer, so that a new release of a library cannot fail a test."""
    return "\n".join(re.findall(r"(?m)^[\w-]+==[^\\\n]+", (ROOT / "requirements-runtime.lock").read_text()))


@pytest.fixture(scope="session")
def clone(tmp_path_factory):
    """A repository whose one commit holds the working tree."""
    if not shutil.which("git"):
        pytest.skip("git is not installed")
    directory = tmp_path_factory.mktemp("clone")
    run("git init -q", directory)
    run(["git", f"--work-tree={ROOT}", "add", "--all"], directory)
    run("git -c user.name=test -c user.email=test@example.com commit -qm test && git reset -q --hard", directory)
    return directory


@pytest.fixture(scope="session")
def sdist(clone):
    for stray in STRAYS:
        (clone / stray).parent.mkdir(exist_ok=True)
        (clone / stray).touch()
    run([sys.executable, "-m", "hatchling", "build", "-t", "sdist"], clone)
    return next(clone.glob("dist/*.tar.gz"))


@pytest.fixture(scope="session")
def wheel(sdist):
    """Built from the sdist, as pip does."""
    pip = [sys.executable, "-m", "pip", "wheel", "--no-deps", "--no-build-isolation", "--no-cache-dir"]
    run([*pip, sdist], sdist.parent)
    return next(sdist.parent.glob("*.whl"))
