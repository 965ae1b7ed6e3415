"""Clients' observations of task progress over time, for the invariants about timing and order."""

from __future__ import annotations

from typing import Any

from sidecar.storm.fold import Folded, terminal
from sidecar.storm.record import Op, Record

Json = dict[str, Any]


def folded(task: Json) -> Folded:
    """Returns the fold of a single Task object."""
    fold = Folded()
    fold.apply({"task": task})
    return fold


def terminals(record: Record) -> dict[str, float]:
    """Returns the time at which a stream first showed each task's terminal event."""
    return {
        task: min(t for op in ops for t, _, event in op.frames if terminal(event))
        for task, ops in record.streams.items()
        if any(terminal(event) for op in ops for _, _, event in op.frames)
    }


def looks_at(record: Record, task: str) -> list[tuple[float, float, tuple[int, int, bool], Op]]:
    """Returns (request time, response time, progress, operation) for every observation of a task."""
    found = []
    for op in record.streams.get(task, []):
        if "task" not in op.frames[0][2]:
            continue
        fold = Folded()
        for index, (t, _, event) in enumerate(op.frames):
            fold.apply(event)
            # Only a snapshot is a read: a send starts at the task's beginning, and later frames may lag.
            read = index == 0 and op.method == "SubscribeToTask"
            found.append((op.begun if read else float("inf"), t, fold.size, op))
    gets = record.gets.get(task, [])
    found += [(op.begun, op.ended, folded(op.end["answer"]).size, op) for op in gets]
    return [look if look[0] < float("inf") else (-1.0, *look[1:]) for look in found]
