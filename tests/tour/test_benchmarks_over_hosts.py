"""The benchmarks over hosts run and say what they measured: structure, not speed.

The two slowest run only with ``BENCHMARK_CHECKS=full``.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from benchmarks.__main__ import NETWORKED, OVER_HOSTS
from sidecar.tools.chaos.network import namespace_obstacle
from tests.matrix import matrix
from tests.tour.test_benchmarks import forked, measures

__all__ = ["forked"]

on_demand = pytest.mark.skipif(os.environ.get("BENCHMARK_CHECKS") != "full", reason="needs BENCHMARK_CHECKS=full")
TAKEOVER = {"hosts.resumed", "hosts.event"}
GROUPS = {
    "hosts": TAKEOVER, "dead": TAKEOVER, "proven": TAKEOVER, "crowd": {"crowd.resumed", "crowd.taken"},
    "majority": {"majority.stream", "majority.p50", "majority.p99"},
    "recoverers": {"recoverers.winners", "recoverers.decided"},
    "many": {f"idle_hosts.{what}" for what in ("cpu", "frames", "bytes", "memory")},
    "loaded": {"strain.takeovers", "strain.lapses"},
}  # fmt: skip


def test_each_part_is_tried() -> None:
    assert set(OVER_HOSTS) == set(GROUPS)


@pytest.mark.sampled
@pytest.mark.parametrize(
    "name",
    [*matrix(sorted(set(GROUPS) - {"crowd"}), ci=["hosts"]), pytest.param("crowd", marks=on_demand)],
)
async def test_each_part_reports_its_named_measurements(name: str) -> None:
    await measures(name, GROUPS[name])


@on_demand
def test_multi_host_parts_run_on_separate_hosts(tmp_path: Path) -> None:
    if why := namespace_obstacle():
        pytest.skip(why)
    told, page = tmp_path / "told.json", tmp_path / "page.md"
    command = [sys.executable, "-m", "benchmarks", "--hosts", "--smoke", "--only", *NETWORKED]
    ran = subprocess.run(
        [*command, "--json", str(told), "--page", str(page)], capture_output=True, check=False, timeout=400
    )
    assert ran.returncode == 0, ran.stderr.decode()[-2000:]
    figures = json.loads(told.read_text())["figures"]
    assert set(figures) == {"link.resumed", "wan.commit", "wan.resumed", "wan.event"}
    assert figures["wan.commit"]["samples"]["p50"][0] >= 80  # ms: no commit is faster than there and back
    assert figures["link.resumed"]["samples"]["each"]
