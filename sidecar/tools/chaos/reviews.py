"""The operator of a storm, who accepts the output of tasks whose stored Task was lost with their agent.

A kill between an agent's last event and the read of its Task sends a task to review, unless a new run would repeat
no effect. The checker later proves from the journals that every review was of this kind.
"""

from __future__ import annotations

import asyncio
import sys
from collections.abc import Sequence
from contextlib import suppress
from itertools import cycle
from pathlib import Path

from sidecar.testing.processes import Process
from sidecar.tools.chaos.checks.databases import tasks_in_review

POLL_S = 1.0


async def accept_reviews(sidecars: Sequence[Process], stores: Sequence[Path | str]) -> None:
    """Accepts reviews until cancelled, through a sidecar whose store shows them. A failed order is repeated.

    Args:
        sidecars: those with an agent.
        stores: one for each of them, or one for all.
    """
    accepted: set[str] = set()
    while True:
        await asyncio.sleep(POLL_S)
        for sidecar, store in zip(sidecars, cycle(stores)):
            for task in await asyncio.to_thread(tasks_in_review, store):
                if task not in accepted and sidecar.alive and await _accept(sidecar, task):
                    accepted.add(task)


async def _accept(sidecar: Process, task: str) -> bool:
    command = (sys.executable, "-m", "sidecar.cli", "review", "accept", task)
    with sidecar.log.with_name("operator.log").open("ab") as log:
        order = await asyncio.create_subprocess_exec(*command, env=sidecar.environment, stdout=log, stderr=log)
    try:
        return await order.wait() == 0
    finally:
        with suppress(ProcessLookupError):
            order.kill()
        await order.wait()
