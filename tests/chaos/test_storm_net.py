"""A short chaos run on hosts in network namespaces, with network faults."""

from __future__ import annotations

import itertools
import json
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.tools.chaos import report, rounds
from sidecar.tools.chaos.network import namespace_obstacle
from sidecar.tools.chaos.schedule import ACTIONS, link_schedule

SEED = 3
HOSTS = ("sidecar-a", "sidecar-b", "sidecar-c", "gate-1")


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


@pytest.mark.parametrize("seed", range(5))
def test_a_seed_is_a_schedule_in_which_everything_of_the_network_fails(seed: int) -> None:
    faults = link_schedule(seed, 300, 3.0, HOSTS)
    assert faults == link_schedule(seed, 300, 3.0, HOSTS) != link_schedule(seed + 1, 300, 3.0, HOSTS)
    assert {fault.action for fault in faults} == set(ACTIONS)
    assert {target for fault in faults for target in fault.targets} == set(HOSTS)
    assert all(a.at + a.hold <= b.at for a, b in itertools.pairwise(faults)), "one at a time"
