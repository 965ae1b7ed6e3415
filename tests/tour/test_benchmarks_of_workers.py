"""The benchmarks of workers run and say what they measured: structure, not speed."""

from __future__ import annotations

import sys

import pytest

from benchmarks import page, shipping, workers
from benchmarks.__main__ import OF_WORKERS
from benchmarks.figures import Figures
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


def test_each_part_is_tried() -> None:
    assert set(OF_WORKERS) == set(GROUPS)


@pytest.mark.parametrize("name", matrix(sorted(GROUPS)))
async def test_each_part_reports_its_named_measurements(name: str) -> None:
    await measures(name, GROUPS[name])


@pytest.mark.matrix
def test_shipping_is_measured() -> None:
    assert min(shipping.sample(workers.libraries()[0], 100, 20, pipelined=True)) > 0


def test_a_python_without_the_other_library_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    assert workers.compared() == {}
    monkeypatch.setenv(workers.BESIDE, sys.executable)
    with pytest.raises(SystemExit, match="has no dhp-protocol"):
        workers.compared()


def test_the_page_compares_measurements_side_by_side() -> None:
    figures = Figures()
    figures.open("worker.new.claim.rate", "claim", "per s")
    figures.open("worker.new.claim.cpu", "claim: CPU time", "µs each", more_is_better=False)
    for name, ours, theirs in (("worker.new.claim.rate", 300, 200), ("worker.new.claim.cpu", 2, 10)):
        figures.add(name, workers.OURS, ours)
        figures.add(name, workers.THEIRS, theirs)
    told = "\n".join(page._compared(figures, {"machine": {"versions": {workers.THEIRS: "1.3.0"}}}))
    assert "| claim, per s | 300 | 200 | 1.50 |" in told
    assert "| claim: CPU time, µs each | 2.00 | 10.0 | 5.00 |" in told
