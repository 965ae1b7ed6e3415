"""What a Redis command costs on loopback: alone, under this tree's sidecar, and under that of 0.5.0.

Each side sends the same command 200 times with redis-py's asyncio client. The sides take turns, and a cell is the
best of five rounds.
"""

from __future__ import annotations

import asyncio
import json
import tempfile
from contextlib import AsyncExitStack
from pathlib import Path

from benchmarks.compare import export
from benchmarks.rows.rig import ROOT, TASK_S
from benchmarks.waits.rig import AgentRig
from tests.frameworks.environments import python_of
from tests.integration.redis.conftest import Server

COUNT, ROUNDS, RELEASE = 200, 5, "e9e8ff7d"
COMMANDS = (["SET", "key", "value"], ["GET", "key"], ["PUBLISH", "tokens", "word"])


async def seconds_of(rig: AgentRig, url: str, command: list[str]) -> float:
    seen = rig.send("repeat", url=url, command=command, count=COUNT)
    await seen.ended(TASK_S)
    assert seen.completed, seen
    return float(json.loads(seen.said[-1]))


async def main() -> None:
    agent = [str(python_of("redis")), "-m", "benchmarks.rows.work.redis"]
    async with AsyncExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        stack.callback((server := Server("redis", directory)).stop)
        (release := directory / "release").mkdir()
        export(RELEASE, release)
        checkouts = {"alone": None, "this tree": ROOT, "0.5.0": release}
        rigs = [
            await stack.enter_async_context(AgentRig(agent, each, []).running()) for each in checkouts.values()
        ]
        print(f"| command | {' | '.join(checkouts)} |\n|---|---|---|---|")
        for command in COMMANDS:
            rounds = [[await seconds_of(rig, server.url, command) for rig in rigs] for _ in range(ROUNDS)]
            cells = (f"{1e6 * min(each):,.0f} µs" for each in zip(*rounds, strict=True))
            print(f"| {command[0]} | {' | '.join(cells)} |")


if __name__ == "__main__":
    asyncio.run(main())
