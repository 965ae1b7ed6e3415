"""The benchmarks over hosts run and say what they measured: structure, not speed.

The two slowest run only with ``BENCHMARK_CHECKS=full``.
"""

from __future__ import annotations

import os

import pytest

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


@pytest.mark.sampled
@pytest.mark.parametrize(
    "name",
    [*matrix(sorted(set(GROUPS) - {"crowd"}), ci=["hosts"]), pytest.param("crowd", marks=on_demand)],
)
async def test_each_part_reports_its_named_measurements(name: str) -> None:
    await measures(name, GROUPS[name])
