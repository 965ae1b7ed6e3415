"""The ``dhp-chaos`` command: its options and its rounds, each on a new store.

The seed is printed first, so that the kill schedule can be reproduced. A failed round's directory is kept.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, Final

from sidecar.console import Parser, directory, ended, file, positive, whole
from sidecar.storm.workers.plan import Plan

Json = dict[str, Any]

NAME: Final = "dhp-chaos"
TOLD_EVERY_S, TOLD_ON_A_TERMINAL_S = 10.0, 0.5

_ABOUT = """\
Tries to break a workers' store: workers and supervisors are killed with SIGKILL, as a seed has it, while they
claim, keep checkpoints and pay. Some kill themselves right before, in or after a commit. Then everything has to
come to its end, and a judge that shares no rule with the product compares what workers said, what was paid, and
what is kept.

Everything runs here, in processes and a directory of its own: your stores are not touched."""

_EXAMPLES = """\
what is asked for
  lost      a handoff, an acknowledged checkpoint, a result or a receipt that is not there
  repeated  a step done again that was on the disk, a second payment or end, more than one step for a kill
  stuck     a handoff without an end a minute after the last kill

examples:
  dhp-chaos                               a hundred kills, seed by chance
  dhp-chaos --seed 7 --kills 300          the same seed is the same schedule of kills
  dhp-chaos --rounds 10 --seed 1          ten stores, seeds 1 to 10; ends at the first that breaks
  dhp-sidecar chaos                       the same for agents, sidecars and hosts

exit codes: 0 every promise was kept, 1 one was broken (the directory is kept, and named), 2 usage"""


def main(argv: Sequence[str] | None = None) -> int:
    """Runs the command and returns its exit code."""
    return ended(NAME, lambda: carry_out(build().parse_args(argv)))


def build() -> Parser:
    """Returns the argument parser."""
    plan = Plan(0)
    parser = Parser(
        prog=NAME, description=_ABOUT, epilog=_EXAMPLES, allow_abbrev=False,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )  # fmt: skip
    parser.add_argument("--rounds", type=positive, default=1, metavar="N", help="storms, one after another (1)")
    parser.add_argument("--seed", type=whole, metavar="S", help="of the first round (default: by chance)")
    for name, default, text in (
        ("kills", plan.kills, "processes killed in a round"),
        ("workers", plan.workers, "workers at once"),
        ("supervisors", plan.supervisors, "supervisors at once"),
    ):
        parser.add_argument(f"--{name}", type=positive, default=default, metavar="N", help=f"{text} ({default})")
    parser.add_argument("--json", type=file, metavar="FILE", help="write everything that is reported there")
    parser.add_argument("--keep", action="store_true", help="keep the directory in any case")
    parser.add_argument(
        "--directory", type=directory, metavar="DIR", help="where to make it (default: among temporary files)"
    )
    return parser


def carry_out(given: argparse.Namespace) -> int:
    """Runs the rounds, stopping at the first failure, and returns the exit code."""
    from sidecar.storm.workers.report import clean  # noqa: PLC0415 - not for --help

    seed = random.randrange(10**6) if given.seed is None else given.seed
    told: list[Json] = []
    for number in range(seed, seed + given.rounds):
        told.append(_round(Plan(number, given.kills, given.workers, given.supervisors), given))
        if not clean(told[-1]):
            break
    if given.json:
        given.json.write_text(json.dumps(told if given.rounds > 1 else told[0], indent=1) + "\n", "utf-8")
    if given.rounds > 1:
        _say(f"{sum(map(clean, told))} of {given.rounds} rounds were clean, from seed {seed} on")
    return 0 if all(map(clean, told)) else 1


def storm(plan: Plan, where: Path, *, loud: bool = False) -> Json:
    """Runs one round in an empty directory and returns its checked result."""
    from sidecar.storm.files import disagreements  # noqa: PLC0415
    from sidecar.storm.workers import notes, report  # noqa: PLC0415
    from sidecar.storm.workers.journals import journals  # noqa: PLC0415
    from sidecar.storm.workers.judge import judge, pauses, runs  # noqa: PLC0415
    from sidecar.storm.workers.world import World  # noqa: PLC0415

    world = World(plan, where)
    try:
        world.blow(_Progress(plan.kills) if loud else lambda *_: None)
    finally:
        world.close()
    store = where / notes.STORE / "handoffs.db"
    written = [*notes.Tail(where / notes.NOTES).notes()]
    said, kept, paid = runs(written), journals(store), notes.paid(where / notes.BANK)
    wrong = [*world.wrong, *disagreements([store], 1), *_verified(store)]
    found = judge(world.jobs, said, kept, paid), pauses(written, world.deaths), wrong
    return report.figures(plan, world.jobs, said, kept, world.deaths, found)


def _round(plan: Plan, given: argparse.Namespace) -> Json:
    from sidecar.storm.workers import report  # noqa: PLC0415

    where = Path(tempfile.mkdtemp(prefix=f"dhp-chaos-workers-{plan.seed}-", dir=given.directory))
    _say(f"seed {plan.seed}: {plan.kills} kills; {where}")
    try:
        told = storm(plan, where, loud=True)
    except KeyboardInterrupt:
        _say(f"interrupted; everything that was started is gone, and what there is stands in {where}")
        raise
    _say(report.text(told, colour=sys.stdout.isatty()))
    if report.clean(told) and not given.keep:
        shutil.rmtree(where)
    else:
        _say(f"store, notes and logs are kept: {where}")
    return told


def _verified(store: Path) -> list[str]:
    command = [sys.executable, "-m", "sidecar.cli", "verify", "--store", f"sqlite:///{store}"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return [] if done.returncode == 0 else [f"verify: {(done.stdout + done.stderr)[-1000:]}"]


class _Progress:
    """Prints progress: one updated line on a terminal, otherwise a new line every 10 s."""

    def __init__(self, kills: int) -> None:
        self._kills, self._began, self._told = kills, time.monotonic(), time.monotonic()
        self._terminal = sys.stdout.isatty()

    def __call__(self, killed: int, handoffs: int) -> None:
        now = time.monotonic()
        if now - self._told < (TOLD_ON_A_TERMINAL_S if self._terminal else TOLD_EVERY_S):
            return
        self._told = now
        line = f"{now - self._began:6.0f} s  {killed} of {self._kills} killed, {handoffs} handoffs"
        sys.stdout.write(f"\r\x1b[K{line}\r" if self._terminal else f"{line}\n")
        sys.stdout.flush()


def _say(text: str) -> None:
    sys.stdout.write(text + "\n")
    sys.stdout.flush()


if __name__ == "__main__":
    sys.exit(main())
