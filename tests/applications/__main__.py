"""Runs whole applications alone and under the sidecar, kills them, and compares each trial with the run alone.

    python -m tests.applications
    python -m tests.applications agentlings --way kill --at tool2 --keep /tmp/applications

The exit status is 1 if an application fails alone, or a trial under the sidecar does not hold.
"""

import argparse
import json
import multiprocessing
import signal
import sys
import tempfile
from contextlib import nullcontext
from functools import partial
from itertools import chain
from pathlib import Path

from tests.applications import containers, report, trial
from tests.applications.catalog import APPLICATIONS
from tests.applications.world import POINTS
from tests.container import engine
from tests.published import isolation

DETAIL_WIDTH = 400


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    ways = ". ".join(f"{way}: {meaning}" for way, meaning in trial.WAYS.items())
    parser.add_argument("names", nargs="*", metavar="NAME", help=f"default: {' '.join(APPLICATIONS)}")
    parser.add_argument("--way", nargs="+", choices=trial.WAYS, default=[*trial.WAYS], help=ways)
    parser.add_argument("--at", nargs="+", choices=POINTS, default=POINTS, help="kill only at these points")
    parser.add_argument(
        "--keep",
        type=Path,
        metavar="DIR",
        help="keep each trial's files here. A kept run alone is used again, unless --way includes alone",
    )
    parser.add_argument("--json", type=Path, metavar="FILE", help="also write every trial's row to this file")
    parser.add_argument("--containers", action="store_true", help="run the sidecar by the README's compose lines")
    parser.add_argument("--jobs", type=int, default=2, help="applications at once, without --containers (2)")
    parser.add_argument("--install", action="store_true", help="only install the applications")
    given = parser.parse_args()
    if unknown := [name for name in given.names if name not in APPLICATIONS]:
        parser.error(f"unknown application {unknown[0]}; choose from {', '.join(APPLICATIONS)}")
    return given


def examine(application, ways, points, directory, docker):
    """Yields the row of each trial, beginning with the run alone."""
    kept = directory / "alone"
    alone = trial.Outcome.load(kept) if "alone" not in ways and (kept / "outcome.json").exists() else None
    if not alone or report.fault_alone(alone):
        alone = trial.run(application, "alone", None, kept)
    yield report.compare(application.name, "alone", None, alone, alone)
    if report.fault_alone(alone):
        return
    kills = [point for point in points if point in application.points]
    for way, chosen in {"retry": kills, "sidecar": [None], "kill": kills}.items():
        for point in chosen if way in ways else ():
            outcome = trial.run(
                application, way, point, directory / (f"{way}-{point}" if point else way), docker=docker
            )
            yield report.compare(application.name, way, point, outcome, alone)


def say(text):
    sys.stdout.write(f"{text}\n")
    sys.stdout.flush()


def rows_of(name, given, parent, docker=None):
    """Examines one application, and prints each row as it comes."""
    rows = []
    for row in examine(APPLICATIONS[name], given.way, given.at, parent / name, docker):
        rows.append(row)
        title = f"{row.application} {f'{row.way} {row.point}'.strip()} ({row.seconds} s): {row.summary()}"
        details = [f"    {line[:DETAIL_WIDTH]}" for line in row.details if row.way != "retry"]
        say("\n".join([title, *details]))
    return rows


def all_rows(names, given, parent):
    if given.containers:  # the README's lines name one project
        with containers.docker_host() as docker:
            return [row for name in names for row in rows_of(name, given, parent, docker)]
    with multiprocessing.get_context("fork").Pool(given.jobs) as pool:
        return [*chain.from_iterable(pool.imap(partial(rows_of, given=given, parent=parent), names))]


def main():
    given = parse()
    applications = [APPLICATIONS[name] for name in given.names or APPLICATIONS]
    for application in applications:
        application.install()
    if given.install:
        return 0
    if given.containers and not isolation.has_entered():  # a build needs the package index
        engine.find().build()
    isolation.enter()
    signal.signal(signal.SIGTERM, signal.default_int_handler)  # so that the trial stops its processes
    with nullcontext(given.keep) if given.keep else tempfile.TemporaryDirectory() as parent:
        rows = all_rows([application.name for application in applications], given, Path(parent).resolve())
    say("\n" + report.table(rows, {application.name: application.version for application in applications}))
    if given.json:
        given.json.write_text(json.dumps([{**row._asdict(), "holds": row.holds} for row in rows], indent=1))
    return int(any(not row.holds for row in rows if row.way != "retry"))


if __name__ == "__main__":
    sys.exit(main())
