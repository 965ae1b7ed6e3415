"""Deletion of finished handoffs after their retention period.

The entries, the task view and the final Task are deleted. A tombstone stays, and so do the message keys, which
identify late retries. ``bridge.tombstone`` decides inside the deleting transaction.

Sidecars purge only their clients' tasks. Worker handoffs are purged on an operator's command, which keeps dead
letters until they are retried or discarded.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Coroutine, Sequence
from typing import Any

from bridge.deadletter import given_up, settled_by
from bridge.journal import Entry
from bridge.push import Standing
from bridge.states import State
from bridge.tombstone import decide_purge
from bridge.work import GROUP, PRINCIPAL
from sidecar.store.erasure import ERASED
from sidecar.store.reads import Reads
from sidecar.store.rows import Rows
from sidecar.store.schema import SEQ_BITS
from sidecar.store.voter import answer
from sidecar.store.writer import BATCH_BYTES_MAX, Writer

_OF_WORKERS = f"(t.principal = '{PRINCIPAL}' AND NOT t.listed)"
_IS_OVER = """
FROM handoffs h JOIN tasks t ON t.handoff = h.id
WHERE t.status_at < ? AND h.purged = 0 AND h.terminal_seq BETWEEN 1 AND h.committed
"""
_OVER = f"""
SELECT h.task {_IS_OVER} AND h.push != {Standing.OWED.value} AND NOT {_OF_WORKERS} ORDER BY t.status_at LIMIT ?
"""
_WORK_OVER = f"SELECT h.task, h.state {_IS_OVER} AND {_OF_WORKERS} ORDER BY t.status_at"
# An erased handoff has no task view. Its last entry, the erase order, records whether it was a worker's.
_ERASED_OF_WORKERS = f"""
EXISTS (SELECT 1 FROM handoffs h JOIN entries e ON e.position = (h.id << {SEQ_BITS}) + h.tip_seq
WHERE h.task = substr(meta.name, {len(ERASED) + 1})
AND json_extract(CAST(e.body AS TEXT), '$.group') = '{GROUP}')
"""  # noqa: S608
_IS_ERASED = f"""
SELECT substr(name, {len(ERASED) + 1}) FROM meta WHERE name GLOB '{ERASED}*' AND CAST(value AS INTEGER) < ?
"""  # noqa: S608
_ERASED = f"{_IS_ERASED} AND NOT {_ERASED_OF_WORKERS} LIMIT ?"
_WORK_ERASED = f"{_IS_ERASED} AND {_ERASED_OF_WORKERS}"
_GIVEN_UP = (State.FAILED, State.EXPIRED)


class Purge:
    """The writer operation that deletes a finished handoff. It may be large, so it ends its batch."""

    __slots__ = ("_task", "future", "size")

    def __init__(self, future: asyncio.Future[bool], task: str) -> None:
        self.future = future
        self.size = BATCH_BYTES_MAX
        self._task = task

    def run(self, rows: Rows) -> bool:
        """See ``delete``."""
        return delete(rows, self._task)


def delete(rows: Rows, task: str) -> bool:
    """Deletes a finished handoff unless it has pending push notifications. Returns whether it is purged."""
    held = rows.held(task)
    decided = None if held.gist.push is Standing.OWED else decide_purge(held.view, task, held.terminal_seq)
    if decided is not None and (not held.view.purged or _forgotten(rows, task)):
        rows.bury(held, decided[0])
    return decided is not None


def _forgotten(rows: Rows, task: str) -> bool:
    """Removes the task's erasure marker. Returns whether it had one, and so still has a journal to delete."""
    return rows.connection.execute("DELETE FROM meta WHERE name = ?", (ERASED + task,)).rowcount > 0


def purge(writer: Writer, task: str) -> Coroutine[Any, Any, bool]:
    """Deletes a finished handoff through the writer. Returns whether it is purged.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    writer.submit(Purge(future, task))
    return answer(future)


async def over(reads: Reads, before_ms: int, limit: int) -> list[str]:
    """Returns client tasks that ended before ``before_ms`` and have no pending push notifications.

    The result has up to ``limit`` finished tasks, oldest first, followed by up to ``limit`` erased ones.
    """
    return await reads.run(
        lambda connection: [
            *connection.exec_driver_sql(_OVER, (before_ms, limit)).scalars(),
            *connection.exec_driver_sql(_ERASED, (before_ms, limit)).scalars(),
        ]
    )


def work_over(connection: sqlite3.Connection, before_ms: int) -> list[tuple[str, bool]]:
    """Returns the worker handoffs that ended before ``before_ms``, and whether each may be a dead letter."""
    ended = connection.execute(_WORK_OVER, (before_ms,))
    erased = connection.execute(_WORK_ERASED, (before_ms,))
    return [*((task, state in _GIVEN_UP) for task, state in ended), *((task, False) for (task,) in erased)]


def waits(entries: Sequence[Entry]) -> bool:
    """Returns whether the journal is a dead letter that has been neither retried nor discarded."""
    return given_up(entries) is not None and settled_by(entries) is None
