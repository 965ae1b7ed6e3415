"""Removal of tasks: purging after the retention period, and erasure on request."""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Coroutine, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from bridge.deadletter import dead_letter_info, settled_by
from bridge.erasure import NAMING, keeps_body
from bridge.journal import Entry, Kind
from bridge.push import DeliveryStatus
from bridge.states import State
from bridge.tombstone import Tombstone, bury, decide_purge
from bridge.work import GROUP, PRINCIPAL
from sidecar.store.sqlite import entries
from sidecar.store.sqlite.batch import HandoffState, RowCache
from sidecar.store.sqlite.connection import connect
from sidecar.store.sqlite.operations import KEEP
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.schema import SEQ_BITS, first_position, last_position
from sidecar.store.sqlite.voter import answer
from sidecar.store.sqlite.writer import BATCH_BYTES_MAX, Writer

# -----------------------------------------------------------------------------------------------------------------
# Erasure of a finished handoff's content: entry bodies, the final Task, the task view and the inbox.
#
# ``bridge.erasure`` decides which bodies stay. Afterwards writers and clients see the handoff as purged. Deleted
# bytes are overwritten (``secure_delete``) and the WAL is truncated, so that the content cannot be recovered from
# the files.


ERASED = "erased "
"""Prefix of the ``meta`` key that holds an erased task's end time, so that retention still deletes its journal."""

_LAST = "SELECT at FROM entries WHERE position = ?"
_NAMING = f"""
SELECT position, kind, body FROM entries
WHERE position BETWEEN ? AND ? AND kind IN ({", ".join(f"'{kind}'" for kind in NAMING)})
"""  # noqa: S608


class EraseOp:
    """The writer operation that erases a handoff. It may be large, so it ends its batch.

    Args:
        stone: the handoff and the position at which its journal ended.
        future: receives the result after the commit.
    """

    __slots__ = ("_stone", "future", "size")

    def __init__(self, stone: Tombstone, future: asyncio.Future[bool]) -> None:
        self.future = future
        self.size = BATCH_BYTES_MAX
        self._stone = stone

    def run(self, rows: RowCache) -> bool:
        """Erases the handoff. Returns whether this store had anything to erase."""
        return erase(rows, self._stone)


def erase(rows: RowCache, stone: Tombstone) -> bool:
    """Erases a handoff in the open transaction. Returns whether this store had anything to erase."""
    held = rows.held(stone.task)
    if not held.id or held.view.purged:
        return False
    decided = decide_purge(held.view, stone.task, held.terminal_seq)
    if decided is not None:
        over = _emptied(rows, held)
        rows.bury(held, decided[0], journal=False)
        rows.connection.execute(KEEP, (ERASED + stone.task, str(over)))
    else:  # this replica lacks the end, and a partial journal proves nothing, so delete all of it
        rows.bury(held, bury(held.view, stone))
    rows.connection.execute("DELETE FROM inbox WHERE task = ?", (stone.task,))
    return True


def _emptied(rows: RowCache, held: HandoffState) -> int:
    """Removes the entry bodies of a journal and returns the time at which it ended (Unix time, ms)."""
    rows.flush_entries()
    connection, end = rows.connection, first_position(held.id, held.terminal_seq)
    bounds = first_position(held.id), last_position(held.id)
    naming = [
        (body, position)
        for position, kind, body in connection.execute(_NAMING, bounds)
        if keeps_body(Kind(kind), ended=position > end)
    ]
    connection.execute("UPDATE entries SET body = NULL WHERE position BETWEEN ? AND ?", bounds)
    connection.executemany("UPDATE entries SET body = ? WHERE position = ?", naming)
    (over,) = connection.execute(_LAST, (end,)).fetchone()
    return int(over)


