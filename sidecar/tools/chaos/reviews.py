"""The operator of a storm, who accepts the output of tasks whose stored Task could not be read.

A kill between an agent's last event and that read sends the task to review. The storm's agents stream all their
output, so accepting it is right. ``review accept`` refuses a review about an effect, which then fails the storm.
"""

from __future__ import annotations

import asyncio
import subprocess
import sys
from collections.abc import Sequence
from itertools import cycle
from pathlib import Path

from sidecar.testing.processes import Process
from sidecar.tools.chaos.checks.databases import tasks_in_review
from sidecar.tools.chaos.injector import World
from sidecar.tools.chaos.topology import Topology

POLL_S = 1.0


async def accept_reviews(world: World, topology: Topology, stores: Sequence[Path | str]) -> None:
    """Accepts reviews until cancelled, through each sidecar whose store shows one. A failed order is repeated."""
    while True:
        for name, store in zip(topology.sidecars, cycle(stores)):  # one store each, or one for all
            sidecar = world.processes[name]
            for task in await asyncio.to_thread(tasks_in_review, store) if sidecar.alive else ():
                if await asyncio.to_thread(_accept, sidecar, task):
                    world.history.note("accepted", task=task)
        await asyncio.sleep(POLL_S)


def _accept(sidecar: Process, task: str) -> bool:
    command = [sys.executable, "-m", "sidecar.cli", "review", "accept", task]
    with sidecar.log.with_name("operator.log").open("ab") as log:
        return not subprocess.call(command, env=sidecar.environment, stdout=log, stderr=log)
