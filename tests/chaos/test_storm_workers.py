"""A short ``dhp-chaos`` run on workers and supervisors, and proof that its checker detects faults."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest

from sidecar.tools.chaos import rounds
from sidecar.tools.chaos.workers import report
from sidecar.tools.chaos.workers.checker import Journal, find_violations, runs
from sidecar.tools.chaos.workers.command import storm
from sidecar.tools.chaos.workers.notes import BEGUN, DOING, DONE, ENDED, Note
from sidecar.tools.chaos.workers.plan import DOOMED, LATE, PAID, Job, Plan


@pytest.mark.slow
def test_workers_and_supervisors_that_are_killed_lose_repeat_and_strand_nothing(tmp_path: Path) -> None:
    """Kinds 1 to 7, 18 and 24 of the predecessor's faults, by SIGKILL at random points and around commits."""
    result = storm(Plan(23, kills=25, pace=0.25), tmp_path)
    assert rounds.clean(result), report.text(result)
    assert sum(result["kills"].values()) >= 25
    assert min(result["kills"].values()) > 0, "it did not blow"
    assert result["rework"]["most"] <= 1
    assert {PAID, LATE, DOOMED} <= result["handoffs"].keys()


@dataclass
class Storm:
    """A storm in which all is well: one job, three steps, its worker killed in the middle of the third."""

    jobs: dict[int, Job] = field(default_factory=lambda: {2: Job(2, PAID, 3)})
    notes: list[Note] = field(
        default_factory=lambda: [
            Note(at, pid, word, 2, step)
            for at, (pid, word, step) in enumerate(
                [
                    (7, BEGUN, 0), (7, DOING, 1), (7, DONE, 1), (7, DOING, 2), (7, DONE, 2), (7, DOING, 3),
                    (8, BEGUN, 2), (8, DOING, 3), (8, DONE, 3), (8, ENDED, 0),
                ]
            )
        ]
    )  # fmt: skip
    steps: list[int] = field(default_factory=lambda: [1, 2, 3])
    receipts: list[tuple[str, Any]] = field(default_factory=lambda: [("h/pay-3", "r")])
    ends: list[tuple[str, dict[str, Any]]] = field(
        default_factory=lambda: [("completed", {"result": {"steps": 3, "receipts": ["r"]}})]
    )
    paid: dict[str, list[str]] = field(default_factory=lambda: {"h/pay-3": ["r"]})

    def harms(self) -> set[str]:
        kept = {2: Journal("h", self.steps, self.receipts, self.ends, 0)} if self.steps else {}
        return {each.harm for each in find_violations(self.jobs, runs(self.notes), kept, self.paid)}


def spoilt(note: Note) -> Callable[[Storm], None]:
    """Something else was said before the end."""
    return lambda storm: storm.notes.insert(-1, note)


@pytest.mark.parametrize(
    ("spoil", "found"),
    [
        (lambda _: None, set()),
        (lambda storm: storm.steps.clear(), {"lost"}),
        (lambda storm: storm.ends.clear(), {"stuck"}),
        (lambda storm: storm.ends.append(("failed", {})), {"repeated"}),
        (lambda storm: storm.ends[0][1]["result"].update(steps=2), {"lost"}),
        (lambda storm: storm.steps.pop(), {"lost"}),
        (lambda storm: storm.steps.append(3), {"repeated"}),
        (lambda storm: storm.paid["h/pay-3"].append("s"), {"repeated", "lost"}),
        (lambda storm: storm.paid.clear(), {"lost"}),
        (lambda storm: storm.receipts.clear(), {"lost"}),
        (spoilt(Note(9, 8, DOING, 2, 3)), {"repeated"}),
        (spoilt(Note(9, 7, DOING, 2, 3)), set()),  # taken for dead, and came back: it wastes its own time
        (lambda storm: storm.jobs.update({2: Job(2, LATE, 3)}), {"lost"}),
    ],
)
def test_violations_are_detected(spoil: Callable[[Storm], None], found: set[str]) -> None:
    storm = Storm()
    spoil(storm)
    assert storm.harms() == found
