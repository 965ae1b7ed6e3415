"""Measures how soon a resume that skips many rounds gives new output.

    python -m benchmarks.resuming [--rounds N] [--repeats N]

An application with a history file runs under ``run --`` with default options. Each round's tool uses a socket that
is not recorded, and the model answers at once. The application is killed in its last model call but one. The time
runs from the start of its next process to the task's answer. The exit status is 1 if the budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import sys
import tempfile
import time
from pathlib import Path
from statistics import median

from sidecar.testing.stage import Stage
from tests.integration.resume.conftest import shop_on

SECONDS_MAX = 2.0


async def measure(directory: Path, rounds: int) -> float:
    async with Stage(directory) as stage, shop_on(stage, os.environ.__setitem__) as shop:
        await shop.begin("jsonl", "pid")
        shop.kills, names = [rounds + 1], [str(number) for number in range(rounds + 1)]
        await shop.say(" ".join(["do", *(f"mail:{name}" for name in names)]))
        ended = time.time()
        assert (shop.mails, len(shop.calls)) == (names, rounds + 2)
        return float(ended - shop.sidecar.notes("start")[-1]["at"])


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--rounds", type=int, default=200, help="that are skipped (default: 200)")
    parser.add_argument("--repeats", type=int, default=3, help="default: 3")
    given, samples = parser.parse_args(), []
    for _ in range(given.repeats):
        with tempfile.TemporaryDirectory() as directory:
            samples.append(asyncio.run(measure(Path(directory), given.rounds)))
    print(f"{median(samples):.2f} s (at most {SECONDS_MAX}), from {min(samples):.2f} to {max(samples):.2f}")
    return 0 if median(samples) <= SECONDS_MAX else 1


if __name__ == "__main__":
    sys.exit(main())
