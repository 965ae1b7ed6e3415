"""Workers that are no agents, on a store of one host; and beside them dhp-protocol's, where a Python has it.

Each sample is of a process and a store of its own, ours and theirs in turn, so that a busy moment of the machine
meets both. What such a process does is ``worker_side``'s.
"""

from __future__ import annotations

import asyncio
import os
import shutil
import statistics
import subprocess
import sys
from asyncio.subprocess import DEVNULL, PIPE, Process
from collections.abc import AsyncIterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from tempfile import TemporaryDirectory, mkdtemp
from typing import Any, NamedTuple

import orjson
import psutil

from benchmarks.figures import Figures
from benchmarks.scale import Scale
from benchmarks.stand import Stand
from tests.integration.support.processes import ROOT

OURS, THEIRS = "this", "dhp-protocol"
BESIDE = "DHP_BENCHMARKS_BESIDE"
"""The environment variable that names a Python with dhp-protocol installed."""
SIZES = {100: "100 B", 10_000: "10 KB"}
CALLS = {
    "dispatch": "dispatch", "claim": "claim", "complete": "complete",
    **{f"checkpoint.{size}": f"checkpoint of {name}" for size, name in SIZES.items()},
}  # fmt: skip
BARE = {"bare": "a row of 300 bytes that SQLite commits alone, without a library"}
WHERE = {
    "new": "",
    "long": ", after {:,} others of its handoff",
    "short": ", in turn with those on a new handoff",
    "many": ", beside {:,} handoffs",
    "few": ", in turn with those at a new store",
}
_SIDE = Path(__file__).with_name("worker_side.py")
_VERSION = "from importlib.metadata import version; print(version('dhp-protocol'))"
_LINE_MAX = 1 << 26
_MEMORY = next((each for each in ("/dev/shm",) if Path(each).is_dir()), None)
"""A directory that is not on a disk."""

Json = dict[str, Any]


class Library(NamedTuple):
    """Something that has workers: which, and what is run for it."""

    way: str
    python: str
    module: str
    supervisor: str

    @property
    def env(self) -> Mapping[str, str]:
        # Its owners lose what they own after 6 s without a word, and no figure here is of that.
        more = {"DHP_LEASE_INTERVAL_S": "3600", "PYTHONSAFEPATH": "1"}  # modules beside a script are not its own
        return {**os.environ, **more, "PYTHONPATH": str(ROOT) if self.way == OURS else ""}


def libraries() -> list[Library]:
    """Those that are compared."""
    ours, beside = (
        Library(OURS, sys.executable, "sidecar.worker", "sidecar.worker.supervisor.command"),
        os.environ.get(BESIDE),
    )
    return [ours, Library(THEIRS, beside, "dhp", "dhp.supervisor3_watch")] if beside else [ours]


