"""Erasure of a finished handoff's content: entry bodies, the final Task, the task view and the inbox.

``bridge.erasure`` decides which bodies stay. Afterwards writers and clients see the handoff as purged. Deleted
bytes are overwritten (``secure_delete``) and the WAL is truncated, so that the content cannot be recovered from
the files.
"""

from __future__ import annotations

import asyncio
import sqlite3
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

from bridge.erasure import NAMING, stays
from bridge.journal import Entry, Kind
from bridge.tombstone import Tombstone, bury, decide_purge
from sidecar.store import pieces
from sidecar.store.connect import connect
from sidecar.store.held import Held
from sidecar.store.kept import KEEP
from sidecar.store.reads import Reads
from sidecar.store.rows import Rows
from sidecar.store.schema import first_position, last_position
from sidecar.store.writer import BATCH_BYTES_MAX, Writer

ERASED = "erased "
"""Prefix of the ``meta`` key that holds an erased task's end time, so that retention still deletes its journal."""

_LAST = "SELECT at FROM entries WHERE position = ?"
_NAMING = f"""
SELECT position, kind, body FROM entries
WHERE position BETWEEN ? AND ? AND kind IN ({", ".join(f"'{kind}'" for kind in NAMING)})
"""  # noqa: S608


class Erase:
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

    def run(self, rows: Rows) -> bool:
        """Erases the handoff. Returns whether this store had anything to erase."""
        return erase(rows, self._stone)


def erase(rows: Rows, stone: Tombstone) -> bool:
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


def _emptied(rows: Rows, held: Held) -> int:
    """Removes the entry bodies of a journal and returns the time at which it ended (Unix time, ms)."""
    rows.flush_entries()
    connection, end = rows.connection, first_position(held.id, held.terminal_seq)
    bounds = first_position(held.id), last_position(held.id)
    naming = [
        (body, position)
        for position, kind, body in connection.execute(_NAMING, bounds)
        if stays(Kind(kind), ended=position > end)
    ]
    connection.execute("UPDATE entries SET body = NULL WHERE position BETWEEN ? AND ?", bounds)
    connection.executemany("UPDATE entries SET body = ? WHERE position = ?", naming)
    (over,) = connection.execute(_LAST, (end,)).fetchone()
    return int(over)


async def erased(writer: Writer, path: Path, stone: Tombstone) -> bool:
    """Erases a finished handoff and truncates the WAL. Returns whether the store had anything to erase.

    Raises:
        StoreError: the write failed or its outcome is unknown.
    """
    future: asyncio.Future[bool] = asyncio.get_running_loop().create_future()
    writer.submit(Erase(stone, future))
    done = await future
    if done:
        await asyncio.to_thread(clean_log, path)
    return done


def clean_log(path: Path) -> None:
    """Truncates the WAL, which otherwise keeps old content until it is overwritten.

    This is best effort. Continuous reads or writes can prevent it; later writes then overwrite the old content.
    """
    with suppress(sqlite3.Error):
        connection = connect(path, create=False)
        try:
            connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()
        finally:
            connection.close()


async def left(reads: Reads, task: str) -> Sequence[Entry]:
    """Returns the remaining entries of an erased journal, or no entries if the journal was not erased."""
    return await reads.run(lambda connection: pieces.left(pieces.driver(connection), task))
