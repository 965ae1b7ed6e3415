"""Measures how soon a coding task is back at its step after a kill.

    python -m benchmarks.commands [--files N] [--steps N] [--model-s S] [--command-s S]

Each step asks a model, and then runs a command that edits three files of a large tree. The task runs under
``run --workspace``, with two kills at nine tenths of its steps: of the agent, and then of all processes. The exit
status is 1 if a budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import os
import random
import sys
import tempfile
import threading
import time
from contextlib import redirect_stderr, suppress
from http.server import ThreadingHTTPServer
from pathlib import Path
from typing import Any

import psutil

from benchmarks.workspace import CHANGED, create_tree
from sidecar.testing.processes import wait_for
from sidecar.testing.stage import Stage
from tests.integration.commands.conftest import Bench, World

RECOVERY_SHARE_MAX = 0.1
KILLED_AT = 0.9
PATIENCE_S = 3600


class Model(World):
    def do_POST(self) -> None:  # noqa: N802
        time.sleep(self.server.answer_s)
        super().do_POST()


def time_alone(bench: Bench, steps: list[Any]) -> float:
    began = time.monotonic()
    bench.alone(steps)
    return time.monotonic() - began


def processor_s(bench: Bench) -> float:
    """Returns the CPU time of the sidecar and its descendants, which depends less on the machine's other work."""
    total = 0.0
    for each in (sidecar := psutil.Process(bench.sidecar.pid), *sidecar.children(recursive=True)):
        with suppress(psutil.Error):
            total += sum(each.cpu_times()[:4])
    return total


async def time_until(bench: Bench, note: str, count: int, began: float) -> float:
    await wait_for(lambda: len(bench.sidecar.notes(note)) >= count, PATIENCE_S, f"the agent notes {note}")
    return time.monotonic() - began


async def measure(bench: Bench, files: int, count: int, command_s: float) -> bool:
    paths = random.Random(2).sample(create_tree(bench.files, files), count * CHANGED)
    names = [" ".join(str(each.relative_to(bench.files)) for each in paths[at::count]) for at in range(count)]
    steps = [{"model": bench.model, "sh": f"sleep {command_s}; date +%N | tee -a {each}"} for each in names]
    os.sync()
    start_s = min([await asyncio.to_thread(time_alone, bench, []) for _ in range(3)])
    await bench.start()

    kept = []
    began, done = time.monotonic(), round(KILLED_AT * count)
    bench.seen = bench.stage.send(bench.sidecar, json.dumps([*steps[:done], "hold"]))
    worked_s, paid = await time_until(bench, "hold", 1, began), len(bench.calls)
    edited = [each.read_bytes() for each in paths]
    for holds, killed in enumerate(("the agent", "all processes"), 2):
        began, used_s = time.monotonic(), processor_s(bench)
        if holds == 2:
            bench.kill_agent()
        else:
            await bench.kill_everything()
            began, used_s = time.monotonic(), 0
            await bench.restart()
        back_s = await time_until(bench, "hold", holds, began)
        assert (len(bench.calls), [each.read_bytes() for each in paths]) == (paid, edited), "a step was repeated"
        share = (back_s - start_s) / worked_s
        print(
            f"{killed} killed after {done} steps and {worked_s:.1f} s: back in {back_s:.1f} s, which is the "
            f"agent's start of {start_s:.2f} s and {share:.3f} (budget {RECOVERY_SHARE_MAX}); "
            f"CPU: {processor_s(bench) - used_s:.1f} s"
        )
        kept.append(share <= RECOVERY_SHARE_MAX)
    return all(kept)


async def run(directory: Path, given: argparse.Namespace) -> bool:
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as model:
        model.calls, model.answer_s = [], given.model_s
        threading.Thread(target=model.serve_forever, daemon=True).start()
        try:
            async with Stage(directory) as stage:
                return await measure(Bench(stage, model), given.files, given.steps, given.command_s)
        finally:
            model.shutdown()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=20_000, help="files in the tree (default: 20,000)")
    parser.add_argument("--steps", type=int, default=40, help="steps of the task (default: 40)")
    parser.add_argument("--model-s", type=float, default=2, help="seconds for a model's answer (default: 2)")
    parser.add_argument("--command-s", type=float, default=1, help="seconds for a command (default: 1)")
    given = parser.parse_args()
    if given.steps < 1 or given.files < CHANGED * given.steps or min(given.model_s, given.command_s) < 0:
        parser.error(f"it needs one step, {CHANGED} files for each step, and no negative time")
    with tempfile.TemporaryDirectory() as name, redirect_stderr(io.StringIO()):
        return 0 if asyncio.run(run(Path(name).resolve(), given)) else 1


if __name__ == "__main__":
    sys.exit(main())
