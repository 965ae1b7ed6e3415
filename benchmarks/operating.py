"""Times the operator's commands on a small store and on a large one, and follows the sidecar's memory.

    python -m benchmarks.operating [--tasks N] [--calls N] [--tokens N]

An agent under ``run --`` fills each store with short tasks of one model call. Then one task makes many calls whose
prompt grows by 2 KiB, and streams tokens; the small store has a hundredth of each. Commands about a task get that
one. Times are a command's CPU time, with its start. Memory is the sidecar's resident size.
"""

from __future__ import annotations

import argparse
import asyncio
import os
import resource
import subprocess
import sys

from benchmarks.rows.calls import model
from benchmarks.rows.rig import RunRig
from benchmarks.rows.work.calls import converse_and_stream

CLIENTS, SAMPLES = 4, 6
COMMANDS = (
    "version", "tasks", "show TASK", "calls TASK", "replay TASK", "evidence TASK", "export TASK",
    "export --redact TASK", "verify", "backup FILE",
)  # fmt: skip


def run(store: str, *arguments: str) -> tuple[str, float]:
    """Returns a command's output and its CPU time."""
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    command, env = [sys.executable, "-m", "sidecar.cli", *arguments], os.environ | {"DHP_SIDECAR_STORE": store}
    done = subprocess.run(command, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, (arguments, done.stderr)
    return done.stdout, sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before


async def measure(tasks: int, calls: int, tokens: int) -> tuple[dict[str, float], dict[int, float]]:
    """Returns the seconds of each command, and the sidecar's megabytes after some numbers of tasks."""

    async def client() -> None:
        for _ in range(share):
            await rig.run(converse_and_stream, url=url, calls=1, tokens=0)

    with RunRig() as rig:
        store, share, memory = f"sqlite:///{rig.files / 'journal.db'}", max(1, tasks // SAMPLES // CLIENTS), {}
        await rig.start(options=[f"--store={store}"])
        async with model(rig) as (url, _):
            for sample in range(1, SAMPLES + 1):
                await asyncio.gather(*(client() for _ in range(CLIENTS)))
                memory[sample * share * CLIENTS] = rig.processes()[0].memory_info().rss / 1e6
            await rig.run(converse_and_stream, url=url, calls=calls, tokens=tokens)
        task = run(store, "tasks", "--limit=1")[0].splitlines()[1].split()[0]
        names = {"TASK": task, "FILE": str(rig.files / "backup")}
        return {
            command: run(store, *(names.get(word, word) for word in command.split()))[1] for command in COMMANDS
        }, memory


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--tasks", type=int, default=3000, help="short tasks (default: 3000)")
    parser.add_argument("--calls", type=int, default=400, help="of the long task (default: 400)")
    parser.add_argument("--tokens", type=int, default=10_000, help="of the long task (default: 10000)")
    given = parser.parse_args()
    sizes = given.tasks, given.calls, given.tokens
    small, _ = asyncio.run(measure(*(max(1, size // 100) for size in sizes)))
    large, memory = asyncio.run(measure(*sizes))
    for command in COMMANDS:
        print(f"{command:<22}{small[command]:6.2f} s in the small store,{large[command]:7.2f} s in the large one")
    print("memory:", ", ".join(f"{size:.0f} MB after {count:,} tasks" for count, size in memory.items()))


if __name__ == "__main__":
    main()
