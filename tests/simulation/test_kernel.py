"""A seed gives the same world in every process, whatever the hash seed."""

from __future__ import annotations

import os
import subprocess
import sys

from tests.simulation.world import World

SEEDS = range(40, 52)
PRINT = "from tests.simulation.world import World\nfor s in {}: print(World(s).run().kernel.digest())"


def test_the_same_seed_gives_the_same_trace_in_other_processes_with_other_hashes() -> None:
    here = [World(seed).run().kernel.digest() for seed in SEEDS]
    for hash_seed in ("1", "20"):
        command = [sys.executable, "-c", PRINT.format([*SEEDS])]
        environment = {**os.environ, "PYTHONHASHSEED": hash_seed}
        there = subprocess.run(command, env=environment, capture_output=True, text=True, check=True).stdout.split()
        assert there == here
    assert len({*here}) == len(here)
