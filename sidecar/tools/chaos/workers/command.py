"""The ``dhp-chaos`` command: its options, and one round on a new store."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Sequence
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Final

from sidecar.base.util.command_line import CommandParser, Parser, ended, positive, print_line
from sidecar.tools.chaos import rounds
from sidecar.tools.chaos.rounds import Json
from sidecar.tools.chaos.workers.plan import Plan

NAME: Final = "dhp-chaos"
PROGRESS_EVERY_S = 10.0

_ABOUT = """\
Runs a chaos test of a workers' store. Workers and supervisors are killed with SIGKILL on a seeded schedule while
they claim, checkpoint and pay. Some kill themselves just before, during or after a commit. Then every handoff must
finish, and a checker that shares no rule with the product compares the workers' notes, the payments and the
store's contents.

Everything runs on this machine, in its own processes and directory: your stores are not touched."""

_EXAMPLES = """\
the checker looks for
  lost      a missing handoff, acknowledged checkpoint, result or receipt
  repeated  a stored step that was run again, a second payment or end, or more than one step redone per kill
  stuck     a handoff that has not ended a minute after the last kill

examples:
  dhp-chaos                               a hundred kills, with a random seed
  dhp-chaos --seed 7 --kills 300          the same seed gives the same schedule of kills
  dhp-chaos --rounds 10 --seed 1          ten stores, seeds 1 to 10; stops at the first failure
  dhp-sidecar chaos                       the same for agents, sidecars and hosts

exit codes: 0 all guarantees held, 1 one was violated (the directory is kept and printed), 2 usage error"""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit code."""

    def run() -> int:
        args = build().parse_args(argv)
        return rounds.run(args, partial(_round, args), "dhp-chaos-workers", "store, notes and logs")

    return ended(NAME, run)


def build() -> Parser:
    """Returns the argument parser."""
    plan = Plan(0)
    parser = CommandParser(NAME, _ABOUT, _EXAMPLES)
    rounds.add_options(parser)
    for name, default, text in (
        ("kills", plan.kills, "number of processes killed per round"),
        ("workers", plan.workers, "number of concurrent workers"),
        ("supervisors", plan.supervisors, "number of concurrent supervisors"),
    ):
        parser.add_argument(f"--{name}", type=positive, default=default, metavar="N", help=f"{text} ({default})")
    return parser


def storm(plan: Plan, where: Path, *, verbose: bool = False) -> Json:
    """Runs one round in an empty directory and returns its checked result."""
    from sidecar.tools.chaos.checks.databases import disagreements  # noqa: PLC0415
    from sidecar.tools.chaos.workers import notes, report  # noqa: PLC0415
    from sidecar.tools.chaos.workers.checker import find_violations, journals, pauses, runs  # noqa: PLC0415
    from sidecar.tools.chaos.workers.injector import World  # noqa: PLC0415

    with closing(World(plan, where)) as world, closing(rounds.Progress(PROGRESS_EVERY_S)) as progress:
        world.inject_kills(progress.show if verbose else lambda _: None)
    store = where / notes.STORE / "handoffs.db"
    written = [*notes.Tail(where / notes.NOTES).notes()]
    summaries, stored, paid = runs(written), journals(store), notes.paid(where / notes.BANK)
    problems = [
        *world.problems,
        *disagreements([store], 1),
        *rounds.verify_store(f"sqlite:///{store.absolute()}", store.name),
    ]
    found = find_violations(world.jobs, summaries, stored, paid), pauses(written, world.deaths), problems
    return report.figures(plan, world.jobs, summaries, stored, world.deaths, found)


def _round(args: argparse.Namespace, seed: int, where: Path) -> Json:
    from sidecar.tools.chaos.workers import report  # noqa: PLC0415 - not for --help

    print_line(f"seed {seed}: {args.kills} kills; {where}")
    result = storm(Plan(seed, args.kills, args.workers, args.supervisors), where, verbose=True)
    print_line(report.text(result, colour=sys.stdout.isatty()))
    return result


if __name__ == "__main__":
    sys.exit(main())
