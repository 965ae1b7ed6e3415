"""A short chaos run on hosts in network namespaces, with network faults."""

from __future__ import annotations

import json
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.tools.chaos import report, rounds
from sidecar.tools.chaos.network import namespace_obstacle

SEED = 3


@pytest.mark.matrix
@pytest.mark.slow
def test_a_short_storm_over_real_hosts_breaks_no_promise(tmp_path: Path) -> None:
    if why := namespace_obstacle():
        pytest.skip(why)
    report_file = tmp_path / "told.json"
    command = [sys.executable, "-m", "sidecar.cli", "chaos", "--net", "--seed", str(SEED), "--seconds", "9"]
    ran = subprocess.run(
        [*command, "--clients", "5", "--json", str(report_file), "--directory", str(tmp_path)],
        capture_output=True,
        check=False,
        timeout=300,
    )
    assert report_file.exists(), ran.stderr.decode()[-2000:]
    result = json.loads(report_file.read_text())
    assert rounds.clean(result), report.text(result)
    assert result["tasks"] >= 5
    assert result["frames"]["lost"] > 0, "its network never failed"
