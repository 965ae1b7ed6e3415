"""What clock readings and zero sleeps cost within a run, in time and in the journal."""

from __future__ import annotations

import asyncio
import json
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from pathlib import Path

from benchmarks.waits.provider import Stage
from benchmarks.waits.rig import AgentRig

OPERATIONS = {
    "Python": {
        "wall": "`time.time()`",
        "monotonic": "`time.monotonic()`",
        "sleep": "`asyncio.sleep(0)`",
        "loop": "the loop's own `loop.time()`",
    },
    "Node": {
        "wall": "`Date.now()`",
        "monotonic": "`performance.now()`",
        "sleep": "`setTimeout(f, 0)`, 100 at a time",
        "loop": "`setImmediate`",
    },
}
FEW = 500
"""Only a line's first readings are recorded, so a long loop would hide their cost."""
TASK_S = 600


async def measure(
    commands: Mapping[str, Sequence[str]], checkouts: Mapping[str, Path | None], many: int, rounds: int
) -> None:
    """Prints each row's best round. The sides take turns at each row."""
    journals = [f"journal, {side}" for side, checkout in checkouts.items() if checkout]
    print(f"| operation | times | {' | '.join([*checkouts, *journals])} |")
    print("|---" * (2 + len(checkouts) + len(journals)) + "|")
    for agent, operations in OPERATIONS.items():
        async with AsyncExitStack() as stack:
            rigs = {}
            for side, checkout in checkouts.items():
                rig = AgentRig(commands[agent], checkout, [Stage("model", "done", 0)])
                rigs[side] = await stack.enter_async_context(rig.running())
            for what, name in operations.items():
                for count in (FEW, many):
                    print(f"| {name} | {count:,} | {' | '.join(await _row(rigs, what, count, rounds))} |")


async def _row(rigs: Mapping[str, AgentRig], what: str, count: int, rounds: int) -> list[str]:
    seconds, sizes = defaultdict(list), {}
    for _ in range(rounds):
        for side, rig in rigs.items():
            seen = rig.send("repeat", what=what, count=count)
            await seen.ended(TASK_S)
            assert seen.completed, (seen, rig.parts[0].lines()[-20:])
            seconds[side].append(json.loads(seen.said[-1]))
            if rig.checkout:
                sizes[side] = await asyncio.to_thread(rig.journal_bytes, seen.task_id)
    times = [f"{1e6 * min(each):.2f} µs" for each in seconds.values()]
    return [*times, *(f"{each:,} bytes" for each in sizes.values())]
