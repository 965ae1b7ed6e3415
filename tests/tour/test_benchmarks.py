"""The benchmarks run, every part of them, and say what they measured: structure, not speed."""

from __future__ import annotations

import random

import pytest

from benchmarks import compare, database, page, stand
from benchmarks.__main__ import measure
from benchmarks.figures import Figures
from benchmarks.rows import MODULES
from benchmarks.rows.rig import Rig, RunRig
from benchmarks.scale import SMOKE
from tests.integration.support import forking
from tests.matrix import matrix

KINDS = ("rate", "p50", "p99", "cpu")
GROUPS = {
    "ceiling": {"ceiling"},
    "stream": {"stream", "stream.fsyncs", "stream.cpu"},
    "streams": {"streams"},
    "send": {f"send{to}.c{c}.{what}" for to in ("", ".canned") for c in (1, 16) for what in KINDS},
    "get": {f"get.c{c}.{what}" for c in (1, 16) for what in KINDS},
    "ratios": {"ratios.rate", "ratios.cpu", "ratios.commits"},
    "checkpoints": {"checkpoints.rate", "checkpoints.cpu", "checkpoints.server"},
    "takeover": {"takeover.resumed", "takeover.event"},
    "gateway": {"takeover.resumed", "takeover.event"},
    "idle": {"idle.start", "idle.memory", "idle.cpu"},
    "open": {"open.memory", "open.cpu"},
    "waiting": {"waiting.memory", "waiting.cpu", "waiting.start", "waiting.asked"},
    "fairness": {"writers.rate", "writers.longest", "writers.share"},
    "wire": {"wire.call", "wire.appends", "wire.cpu", "wire.bytes"},
}  # fmt: skip


@pytest.fixture(autouse=True)
def forked(monkeypatch: pytest.MonkeyPatch) -> None:
    """Processes that a benchmark starts as interpreters of their own are forked, as in every other test."""
    for kind in (stand.Agent, stand.Sidecar):
        monkeypatch.setattr(kind, "popen", staticmethod(forking.start))


@pytest.mark.parametrize("name", matrix(GROUPS, ci=["stream", "gateway"]))
async def test_each_part_reports_its_named_measurements(name: str, request: pytest.FixtureRequest) -> None:
    if name == "checkpoints":
        request.getfixturevalue("postgres_binaries")
    await measures(name, GROUPS[name])


async def measures(name: str, groups: set[str]) -> None:
    figures = Figures()
    await measure(name, SMOKE, figures, random.Random(1))
    assert set(figures.groups) == groups
    for group in figures.groups.values():
        assert group.ways
        for samples in group.ways.values():
            assert samples
            assert all(isinstance(sample, int | float) for sample in samples)


@pytest.mark.matrix
@pytest.mark.usefixtures("postgres_binaries")
@pytest.mark.parametrize(
    ("part", "last_line"),
    matrix(
        [
            ("tasks", "a task at a gateway, all at once"),
            ("fleet", "2 tasks completed by 2"),
            ("growth", "SQLite, orphan"),
        ],
        ci=["fleet"],
    ),
)
async def test_each_part_of_the_database_benchmark_runs(
    part: str, last_line: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database.growth, "SAMPLES", 20)
    await database.main(f"--only {part} --tasks 2 --sidecars 2 --seconds 0.1 --finished 1100".split())
    assert last_line in capsys.readouterr().out.splitlines()[-1]


def test_a_page_shows_only_its_own_figures() -> None:
    figures = Figures()
    for name in ("stream", "hosts.resumed", "majority.stream", "several.100.rate"):
        figures.open(name, name, "")
    assert list(page.only(figures, page.ONE_HOST).groups) == ["stream"]
    assert list(page.only(figures, page.HOSTS).groups) == ["hosts.resumed", "majority.stream"]
    assert list(page.only(figures, page.WORKERS).groups) == ["several.100.rate"]


@pytest.mark.parametrize(
    "name", [pytest.param(each, marks=[pytest.mark.matrix] * (each != "tokens")) for each in MODULES]
)
async def test_each_row_is_measured_beside_its_control(name, monkeypatch):
    monkeypatch.setattr(Rig, "is_smoke", True)
    results = await compare.measure([name], {compare.TREE: RunRig}, 1)
    assert results
    for [(control, costs)] in results.values():
        assert min(*control, *costs[compare.TREE]) > 0
