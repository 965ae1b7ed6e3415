"""Measures what the system check costs a coding task, beside the same task without the check, in one run.

    python -m benchmarks.checking [--files N] [--steps N] [--model-s S] [--command-s S] [--rounds N]

The task is that of ``benchmarks.commands``. The exit status is 1 if the budget is missed.
"""

from __future__ import annotations

import argparse
import asyncio
import io
import json
import sys
import tempfile
import threading
import time
from contextlib import AsyncExitStack, redirect_stderr
from http.server import ThreadingHTTPServer
from pathlib import Path
from statistics import median

from benchmarks.commands import PATIENCE_S, Model
from benchmarks.workspace import create_tree
from sidecar.testing.stage import Stage
from tests.integration.commands.conftest import PYTHON, Bench

SLOWDOWN_MAX = 1.02
START = f"import os, runpy; os.chdir(os.environ['WORK']); runpy.run_path({str(PYTHON[1])!r}, run_name='__main__')"
UNCHECKED = f"from _dhp_hook.uses import presence; presence._introduce = id; {START}"
"""The check looks only at a process that has introduced itself."""


async def time_task(bench: Bench, given: argparse.Namespace) -> float:
    steps = [{"model": bench.model, "sh": f"sleep {given.command_s}; date >> {at}"} for at in range(given.steps)]
    began = time.monotonic()
    await (seen := bench.stage.send(bench.sidecar, json.dumps(steps))).ended(PATIENCE_S)
    assert seen.completed, seen
    return time.monotonic() - began


async def compare(model: ThreadingHTTPServer, given: argparse.Namespace, *, workspace: bool) -> bool:
    async with AsyncExitStack() as stack:
        benches = []
        for code in (START, UNCHECKED):
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            benches.append(bench := Bench(await stack.enter_async_context(Stage(directory)), model))
            create_tree(bench.files, given.files)
            await bench.start(agent=[sys.executable, "-c", code], workspace=workspace)
        rounds = [[await time_task(each, given) for each in benches] for _ in range(given.rounds)]
    checked_s, unchecked_s = map(median, zip(*rounds, strict=True))
    print(
        f"{'with' if workspace else 'without'} a workspace: {checked_s:.2f} s, unchecked: {unchecked_s:.2f} s, "
        f"ratio {checked_s / unchecked_s:.3f} (budget {SLOWDOWN_MAX})"
    )
    return checked_s <= SLOWDOWN_MAX * unchecked_s


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--files", type=int, default=20_000, help="files in the tree (default: 20,000)")
    parser.add_argument("--steps", type=int, default=5, help="steps of the task (default: 5)")
    parser.add_argument("--model-s", type=float, default=2, help="seconds for a model's answer (default: 2)")
    parser.add_argument("--command-s", type=float, default=1, help="seconds for a command (default: 1)")
    parser.add_argument("--rounds", type=int, default=3, help="tasks of each kind (default: 3)")
    given = parser.parse_args()
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as model, redirect_stderr(io.StringIO()):
        model.calls, model.answer_s = [], given.model_s
        threading.Thread(target=model.serve_forever, daemon=True).start()
        kept = [asyncio.run(compare(model, given, workspace=each)) for each in (True, False)]
        model.shutdown()
    return 0 if all(kept) else 1


if __name__ == "__main__":
    sys.exit(main())
