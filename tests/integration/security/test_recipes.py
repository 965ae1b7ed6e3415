"""The recipes for authenticating callers work as they are written, in a shell."""

from __future__ import annotations

import asyncio
import json
import os
import re
import shutil
import sys
from pathlib import Path

import pytest

from sidecar.base.config import load
from sidecar.testing import free_port
from tests.integration.security.test_credentials import _finishes
from tests.integration.support.auth_modes import MODES
from tests.integration.support.issuer import serving_issuer
from tests.integration.support.processes import ROOT
from tests.integration.support.raw_agent import RawAgent
from tests.matrix import matrix

PAGE = "".join(
    (ROOT / "docs" / name).read_text("utf-8") for name in ("security.md", "reference/authentication.md")
)
BLOCKS = re.findall(r"```console\n(.*?)```", PAGE, re.DOTALL)
#: Ends the sidecar with the shell, and repeats curl until the sidecar has started.
PROLOGUE = """
set -e
trap 'kill -9 $(jobs -p)' EXIT
curl() { for _ in $(seq 300); do command curl -sf "$@" && return; sleep 0.1; done; return 1; }
"""


@pytest.mark.skipif(not shutil.which("curl"), reason="the recipes use curl")
@pytest.mark.parametrize("mode", matrix([each for each in MODES if each != "agent"], ci=["token", "header"]))
@pytest.mark.matrix
async def test_a_recipe_lists_tasks(mode, tmp_path):
    (recipe,) = (each for each in BLOCKS if f"--auth-mode {mode} " in each)
    async with RawAgent(_finishes) as agent, serving_issuer() as issuer:
        here = {
            "$ ": "", "http://127.0.0.1:9000": agent.url, "https://login.example": issuer.name,
            "8470/a2a": f"{(port := free_port())}/rpc",
        }  # fmt: skip
        for written, real in here.items():
            recipe = recipe.replace(written, real)
        env = {
            "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "PYTHONPATH": str(ROOT),
            "HOME": str(tmp_path), "DHP_SIDECAR_PORT": str(port), "DHP_SIDECAR_CONTROL_PORT": "0",
            "jwt": issuer.token(),
        }  # fmt: skip
        shell = await asyncio.create_subprocess_exec(
            "bash", "-c", PROLOGUE + recipe, cwd=tmp_path, env=env, stdout=asyncio.subprocess.PIPE
        )
        output, _ = await shell.communicate()
    assert json.loads(output.splitlines()[-1])["result"]["tasks"] == []


def test_the_sample_limits_load(tmp_path):
    (sample,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
    (file := tmp_path / "sample.toml").write_text(sample)
    assert load({"config": str(file)}, {}).limits.running_tasks == 20
