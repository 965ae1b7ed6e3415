"""The benchmarks run, every part of them, and say what they measured: structure, not speed."""

from __future__ import annotations

import json
import random
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from benchmarks import compare, crowd, database, page, stand
from benchmarks.__main__ import ONE_HOST, arguments, measure, run
from benchmarks.budgets import BUDGETS
from benchmarks.figures import Figures
from benchmarks.plots import bars
from benchmarks.rows import MODULES, Control, Cost, Row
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


def test_each_part_is_tried() -> None:
    assert set(ONE_HOST) == set(GROUPS)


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


async def test_a_run_is_reported_as_json_and_as_a_page(tmp_path: Path) -> None:
    kept = tmp_path / "told.json"
    said = await run(["ceiling"], SMOKE, "quick", 7, kept, {})
    again = await run(["ceiling"], SMOKE, "quick", 7, None, json.loads(kept.read_text()))
    assert again["figures"] == said["figures"]  # gone on with, and nothing was left to measure
    figures = Figures.of(said["figures"])
    figures.open("stream", "One stream", "events/s")
    figures.add("stream", "direct", 50_000, 70_000)
    figures.add("stream", "sidecar", 19_000, 23_000, 30_000)
    page.write(figures, said, tmp_path / "page.md", tmp_path / "page")
    text = (tmp_path / "page.md").read_text()
    assert "| one stream of the canned agent: durable events/s | ≥ 20,000 | 23,000 | holds |" in text
    assert "| One stream, events/s | 60,000 |  | 23,000 | 0.38 |  |" in text
    assert "seed 7" in text
    assert "load average" in text
    assert json.loads((tmp_path / "page" / "run.json").read_text())["figures"] == said["figures"]
    drawn = ET.parse(tmp_path / "page" / "stream.svg").getroot()
    assert len([each for each in drawn.iter() if each.tag.endswith("circle")]) == 5
    told = json.loads(json.dumps(said))
    assert told["machine"]["cores"] > 0
    assert told["figures"]["ceiling"]["samples"]["this generator"]


def test_a_page_shows_only_its_own_figures() -> None:
    figures = Figures()
    for name in ("stream", "hosts.resumed", "majority.stream", "several.100.rate"):
        figures.open(name, name, "")
    assert list(page.only(figures, page.ONE_HOST).groups) == ["stream"]
    assert list(page.only(figures, page.HOSTS).groups) == ["hosts.resumed", "majority.stream"]
    assert list(page.only(figures, page.WORKERS).groups) == ["several.100.rate"]


def test_a_missed_budget_is_called_missed() -> None:
    floor, ceiling = BUDGETS[2], BUDGETS[0]
    assert (floor.holds(20_000), floor.holds(19_999)) == (True, False)
    assert (ceiling.holds(1.0), ceiling.holds(1.01)) == (True, False)
    assert all(budget.value(Figures()) is None for budget in BUDGETS)


def test_bars_stay_inside_their_picture() -> None:
    drawn = ET.fromstring(bars("t & t", "ms", {"a": [1.0, 3.0], "<b>": [-0.5, 0.0]}))
    ends = [float(each.get("x2", "0")) for each in drawn.iter() if each.tag.endswith("line")]
    assert max(ends) <= float(drawn.get("width", "0"))


def test_an_unknown_part_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    assert arguments(["--only", "stream", "get"]).only == ["stream", "get"]
    with pytest.raises(SystemExit):
        arguments(["--only", "nothing"])
    assert "fairness" in capsys.readouterr().err


@pytest.mark.matrix
async def test_a_crowd_recovers_whole_from_a_kill_and_pays_nothing_again() -> None:
    got = await crowd.measure("killed", 3, crowd.Task(tokens=50, chunk=1))
    assert (got.whole, got.paid_again) == (3, 0)
    assert 0 < got.sent_again_s < got.recovered_s


@pytest.mark.parametrize(
    "name", [pytest.param(each, marks=[pytest.mark.matrix] * (each != "tokens")) for each in MODULES]
)
async def test_each_row_is_measured_beside_its_control(name, monkeypatch):
    monkeypatch.setattr(Rig, "is_smoke", True)
    results = await compare.measure([name], {compare.TREE: RunRig}, 1)
    assert results
    for [(control, costs)] in results.values():
        assert min(*control, *costs[compare.TREE]) > 0


@pytest.mark.parametrize(("cpu_s", "is_slower"), [((1.2, 1.3, 1.15), True), ((1.2, 1.3, 1.0), False)])
def test_a_row_is_slower_only_if_every_round_says_so(cpu_s, is_slower):
    rounds = [(Control(2, 1), {compare.COMMIT: Cost(4, 1), compare.TREE: Cost(6, each)}) for each in cpu_s]
    table = compare.table({Row("work", 2): rounds}, [compare.COMMIT, compare.TREE])
    assert "| 0.50 | 2.00 (2.00 to 2.00) | 3.00 (3.00 to 3.00) | 1.20 " in table
    assert ("SLOWER" in table) == is_slower


def test_an_unknown_commit_is_refused(tmp_path):
    with pytest.raises(SystemExit, match="cannot read commit no-such-commit"):
        compare.export("no-such-commit", tmp_path)
