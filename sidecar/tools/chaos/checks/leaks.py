"""Leak detection: memory, open files and threads of each process, and the sizes of databases and WAL files.

A long-lived process's samples are split into quarters; the first is warm-up, and the last is compared with the
second. Because frequent kills leave no long-running process, each process name is also compared between the first
and last third of the storm, excluding the seconds after each start. Agents are measured but not checked.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import pairwise
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

import psutil

MEASURES = ("memory_kb", "files", "threads")
LONG_S = 60.0
MEMORY_MORE, MEMORY_MORE_KB = 1.25, 12 << 10
FILES_MORE = 20
THREADS_MORE = 3
WAL_BYTES_MAX = 64 << 20
YOUNG_S = 10.0
AGENTS = "agent-"
THIRD_S = 60.0
"""The minimum length of a third; shorter storms are not compared by thirds."""

TASKS_COMPARED, DISK_MORE = 100, 1.5
"""The minimum number of tasks per third for a stable mean, and the allowed growth factor of bytes per task."""


class Sample(NamedTuple):
    """One measurement of a process: time, private memory, open files and threads."""

    t: float
    memory_kb: int
    files: int
    threads: int


class Samples:
    """All resource measurements of a chaos run."""

    def __init__(self) -> None:
        self.by_process: dict[tuple[str, int], list[Sample]] = {}
        self.log: list[tuple[float, int]] = []
        self.disk: list[tuple[float, int]] = []

    def sample_process(self, t: float, name: str, pid: int) -> None:
        """Records a process's memory, open files and threads."""
        with suppress(psutil.Error):
            process = psutil.Process(pid)
            memory = process.memory_info()
            if memory.rss and (shared := getattr(memory, "shared", None)) is not None:  # alive, and on Linux
                sample = Sample(t, (memory.rss - shared) >> 10, process.num_fds(), process.num_threads())
                self.by_process.setdefault((name, pid), []).append(sample)

    def sample_stores(self, t: float, stores: Sequence[Path]) -> None:
        """Measures the hosts' database and WAL files."""
        with suppress(OSError):
            self.disk.append((t, sum(store.stat().st_size for store in stores)))
        for store in stores:
            with suppress(OSError):
                self.log.append((t, store.with_name(store.name + "-wal").stat().st_size))

    def figures(self) -> dict[str, Any]:
        """Returns medians by quarter for long-lived processes and the WAL, and by third for each process name."""
        processes = {
            f"{name}/{pid}": {
                "seconds": round(samples[-1].t - samples[0].t),
                **{measure: quarters([getattr(each, measure) for each in samples]) for measure in MEASURES},
            }
            for (name, pid), samples in self.by_process.items()
            if samples[-1].t - samples[0].t >= LONG_S
        }
        sizes = [size for _, size in self.log]
        return {
            "lives": processes, "wal_bytes": quarters(sizes), "wal_bytes_max": max(sizes, default=0),
            "thirds": self._thirds(), "disk_bytes": [size for _, size in self.disk[-1:]],
        }  # fmt: skip

    def _thirds(self) -> dict[str, dict[str, list[int]]]:
        """Returns each process name's medians in the first and last third of the storm, across restarts."""
        by_name: dict[str, list[Sample]] = {}
        for (name, _), samples in self.by_process.items():
            grown = [each for each in samples if each.t >= samples[0].t + YOUNG_S]
            by_name.setdefault(name, []).extend(grown)
        end = max((each.t for samples in by_name.values() for each in samples), default=0.0)
        if end < 3 * THIRD_S:
            return {}

        def medians(samples: list[Sample], measure: str) -> list[int]:
            first = [getattr(each, measure) for each in samples if each.t < end / 3]
            last = [getattr(each, measure) for each in samples if each.t > end * 2 / 3]
            return [round(median(part)) if part else 0 for part in (first, last)]

        return {
            name: {measure: medians(samples, measure) for measure in MEASURES}
            for name, samples in sorted(by_name.items())
        }

    def bytes_a_task(self, start_times: Sequence[float]) -> list[int]:
        """Returns the database growth per task in the first and in the last third of the storm.

        Args:
            start_times: the start time of each task.

        Returns:
            Two byte counts, or an empty list if either third has too few tasks.
        """
        end = max((t for t, _ in self.disk), default=0.0)
        found = []
        for first, last in ((0.0, end / 3), (end * 2 / 3, end)):
            sizes = [size for t, size in self.disk if first <= t <= last]
            tasks = sum(first <= t < last for t in start_times)
            if tasks < TASKS_COMPARED or not sizes:
                return []
            found.append(round((sizes[-1] - sizes[0]) / tasks))
        return found

    def swollen(self, start_times: Sequence[float]) -> list[str]:
        """Returns a violation if tasks need much more disk space at the end of the chaos run than at its start."""
        two = self.bytes_a_task(start_times)
        more = bool(two) and two[1] > two[0] * DISK_MORE
        return [f"the hosts' files grow: {two} bytes per task in the first and last third"] if more else []

    def problems(self, clients: int = 0) -> list[str]:
        """Returns a description of every resource that grew beyond its limit.

        A process may gain one open file for each of the ``clients``: the last healthy host gets all their streams.
        """
        found: list[str] = []
        figures = self.figures()
        compared = [
            (name, samples, 1, 3, "by quarters of its lifetime") for name, samples in figures["lives"].items()
        ]
        compared += [(name, two, 0, 1, "in the first and last third") for name, two in figures["thirds"].items()]
        for name, samples, a, b, detail in compared:
            if name.startswith(AGENTS) or 0 in samples["memory_kb"]:  # a zero means that a period has no samples
                continue
            memory, files, threads = samples["memory_kb"], samples["files"], samples["threads"]
            if memory[b] > memory[a] * MEMORY_MORE + MEMORY_MORE_KB:
                found.append(f"{name}: memory grows: {memory} KiB {detail}")
            if files[b] > files[a] + FILES_MORE + clients:
                found.append(f"{name}: open files grow: {files} {detail}")
            if threads[b] > threads[a] + THREADS_MORE:
                found.append(f"{name}: threads grow: {threads} {detail}")
        if figures["wal_bytes_max"] > WAL_BYTES_MAX:
            found.append(f"the store's log grew to {figures['wal_bytes_max']} bytes")
        return found


def quarters(values: list[int]) -> list[int]:
    """Returns the median of each quarter of the values."""
    cuts = [len(values) * part // 4 for part in range(5)]
    return [round(median(values[a:b])) if b > a else 0 for a, b in pairwise(cuts)]
