"""The rounds of both chaos commands: their options, working directories and printed results.

The seed is printed first, so that the fault schedule can be reproduced. A failed round's directory is kept.
"""

from __future__ import annotations

import argparse
import json
import random
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any

from sidecar.base.util.command_line import (
    BOLD,
    GREEN,
    RED,
    directory,
    file,
    paint,
    positive,
    print_line,
    whole,
)

Json = dict[str, Any]


def add_options(parser: argparse.ArgumentParser) -> None:
    """Adds the options that ``seeds`` and ``run`` read."""
    add = parser.add_argument
    add("--seed", type=whole, metavar="S", help="seed of the first round (default: random)")
    add("--rounds", type=positive, default=1, metavar="N", help="number of storms to run in sequence (default: 1)")
    add("--json", type=file, metavar="FILE", help="write the full report to this file")
    add("--keep", action="store_true", help="keep the working directory even after a clean run")
    add(
        "--directory",
        type=directory,
        metavar="DIR",
        help="where to create the working directory (default: a temporary directory)",
    )


def seeds(args: argparse.Namespace) -> range:
    """Returns the seed of each round."""
    first = random.randrange(10**6) if args.seed is None else args.seed
    return range(first, first + args.rounds)


def _interrupt(number: int, frame: FrameType | None) -> None:
    """Treats a signal as Ctrl-C, so that the storm stops its processes."""
    handler = signal.getsignal(signal.SIGINT)
    (handler if callable(handler) else signal.default_int_handler)(number, frame)


def run(args: argparse.Namespace, storm: Callable[[int, Path], Json], prefix: str, contents: str) -> int:
    """Runs the rounds, stopping at the first failure, and returns the exit code.

    Args:
        args: the parsed options.
        storm: runs one round with a seed in an empty directory, prints its report and returns its result.
        prefix: the start of each directory's name.
        contents: describes a kept directory's files.
    """
    signal.signal(signal.SIGTERM, _interrupt)
    results: list[Json] = []
    for seed in (all_seeds := seeds(args)):
        where = Path(tempfile.mkdtemp(prefix=f"{prefix}-{seed}-", dir=args.directory)).resolve()
        try:
            results.append(storm(seed, where))
        except KeyboardInterrupt:
            print_line(f"interrupted; all started processes were stopped, and their files are in {where}")
            raise
        if clean(results[-1]) and not args.keep:
            shutil.rmtree(where)
        else:
            print_line(f"{contents} are kept: {where}")
        if not clean(results[-1]):
            break
    if args.json:
        args.json.write_text(json.dumps(results if args.rounds > 1 else results[0], indent=1) + "\n", "utf-8")
    if args.rounds > 1:
        print_line(f"{sum(map(clean, results))} of {args.rounds} rounds were clean, from seed {all_seeds[0]} on")
    return 0 if all(map(clean, results)) else 1


class Progress:
    """Prints a round's progress: one updated line on a terminal, otherwise a new line every ``every_s``."""

    def __init__(self, every_s: float) -> None:
        self._every_s, self._terminal = every_s, sys.stdout.isatty()
        self._started_at = self._printed_at = time.monotonic()

    def show(self, text: str) -> None:
        """Prints the time since the start and the text, if a line is due."""
        now = time.monotonic()
        if self._terminal or now - self._printed_at >= self._every_s:
            self._printed_at, line = now, f"{now - self._started_at:6.0f} s  {text}"
            sys.stdout.write(f"\r\x1b[K{line}" if self._terminal else f"{line}\n")
            sys.stdout.flush()

    def close(self) -> None:
        """Clears the line on a terminal."""
        sys.stdout.write("\r\x1b[K" if self._terminal else "")


def clean(report: Json) -> bool:
    """Returns whether a storm found no violation."""
    return not report["wrong"] and not report["broken"] and not any(report["harms"].values())


def verdict(report: Json, *, colour: bool) -> str:
    """Returns the last line of a storm's text report."""
    line = f"STORM: {'CLEAN' if clean(report) else 'BROKEN'} (seed {report['plan']['seed']})"
    return paint(line, f"{BOLD};{GREEN if clean(report) else RED}", on=colour)


def verify_store(url: str, name: str) -> list[str]:
    """Runs ``dhp-sidecar verify``, and returns the end of its output if it fails."""
    command = [sys.executable, "-m", "sidecar.cli", "verify", "--store", url]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    return [] if done.returncode == 0 else [f"verify {name}: {(done.stdout + done.stderr)[-1000:]}"]
