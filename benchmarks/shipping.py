"""Checkpoints shipped and acknowledged per second over loopback TCP, beside dhp-protocol, which syncs no disk.

    python3 -m venv /tmp/dhp130 && /tmp/dhp130/bin/pip install dhp-protocol==1.3.0
    .venv/bin/python -m benchmarks.shipping --beside /tmp/dhp130/bin/python

Each library ships to its own ``dhp-transport`` process and keeps a local log. The samples alternate.
dhp-protocol cannot pipeline, so both of our rates are compared with its one.
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import subprocess
import tempfile
from collections import defaultdict
from pathlib import Path

import psutil

from benchmarks.workers import BESIDE, OURS, SIZES, THEIRS, Library, libraries
from sidecar.testing import free_port

SERVERS = {OURS: "sidecar.worker.shipping.command", THEIRS: "dhp.transport_server"}
TARGETS = {"one at a time": 0.5, "pipelined": 2.0}
_SIDE = Path(__file__).with_name("worker_side.py")


def sample(library: Library, size: int, count: int, *, pipelined: bool) -> tuple[float, float]:
    """Returns checkpoints per second, and the microseconds of CPU that each costs at both ends together."""
    port = free_port()
    with tempfile.TemporaryDirectory() as directory:
        serve = [library.python, "-m", SERVERS[library.way], directory, "--host", "127.0.0.1", "--port", str(port)]
        options = json.dumps({"port": port, "size": size, "checkpoints": count, "pipelined": pipelined})
        ship = [library.python, _SIDE, library.module, "ship", f"{directory}/store", options]
        with subprocess.Popen(serve, env=library.env, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as server:
            try:
                server.stdout.readline()
                before = sum(psutil.Process(server.pid).cpu_times()[:2])
                figures = json.loads(subprocess.check_output(ship, env=library.env))
                served = sum(psutil.Process(server.pid).cpu_times()[:2]) - before
            finally:
                server.kill()
    return figures["ship.rate"], figures["ship.cpu"] + served / count * 1e6


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--beside", metavar="PYTHON", help="a Python with dhp-protocol installed")
    parser.add_argument("--checkpoints", type=int, default=3000, metavar="N", help="in each sample (3000)")
    parser.add_argument("--rounds", type=int, default=3, metavar="N", help="samples of each figure (3)")
    given = parser.parse_args()
    if given.beside:
        os.environ[BESIDE] = given.beside
    ours, *others = libraries()
    ways = {way: (ours, way == "pipelined") for way in TARGETS} | {each.way: (each, False) for each in others}
    print("| checkpoint | shipped | per s | CPU, µs each | ÷ dhp-protocol | target |\n" + "|---" * 6 + "|")
    for size, name in SIZES.items():
        samples = defaultdict(list)
        for _ in range(given.rounds):
            for way, (library, pipelined) in ways.items():
                samples[way].append(sample(library, size, given.checkpoints, pipelined=pipelined))
        medians = {way: [*map(statistics.median, zip(*each, strict=True))] for way, each in samples.items()}
        for way, (rate, cpu) in medians.items():
            ratio = f"{rate / medians[THEIRS][0]:.2f}" if others else ""
            print(f"| {name} | {way} | {rate:,.0f} | {cpu:,.0f} | {ratio} | {TARGETS.get(way, '')} |", flush=True)


if __name__ == "__main__":
    main()
