"""Measures the CPU time that the hook adds to published test suites inside a task, and to a bundle's first task.

    python -m benchmarks.tools [--rounds N] [--node MAJOR] [ROW ...]

The software is that of tests/published. Runs alone and under ``run --`` take turns, so both see the same changes
in the machine's speed. The sidecar's own time is not counted. The exit status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from statistics import median

from tests import runtimes
from tests.published import gemini, node_suites, python_suites
from tests.published.harness import Tools

SUITE_RATIO_MAX = 1.05
BUNDLE_RATIO_MAX = 1.1
START_RATIO_MAX = 1.2


def report(name: str, pairs: Sequence[Sequence[float]], budget: float | None) -> bool:
    """Prints the medians of pairs of times, alone and with the hook. Returns whether the budget is kept."""
    ratios = [hooked / alone for alone, hooked in pairs]
    alone, hooked = map(median, zip(*pairs, strict=True))
    print(
        f"{name}: {alone:.3f} s alone, {hooked:.3f} s with the hook, ratio {median(ratios):.3f} "
        f"({min(ratios):.2f} to {max(ratios):.2f}{f', budget {budget}' if budget else ''})"
    )
    return budget is None or median(ratios) <= budget


def measure_tool(
    name: str, command: Sequence[object], cwd: Path | None, rounds: int, budget: float | None
) -> bool:
    with tempfile.TemporaryDirectory() as directory, Tools(Path(directory)) as tools:
        tools.run(command, inside=True, cwd=cwd)  # fills the page cache
        pairs = []
        for number in range(rounds):
            order = (False, True) if number % 2 else (True, False)
            outcomes = {inside: tools.run(command, inside=inside, cwd=cwd) for inside in order}
            if outcomes[True].status != outcomes[False].status or outcomes[True].status < 0:
                sys.exit(f"{name} has failed: {outcomes}")
            pairs.append((outcomes[False].cpu_s, outcomes[True].cpu_s))
    return report(name, pairs, budget)


def node_suite(name: str, given: argparse.Namespace) -> bool:
    return measure_tool(
        name, *node_suites.command_of(name, runtimes.node(given.node)), given.rounds, SUITE_RATIO_MAX
    )


def node_start(given: argparse.Namespace) -> bool:
    return measure_tool("node-start", [runtimes.node(given.node), "-e", ""], None, given.rounds * 10, None)


def python_suite(name: str, given: argparse.Namespace) -> bool:
    return measure_tool(name, *python_suites.library_command(name), given.rounds, SUITE_RATIO_MAX)


def cpython(given: argparse.Namespace) -> bool:
    return measure_tool(
        "cpython", python_suites.cpython_command(*python_suites.CPYTHON), None, given.rounds, SUITE_RATIO_MAX
    )


def python_start(given: argparse.Namespace) -> bool:
    return measure_tool("python-start", [sys.executable, "-c", ""], None, given.rounds * 10, START_RATIO_MAX)


def bundle(given: argparse.Namespace) -> bool:
    rounds = []
    for _ in range(given.rounds):
        with tempfile.TemporaryDirectory() as directory:
            rounds.append([each["cpu_s"] for each in gemini.compare(runtimes.node(given.node), directory)])
    report("bundle, start and first task", [[sum(each.values()) for each in pair] for pair in rounds], None)
    return report("bundle, first task", [[each["task"] for each in pair] for pair in rounds], BUNDLE_RATIO_MAX)


ROWS: dict[str, Callable[[argparse.Namespace], bool]] = {
    **{name: partial(node_suite, name) for name in node_suites.SUITES},
    "node-start": node_start,
    "bundle": bundle,
    **{name: partial(python_suite, name) for name in python_suites.LIBRARIES},
    "cpython": cpython,
    "python-start": python_start,
}


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="ROW", help=f"default: {', '.join(ROWS)}")
    parser.add_argument("--rounds", type=int, default=5, help="runs of each kind (default: 5)")
    parser.add_argument("--node", type=int, default=runtimes.NODE_MAJORS[-1], choices=runtimes.NODE_MAJORS)
    given = parser.parse_args()
    if given.rounds < 1 or not ROWS.keys() >= set(given.names):
        parser.error(f"it needs at least one round, and rows among {', '.join(ROWS)}")
    missed = [name for name in given.names or ROWS if not ROWS[name](given)]
    return 1 if missed else 0


if __name__ == "__main__":
    sys.exit(main())
