"""Runs sidecars from the code of earlier releases."""

import atexit
import compileall
import shutil
import socket
import subprocess
import sys
from functools import cache

import pytest

from sidecar.testing import nursery
from tests.integration.support.forking import PRELOADED, server_with
from tests.integration.support.processes import ROOT, Process

RELEASES = {
    "0.1.0": "5b6cee1",
    "0.2.0": "e70910f1",
    "0.3.0": "de954d72",
    "0.4.0": "80073b59",
    "0.5.0": "e9e8ff7d",
    "0.6.0": "8f1d60c2",
}
IMPORTED = ("sidecar.cli", "sidecar.main", "alembic.command", "alembic.autogenerate", "alembic.config")


@pytest.fixture(scope="session")
def release_0_2(tmp_path_factory):
    """A directory with the packages of 0.2.0."""
    return checked_out("0.2.0", tmp_path_factory)


@pytest.fixture(scope="session")
def release_0_5(tmp_path_factory):
    """A directory with the packages of 0.5.0."""
    return checked_out("0.5.0", tmp_path_factory)


@pytest.fixture(scope="session")
def release_0_6(tmp_path_factory):
    """A directory with the packages of 0.6.0."""
    return checked_out("0.6.0", tmp_path_factory)


def checked_out(version, tmp_path_factory, parts=("sidecar", "bridge")):
    commit = RELEASES[version]
    archive = subprocess.run(["git", "archive", commit, *parts], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode:
        pytest.skip(f"commit {commit} is not in this checkout's history")
    directory = tmp_path_factory.mktemp("release")
    subprocess.run(["tar", "-x"], cwd=directory, input=archive.stdout, check=True)
    if "sidecar" in parts and sys.platform == "linux" and not hasattr(socket, "TCP_NOTSENT_LOWAT"):
        with (directory / "sidecar" / "__init__.py").open(
            "a"
        ) as file:  # conda-forge's Python lacks what they need
            file.write("__import__('socket').TCP_NOTSENT_LOWAT = 25\n")
    compileall.compile_dir(directory, quiet=1)  # once, instead of in each sidecar
    return directory


@cache
def server_of(release):
    """A fork server with the released code loaded. It runs today's server module, which reports exit statuses."""
    shutil.copy(nursery.__file__, release / "sidecar" / "testing")
    server = nursery.ForkServer(IMPORTED, cwd=release)
    atexit.register(server.close)
    return server


def run_from(release, old, monkeypatch):
    """Makes the sidecars whose one-letter names are in ``old`` run the released code at their next start."""
    usual = Process.popen
    server_with(PRELOADED["sidecar.cli"])  # now, or the first upgrade stalls the test's clients while it loads

    def popen(command, **options):
        if options["env"].get("DHP_SIDECAR_NAME") in set(old):
            return server_of(release).popen(command, **options)
        return usual(command, **options)

    monkeypatch.setattr(Process, "popen", staticmethod(popen))