async def erase_and_truncate(writer: Writer, path: Path, stone: Tombstone) -> bool:
    """Erases a finished handoff and truncates the WAL. Returns whether the store had anything to erase.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    writer.submit(EraseOp(stone, future))
    done = await future
    if done:
        await asyncio.to_thread(truncate_wal, path)
    return done


def truncate_wal(path: Path) -> None:
    """Truncates the WAL, which otherwise keeps old content until it is overwritten.

    This is best effort. Continuous reads or writes can prevent it; later writes then overwrite the old content.
    """
    with suppress(sqlite3.Error):
        connection = connect(path, create=False)
        try:
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        finally:
            connection.close()


async def remaining_entries(reads: Reads, task: str) -> Sequence[Entry]:
    """Returns the remaining entries of an erased journal, or no entries if the journal was not erased."""
    return await reads.run(lambda connection: entries.erased_entries(entries.driver(connection), task))


# -----------------------------------------------------------------------------------------------------------------
# Deletion of finished handoffs after their retention period.
#
# The entries, the task view and the final Task are deleted. A tombstone stays, and so do the message keys, which
# identify late retries. ``bridge.tombstone`` decides inside the deleting transaction.
#
# Sidecars purge only their clients' tasks. Worker handoffs are purged on an operator's command, which keeps dead
# letters until they are retried or discarded.


_OF_WORKERS = f"(t.principal = '{PRINCIPAL}' AND NOT t.listed)"
_IS_OVER = """
FROM handoffs h JOIN tasks t ON t.handoff = h.id
WHERE t.status_at < ? AND h.purged = 0 AND h.terminal_seq BETWEEN 1 AND h.committed
"""
_OVER = f"""
SELECT h.task {_IS_OVER} AND h.push != {DeliveryStatus.OWED.value} AND NOT {_OF_WORKERS}
ORDER BY t.status_at LIMIT ?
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


class PurgeOp:
    """The writer operation that deletes a finished handoff. It may be large, so it ends its batch."""

    __slots__ = ("_task", "future", "size")

    def __init__(self, future: asyncio.Future[bool], task: str) -> None:
        self.future = future
        self.size = BATCH_BYTES_MAX
        self._task = task

    def run(self, rows: RowCache) -> bool:
        """Deletes the handoff unless it has pending push notifications. Returns whether it is purged."""
        return delete(rows, self._task)


def delete(rows: RowCache, task: str) -> bool:
    """Deletes a finished handoff unless it has pending push notifications. Returns whether it is purged."""
    held = rows.held(task)
    decided = None if held.gist.push is DeliveryStatus.OWED else decide_purge(held.view, task, held.terminal_seq)
    if decided is not None and (not held.view.purged or _forgotten(rows, task)):
        rows.bury(held, decided[0])
    return decided is not None


def _forgotten(rows: RowCache, task: str) -> bool:
    """Removes the task's erasure marker. Returns whether it had one, and so still has a journal to delete."""
    return rows.connection.execute("DELETE FROM meta WHERE name = ?", (ERASED + task,)).rowcount > 0


def purge(writer: Writer, task: str) -> Coroutine[Any, Any, bool]:
    """Deletes a finished handoff through the writer. Returns whether it is purged.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    writer.submit(PurgeOp(future, task))
    return answer(future)


async def purgeable_tasks(reads: Reads, before_ms: int, limit: int) -> list[str]:
    """Returns client tasks that ended before ``before_ms`` and have no pending push notifications.

    The result has up to ``limit`` finished tasks, oldest first, followed by up to ``limit`` erased ones.
    """
    return await reads.run(
        lambda connection: [
            *connection.exec_driver_sql(_OVER, (before_ms, limit)).scalars(),
            *connection.exec_driver_sql(_ERASED, (before_ms, limit)).scalars(),
        ]
    )


def purgeable_work(connection: sqlite3.Connection, before_ms: int) -> list[tuple[str, bool]]:
    """Returns the worker handoffs that ended before ``before_ms``, and whether each may be a dead letter."""
    ended = connection.execute(_WORK_OVER, (before_ms,))
    erased = connection.execute(_WORK_ERASED, (before_ms,))
    return [*((task, state in _GIVEN_UP) for task, state in ended), *((task, False) for (task,) in erased)]


def is_open_dead_letter(entries: Sequence[Entry]) -> bool:
    """Returns whether the journal is a dead letter that has been neither retried nor discarded."""
    return dead_letter_info(entries) is not None and settled_by(entries) is None
