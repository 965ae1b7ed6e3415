"""Workers that are killed for real: nothing is stranded, lost, or done twice beyond one checkpoint.

Kind 2 of the predecessor's faults, and guarantee G1.
"""

from __future__ import annotations

import os
import random
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from sidecar.cli import main
from sidecar.worker import Store, dispatch, status
from tests.architecture.sources import ROOT
from tests.integration.support import forking

TARGET = 40


def command(where: Path, key: str) -> list[str]:
    return [sys.executable, "-m", "tests.contract.worker.support.counter", str(where), key, str(TARGET)]


def start(where: Path, key: str) -> subprocess.Popen[str]:
    return subprocess.Popen(command(where, key), cwd=ROOT, stdout=subprocess.PIPE, text=True)


def count(where: Path, log: Path, variables: dict[str, str]) -> int:
    """Runs a worker until it ends, and returns its exit status."""
    with log.open("ab") as output:
        return forking.start(
            command(where, "point"), stdout=output, env={**os.environ, **variables}, cwd=ROOT
        ).wait()


def numbers(lines: list[str], word: str) -> list[int]:
    return [int(line.split()[1]) for line in lines if line.startswith(f"{word} ")]


@pytest.mark.matrix
def test_workers_killed_at_any_moment_repeat_one_checkpoint_at_most(where: Path) -> None:
    chance, printed, kills = random.Random(7), list[str](), 0
    process = start(where, "any")
    while True:
        assert process.stdout is not None
        standby = None
        lines = []
        stop_at = chance.randrange(2, 8)
        for line in process.stdout:
            lines.append(line.strip())
            if (
                standby is None and kills < 4 and line.startswith("doing")
            ):  # before that it might be the faster one
                standby = start(where, "any")
            if standby and len(numbers(lines, "done")) == stop_at:
                process.send_signal(signal.SIGKILL)
                kills += 1
                break
        lines += [line.strip() for line in process.stdout]
        process.wait(30)
        process.stdout.close()
        printed += lines
        if standby is None or lines[-1] == "ended":
            break
        process = standby
    assert kills == 4
    doing, done = numbers(printed, "doing"), numbers(printed, "done")
    assert sorted(set(doing)) == [*range(1, TARGET + 1)]
    assert len(done) == len(set(done)), "what was on the disk was done again"
    assert len(doing) <= TARGET + kills
    with Store(where) as store:
        found = status(
            store, dispatch(store, "count", {"target": TARGET}, budget={"max_attempts": 1000}, key="any")
        )
    assert found["result"] == {"counted": TARGET}
    assert found["checkpoints"] == TARGET


@pytest.mark.parametrize(
    "point",
    [
        "accept.before_commit", "claim.before_commit", "claim.after_commit", "store.before_begin:2",
        "store.before_commit:2", "store.after_commit:1", "store.after_commit:2", "store.after_commit:3",
        "store.after_commit:42",
    ],
)  # fmt: skip
def test_a_death_at_any_point_leaves_a_handoff_that_can_be_claimed(
    where: Path, tmp_path: Path, point: str
) -> None:
    """Between dispatch and the end there is no place to die at which strands the handoff."""
    name, _, passing = point.partition(":")
    armed = {"DHP_FAILPOINTS": f"{name}=kill:{passing or 1}", "DHP_FAILPOINTS_OK": "1"}
    assert count(where, tmp_path / "first.log", armed) == -signal.SIGKILL
    assert count(where, log := tmp_path / "second.log", {}) == 0
    assert "ended" in log.read_text().split("\n")
    with Store(where) as store:
        handoff = dispatch(store, "count", {"target": TARGET}, budget={"max_attempts": 1000}, key="point")
        found = status(store, handoff)
    assert (found["result"], found["checkpoints"]) == ({"counted": TARGET}, TARGET)
    assert main(["verify", "--store", f"sqlite:///{where / 'handoffs.db'}"]) == 0
