"""Measures what each kind of step costs in the working tree, beside another commit and the agent alone.

    make bench ARGS="--against COMMIT"
    make bench ARGS="--rows ordinary ordinary_node"
    python -m benchmarks.compare [--against COMMIT] [--containers] [--rows NAME ...] [--rounds N] [--scale N]

In each round, every side starts new processes. The sides take turns, in an order that alternates, so that all see
the same changes in the machine's speed. A ratio is the median of the rounds' ratios to the agent alone.
The last column divides the working tree's CPU time, of the sidecar and the agent, by the commit's.

The exit status is 1 if a row needed over 10 % more CPU time than the commit in every round, or if it failed in
the working tree. A row that the commit cannot run is left empty.
"""

from __future__ import annotations

import argparse
import compileall
import importlib
import os
import subprocess
import sys
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

import uvloop

from benchmarks import machine
from benchmarks.rows import MODULES, Control, Cost, Row
from benchmarks.rows.rig import ROOT, ContainerRig, Rig, RunRig
from tests.container import engine

SLOWER = 1.1
TREE, CONTAINERS, COMMIT = "working tree", "in containers", "commit"

Round = tuple[Control, dict[str, Cost]]
"""One row in one round: its control, and its cost on each side."""


def export(commit: str, directory: Path) -> None:
    """Writes the product's code at a commit into a directory."""
    command = ["git", "-C", str(ROOT), "archive", "--end-of-options", commit, "bridge", "sidecar"]
    archive = subprocess.run(command, capture_output=True, check=False)
    if archive.returncode:
        raise SystemExit(f"cannot read commit {commit}: {archive.stderr.decode().strip()}")
    subprocess.run(["tar", "-xC", str(directory)], input=archive.stdout, check=True)
    compileall.compile_dir(directory, quiet=2)


async def measure(
    names: Sequence[str], sides: Mapping[str, Callable[[], Rig]], rounds: int
) -> dict[Row, list[Round]]:
    results: dict[Row, list[Round]] = defaultdict(list)
    for number in range(rounds):
        for name in names:
            print(f"round {number + 1} of {rounds}: {name}", file=sys.stderr, flush=True)
            module = importlib.import_module(f"benchmarks.rows.{name}")
            with Rig() as rig:
                controls = await module.control(rig)
            costs = {}
            for side in reversed(list(sides)) if number % 2 else sides:
                try:
                    with sides[side]() as rig:
                        costs[side] = await module.measure(rig)
                except AssertionError as error:
                    if side != COMMIT:
                        raise
                    print(f"the commit cannot run {name}: {error}", file=sys.stderr)
            for row, control in controls.items():
                results[row].append((control, {side: each[row] for side, each in costs.items()}))
    return results


def changes(rounds: Sequence[Round]) -> list[float]:
    """Returns the working tree's CPU time relative to the commit's, for each round."""
    return [costs[TREE].cpu_s / costs[COMMIT].cpu_s for _, costs in rounds if COMMIT in costs]


def is_slower(rounds: Sequence[Round]) -> bool:
    return min(changes(rounds), default=0) > SLOWER


def table(results: Mapping[Row, Sequence[Round]], sides: Sequence[str]) -> str:
    head = ["work", "base, ms", "target", "floor", *sides, "CPU time, of the commit's"]
    lines = [head, ["---"] * len(head)]
    for row, rounds in results.items():
        base_ms = 1000 * median(control.base_s for control, _ in rounds)
        floor = median(control.floor_s / control.base_s for control, _ in rounds)
        ratios = [
            _spread([costs[side].value_s / control.base_s for control, costs in rounds if side in costs])
            for side in sides
        ]
        change = _spread(changes(rounds)) + (" SLOWER" if is_slower(rounds) else "")
        lines.append([row.name, f"{base_ms:,.1f}", f"{row.target:g}", f"{floor:.2f}", *ratios, change])
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def _spread(values: Sequence[float]) -> str:
    return f"{median(values):.2f} ({min(values):.2f} to {max(values):.2f})" if values else ""


def main(given: Sequence[str]) -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--against", metavar="COMMIT", help="a commit, branch or tag")
    parser.add_argument("--containers", action="store_true", help="also run the working tree as two containers")
    parser.add_argument(
        "--rows",
        "--only",
        dest="only",
        nargs="+",
        choices=MODULES,
        default=MODULES,
        help="modules of benchmarks/rows",
    )
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    parser.add_argument("--scale", type=int, default=1, metavar="N", help="multiplies the ordinary rows' sizes")
    arguments = parser.parse_args(given)
    Rig.scale = arguments.scale
    if arguments.rounds < 1:
        parser.error("it needs at least one round")
    os.environ |= {"NO_PROXY": "*", "no_proxy": "*"}
    print(f"load average {os.getloadavg()[0]:.1f}; a synced write takes {machine.fsync_ms():.2f} ms")
    with TemporaryDirectory(prefix="dhp-bench-") as directory:
        sides: dict[str, Callable[[], Rig]] = {}
        if arguments.against:
            export(arguments.against, Path(directory))
            sides[COMMIT] = partial(RunRig, Path(directory))
        sides[TREE] = RunRig
        if arguments.containers:
            sides[CONTAINERS] = partial(ContainerRig, _engine())
        results = uvloop.run(measure(arguments.only, sides, arguments.rounds))
    print(table(results, list(sides)))
    return int(any(is_slower(each) for each in results.values()))


def _engine() -> engine.Engine:
    """Returns the container engine, with the working tree's image."""
    try:
        found = engine.find()
    except engine.NoEngine as error:
        raise SystemExit(f"cannot run containers: {error}") from error
    found.build_image(engine.IMAGES["sidecar"], ROOT, "--target=sidecar", f"--build-arg=BASE={found.base()}")
    return found


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
