"""The copy of the working directory in which a test's agent runs."""

import os
import shutil
import subprocess
import tempfile
from pathlib import Path

import pytest

from sidecar.tools.regression.sandbox import Sandbox


@pytest.mark.skipif(not shutil.which("node"), reason="Node.js is not installed")
def test_a_member_of_a_monorepo_finds_the_packages_above_it(tmp_path, monkeypatch):
    for each in ("repo/node_modules/core", "repo/apps/agent", "root"):
        (tmp_path / each).mkdir(parents=True)
    (tmp_path / "repo/node_modules/core/index.js").write_text("console.log('found')")
    monkeypatch.chdir(tmp_path / "repo/apps/agent")
    sandbox = Sandbox(tmp_path / "root", ["node", "-e", "require('core')"], {}, "", {})
    assert subprocess.check_output(sandbox.command, cwd=sandbox.cwd) == b"found\n"


@pytest.mark.skipif(not os.access("/dev/shm", os.W_OK), reason="it needs a tmpfs")
def test_a_copy_on_tmpfs_lists_its_files_in_the_order_of_the_original(tmp_path, monkeypatch):
    for name in "abcdefgh":
        (tmp_path / "profiles" / name).mkdir(parents=True)
    monkeypatch.chdir(tmp_path)
    with tempfile.TemporaryDirectory(dir="/dev/shm") as root:
        sandbox = Sandbox(Path(root), ["python"], {}, "", {})
        copied = [each.name for each in (sandbox.cwd / "profiles").iterdir()]
    assert copied == [each.name for each in (tmp_path / "profiles").iterdir()]
