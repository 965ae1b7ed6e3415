"""The benchmarks of workers run and say what they measured: structure, not speed."""

from __future__ import annotations

import pytest

from benchmarks import shipping, workers
from tests.matrix import matrix
from tests.tour.test_benchmarks import measures

ONE = {f"{call}.{unit}" for call in workers.CALLS for unit in ("rate", "cpu")}
GROUPS = {
    "calls": {f"worker.new.{name}" for name in ONE} | {"worker.new.bare.rate", "worker.new.bare.cpu"},
    "grown": {f"worker.{where}.{name}" for where in ("many", "few") for name in ONE}
    | {
        f"worker.{where}.checkpoint.{size}.{unit}"
        for where in ("long", "short")
        for size in workers.SIZES
        for unit in ("rate", "cpu")
    },
    "several": {f"several.{size}.{what}" for size in workers.SIZES for what in ("rate", "p99", "longest")},
    "supervised": {"supervised.cpu"},
}


@pytest.mark.parametrize("name", matrix(sorted(GROUPS)))
async def test_each_part_reports_its_named_measurements(name: str) -> None:
    await measures(name, GROUPS[name])


@pytest.mark.matrix
def test_shipping_is_measured() -> None:
    assert min(shipping.sample(workers.libraries()[0], 100, 20, pipelined=True)) > 0