def compared() -> dict[str, str]:
    """The version of what is measured beside ours.

    Raises:
        SystemExit: that Python does not have it.
    """
    beside = os.environ.get(BESIDE)
    if not beside:
        return {}
    try:
        found = subprocess.run([beside, "-c", _VERSION], capture_output=True, text=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise SystemExit(f"{beside} has no dhp-protocol: {error}") from None
    return {THEIRS: found.strip()}


async def calls(stand: Stand, scale: Scale, figures: Figures) -> None:
    """One worker on a store that has nothing else."""
    for _ in range(scale.rounds):
        for library in libraries():
            measured = await _measured(library, "one", mkdtemp(dir=stand.directory), _amounts(scale))
            _add(figures, scale, library, measured)


async def grown(stand: Stand, scale: Scale, figures: Figures) -> None:
    """The same, with thousands of checkpoints on the handoff, and with thousands of handoffs beside it."""
    for _ in range(max(1, scale.rounds // 2)):
        for library in libraries():
            directory = mkdtemp(dir=stand.directory)
            # What is there already is written in memory: on the disk that would take longer than what is measured.
            with TemporaryDirectory(dir=_MEMORY or stand.directory) as memory:
                filled = await _measured(library, "fill", memory, _amounts(scale))
                shutil.copytree(memory, directory, dirs_exist_ok=True)
            await asyncio.to_thread(os.sync)  # or the disk would be busy with the copy
            given = {**_amounts(scale), "filled": filled}
            _add(figures, scale, library, await _measured(library, "grown", directory, given))


async def several(stand: Stand, scale: Scale, figures: Figures) -> None:
    """Processes that keep checkpoints at one store as fast as it takes them."""
    for size, name in SIZES.items():
        title = f"{max(scale.writers)} workers at once, checkpoints of {name}"
        figures.open(f"several.{size}.rate", f"{title}, all together", "per s")
        for part in ("p99", "longest"):
            figures.open(f"several.{size}.{part}", f"{title}, {part}", "ms", more_is_better=False)
        for _ in range(scale.rounds):
            for library in libraries():
                taken = await _together(stand, scale, library, size)
                figures.add(f"several.{size}.rate", library.way, len(taken) / scale.writers_s)
                figures.add(f"several.{size}.p99", library.way, statistics.quantiles(taken, n=100)[-1] * 1e3)
                figures.add(f"several.{size}.longest", library.way, max(taken) * 1e3)


async def supervised(stand: Stand, scale: Scale, figures: Figures) -> None:
    """What a supervisor costs while thousands of handoffs run and nothing happens."""
    title = f"A supervisor beside {scale.waiting:,} running handoffs: CPU"
    figures.open("supervised.cpu", title, "% of a core", more_is_better=False)
    for library in libraries():
        with TemporaryDirectory(dir=_MEMORY or stand.directory) as directory:
            async with _process(library, "running", directory, _amounts(scale)) as owner:
                await _line(owner)
                seconds = str(scale.idle_s * (scale.rounds + 2))
                command = [library.python, "-m", library.supervisor, directory, "measured", seconds]
                watcher = await asyncio.create_subprocess_exec(*command, env=library.env, stdout=DEVNULL)
                process = psutil.Process(watcher.pid)
                await asyncio.sleep(scale.idle_s)  # its start is not what is measured
                for _ in range(scale.rounds):
                    before = sum(process.cpu_times()[:2])
                    await asyncio.sleep(scale.idle_s)
                    spent = sum(process.cpu_times()[:2]) - before
                    figures.add("supervised.cpu", library.way, spent / scale.idle_s * 100)
                watcher.terminate()
                await watcher.wait()


def _amounts(scale: Scale) -> Json:
    return {
        "sizes": [*SIZES],
        "handoffs": scale.paced,
        "checkpoints": scale.paced,
        "few": max(1, scale.paced // 10),
        "existing": scale.waiting,
    }


def _add(figures: Figures, scale: Scale, library: Library, measured: Mapping[str, float]) -> None:
    for name, value in measured.items():
        where, _, rest = name.partition(".")
        call, _, unit = rest.rpartition(".")
        title = f"{(CALLS | BARE)[call]}{WHERE[where].format(scale.waiting)}"
        if unit == "cpu":
            figures.open(f"worker.{name}", f"{title}: CPU time", "µs each", more_is_better=False)
        else:
            figures.open(f"worker.{name}", title, "per s")
        figures.add(f"worker.{name}", library.way, value)


async def _measured(library: Library, task: str, directory: str, given: Json) -> Json:
    async with _process(library, task, directory, given) as process:
        return await _line(process)


async def _together(stand: Stand, scale: Scale, library: Library, size: int) -> list[float]:
    """How long each checkpoint took, of several processes that write at once; in seconds."""
    directory, given = mkdtemp(dir=stand.directory), {"size": size, "seconds": scale.writers_s}
    async with _process(library, "open", directory, {}) as first:
        await _line(first)
    async with AsyncExitStack() as stack:
        workers = [
            await stack.enter_async_context(_process(library, "several", directory, given))
            for _ in range(max(scale.writers))
        ]
        for worker in workers:
            await _line(worker)
        for worker in workers:
            assert worker.stdin is not None
            worker.stdin.write(b"go\n")
        return [taken for worker in workers for taken in (await _line(worker))["taken"]]


@asynccontextmanager
async def _process(library: Library, task: str, directory: str, given: Json) -> AsyncIterator[Process]:
    command = [library.python, str(_SIDE), library.module, task, directory, orjson.dumps(given).decode()]
    process = await asyncio.create_subprocess_exec(
        *command, env=library.env, stdin=PIPE, stdout=PIPE, limit=_LINE_MAX
    )
    try:
        yield process
    finally:
        if process.returncode is None:
            process.kill()
        await process.wait()


async def _line(process: Process) -> Any:
    assert process.stdout is not None
    line = await process.stdout.readline()
    if not line:
        raise SystemExit(f"a worker that was measured ended with {await process.wait()}; its own words are above")
    return orjson.loads(line)
