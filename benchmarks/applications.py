"""Times whole applications alone and under the sidecar, without a kill, with a model that needs one second.

    python -m benchmarks.applications [NAME ...] [--rounds N]

Each run holds the two conversations of three turns of ``make applications``. The CPU time is that of the
application's processes in those turns: with the hook and its stand-ins, but without the sidecar and its keeper.
A ratio is the median of the rounds, in which both sides take turns. The exit status is 1 if one misses its target.
"""

from __future__ import annotations

import argparse
import signal
import sys
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory

from tests.applications import report, trial
from tests.applications.application import Application
from tests.applications.catalog import APPLICATIONS
from tests.published import isolation

MODEL_S, TIME_MAX, CPU_MAX = 1, 1.1, 1.3
WAYS = ("alone", "sidecar")


def measure(application: Application, ways: tuple[str, ...]) -> list[tuple[float, float]]:
    """Returns each of ``Outcome.costs`` alone, with the ratio that the sidecar has to it."""
    costs = {}
    for way in ways:
        with TemporaryDirectory(prefix="dhp-bench-") as directory:
            outcome = trial.run(application, way, None, Path(directory).resolve() / way, MODEL_S)
        if fault := report.fault_alone(outcome):
            raise SystemExit(f"{application.name} fails in the way {way}: {fault}")
        costs[way] = outcome.costs
    return [(alone, own / alone) for alone, own in zip(costs["alone"], costs["sidecar"], strict=True)]


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: {' '.join(APPLICATIONS)}")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="default: 3")
    given, has_missed = parser.parse_args(), False
    if given.rounds < 1 or not {*given.names} <= {*APPLICATIONS}:
        parser.error(f"it needs at least one round, and knows only {', '.join(APPLICATIONS)}")
    applications = [APPLICATIONS[name] for name in given.names or APPLICATIONS]
    for application in applications:
        application.install()
    isolation.enter()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the trial stops its processes
    print(f"targets: {TIME_MAX} times the turns' time alone, and {CPU_MAX} times their CPU time")
    print("| application | start, s | ratio | turns, s | ratio | CPU, s | ratio | after the first turn | ratio |")
    print("|---" * 9 + "|")
    for application in applications:
        rounds = [measure(application, WAYS[::-1] if number % 2 else WAYS) for number in range(given.rounds)]
        figures = [median(values) for cost in zip(*rounds, strict=True) for values in zip(*cost, strict=True)]
        print(f"| {application.name} | {' | '.join(f'{figure:.2f}' for figure in figures)} |", flush=True)
        _, time_ratio, cpu_ratio, _ = figures[1::2]
        has_missed |= time_ratio > TIME_MAX or cpu_ratio > CPU_MAX
    return int(has_missed)


if __name__ == "__main__":
    sys.exit(main())
