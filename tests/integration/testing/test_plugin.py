"""The pytest plugin in a separate pytest run, where most tests do not use it."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.integration.support.processes import ROOT

UNRELATED = ("-p", "no:schemathesis", "-p", "no:hypothesispytest")  # plugins that take seconds to import


def run(directory: Path, text: str, *options: str) -> tuple[int, str]:
    """pytest in a process and a directory of its own, with no configuration but the options."""
    (directory / "test_theirs.py").write_text(text)
    command = [
        sys.executable,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        "-p",
        "no:asyncio",
        "-c",
        os.devnull,
    ]
    command += ["--rootdir", str(directory), "-W", "error", "--strict-markers", *UNRELATED, *options]
    done = subprocess.run(
        [*command, str(directory / "test_theirs.py")], cwd=ROOT, capture_output=True, text=True, check=False
    )
    return done.returncode, done.stdout + done.stderr


@pytest.mark.matrix
def test_the_example_in_the_documentation_holds(tmp_path: Path) -> None:
    page = (ROOT / "docs" / "testing.md").read_text(encoding="utf-8")
    (example,) = (each for each in re.findall(r"```python\n(.*?)```", page, re.DOTALL) if "dhp_stage" in each)
    status, output = run(tmp_path, example)
    assert status == 0, output
    assert "1 passed" in output
