"""An agent that uses redis-py: ``python -m benchmarks.rows.work.redis PORT``."""

from __future__ import annotations

import sys
import time
from importlib import import_module

from a2a.server.tasks import TaskUpdater

from benchmarks.rows.work.__main__ import serve


async def repeat(_: TaskUpdater, url: str, command: list[str], count: int) -> float:
    """Returns the seconds for one of ``count`` commands."""
    async with import_module("redis.asyncio").from_url(url) as client:
        await client.execute_command(*command)
        began = time.perf_counter()
        for _each in range(count):
            await client.execute_command(*command)
        return (time.perf_counter() - began) / count


if __name__ == "__main__":
    serve(int(sys.argv[1]))
