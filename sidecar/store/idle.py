"""Queries for idle tasks, which have waited too long for their client.

The task's row records that it was reported, so it is reported once even if several processes share the store.
"""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Sequence
from typing import Any

from sqlalchemy import Connection

from sidecar.records import IdleTask
from sidecar.store.reads import Reads
from sidecar.store.rows import Rows
from sidecar.store.schema import IDLING
from sidecar.store.voter import answer
from sidecar.store.writer import OPERATION_BYTES, Writer

# Both queries use the partial index ``tasks_idling``.
_COUNT = f"SELECT count(*) FROM tasks WHERE {IDLING} AND status_at < ?"  # noqa: S608
_UNREPORTED = f"""
SELECT handoff, task, context_id, status_at FROM tasks
WHERE {IDLING} AND status_at < ? AND reported != status_at ORDER BY status_at LIMIT ?
"""  # noqa: S608
_REPORT = f"""
UPDATE tasks SET reported = status_at WHERE handoff = ? AND status_at = ? AND reported != status_at AND {IDLING}
"""  # noqa: S608


class Report:
    """The writer operation that marks idle tasks as reported."""

    __slots__ = ("_tasks", "future", "size")

    def __init__(self, future: asyncio.Future[list[IdleTask]], tasks: Sequence[IdleTask]) -> None:
        self.future = future
        self.size = OPERATION_BYTES * len(tasks)
        self._tasks = tasks

    def run(self, rows: Rows) -> list[IdleTask]:
        """Marks the tasks and returns those newly marked. A task whose status has since changed is skipped."""
        marked = rows.connection.execute
        return [each for each in self._tasks if marked(_REPORT, (each.handoff, each.since)).rowcount]


async def idle(reads: Reads, before_ms: int, limit: int) -> tuple[int, list[IdleTask]]:
    """Returns the number of tasks idle since before ``before_ms``, and the unreported ones, oldest first."""
    return await reads.run(lambda connection: _idle(connection, before_ms, limit))


def report(writer: Writer, tasks: Sequence[IdleTask]) -> Coroutine[Any, Any, list[IdleTask]]:
    """Marks tasks as reported and returns those newly marked, which the caller must then report.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[list[IdleTask]] = asyncio.get_running_loop().create_future()
    writer.submit(Report(future, tasks))
    return answer(future)


def _idle(connection: Connection, before_ms: int, limit: int) -> tuple[int, list[IdleTask]]:
    count = connection.exec_driver_sql(_COUNT, (before_ms,)).scalar_one()
    found = connection.exec_driver_sql(_UNREPORTED, (before_ms, limit)).all() if count else []
    return int(count), [IdleTask(*row) for row in found]
