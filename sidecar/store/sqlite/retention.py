"""Removal of tasks: purging after the retention period, and erasure on request."""

from __future__ import annotations

import sqlite3
import time
from collections.abc import Callable, Generator, Sequence
from contextlib import suppress
from functools import partial
from typing import Any, Final

from sqlalchemy import Connection

from bridge.consensus.quorum import VoterView
from bridge.consensus.tombstone import Tombstone, adopt_tombstone, decide_purge
from bridge.journal import Kind
from bridge.lifecycle.erasure import keeps_body
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from bridge.lifecycle.work import GROUP, PRINCIPAL
from sidecar.base.errors import ErasurePending
from sidecar.store.sqlite import shared
from sidecar.store.sqlite.batch import ENTRIES, HandoffState, RowCache
from sidecar.store.sqlite.operations import KEEP
from sidecar.store.sqlite.schema import OPEN, SEQ_BITS, first_position, last_position, opened
from sidecar.store.sqlite.space import Need
from sidecar.store.sqlite.writer import BATCH_BYTES_MAX, Operation, Writer

# -----------------------------------------------------------------------------------------------------------------
# Removal in pieces, so that it needs little free space and other writes do not wait for it.
#
# The first transaction turns the handoff into a tombstone, and records in ``meta`` where the work on its entries
# continues. Any process can finish it after a crash. The freed pages then go back to the file system.


ERASED: Final = "erased "
"""Prefix of the ``meta`` key that holds an erased task's end time, so that retention still deletes its journal."""

REMOVING: Final = "removing "
"""Prefix of the ``meta`` key that holds the first position that is not deleted or erased yet."""

UNSCRUBBED: Final = "unscrubbed "
"""Prefix of the ``meta`` key that marks an erased task until the WAL has been emptied after its erasure."""

READERS_S, READERS_POLL_S = 2.0, 0.02
"""How long an erasure waits for readers to leave the WAL. After that, a sidecar's ``DiskWatch`` keeps trying."""

_ENTRY_BYTES = 200
_GET_VALUE, _FORGET = "SELECT value FROM meta WHERE name = ?", "DELETE FROM meta WHERE name = ?"
_UNFINISHED = f"SELECT substr(name, {len(REMOVING) + 1}), value FROM meta WHERE name GLOB '{REMOVING}*' LIMIT 1"  # noqa: S608
_UNSCRUBBED = f"SELECT name FROM meta WHERE name GLOB '{UNSCRUBBED}*'"  # noqa: S608
_SIZES = f"""
SELECT position, length(body) + {shared.SIZE} FROM entries WHERE position BETWEEN ? AND ? ORDER BY position
"""  # noqa: S608
_BEFORE_END, _AFTER_END = (
    ", ".join(f"'{kind}'" for kind in Kind if keeps_body(kind, ended=ended)) for ended in (False, True)
)
_ERASED_ROWS = f"""
SELECT position, fence_n, fence_session, kind, at, body_hash, prev, hash,
    CASE WHEN iif(position > ?, kind IN ({_AFTER_END}), kind IN ({_BEFORE_END})) THEN body END
FROM entries WHERE position BETWEEN ? AND ?
"""  # noqa: S608


Steps = Generator[Operation, Any, bool]
"""A removal. It yields its steps, and is sent the result of each once that is committed."""


async def carry_out(writer: Writer, steps: Steps) -> bool:
    """Runs a removal through the writer, and returns its result.

    Raises:
        StoreError: a write failed or its outcome is unknown.
    """
    result = None
    while True:
        try:
            step = steps.send(result)
        except StopIteration as end:
            return bool(end.value)
        result = await writer.submit(step, BATCH_BYTES_MAX)  # a step may be large, so it ends its batch


def carry_out_blocking(run: Callable[[Operation], Any], steps: Steps) -> None:
    """Runs a removal with a function that commits one step and returns its result."""
    with suppress(StopIteration):
        step = next(steps)
        while True:
            step = steps.send(run(step))


def tidy_op(*, fully: bool = False) -> Steps:
    """Finishes all begun removals and shrinks the file; see ``Space.shrink``."""
    while (yield partial(_piece, fully=fully)):
        pass
    return True


def _piece(rows: RowCache, *, fully: bool = False) -> bool:
    """Does one piece of the work that removals have left. Returns whether there may be more."""
    connection, rows.declared = rows.connection, Need.FREEING
    unfinished = connection.execute(_UNFINISHED).fetchone()
    if unfinished is None:
        return rows.space.shrink(connection, fully=fully)
    task, first = unfinished[0], int(unfinished[1])
    state, erasing = rows.state_of(task), connection.execute(_GET_VALUE, (ERASED + task,)).fetchone() is not None
    size, last = 0, last_position(state.id)
    for position, length in connection.execute(_SIZES, (first, last)):
        if size > rows.space.piece_bytes:
            last = position - 1
            break
        size += _ENTRY_BYTES + (length or 0)
    # Erased entries are written again, because emptying them in place would leave each with a page of its own.
    end = first_position(state.id, state.terminal_seq)
    left = connection.execute(_ERASED_ROWS, (end, first, last)).fetchall() if erasing else []
    with rows.space.deleting(connection, overwrite=erasing):
        connection.execute("DELETE FROM entries WHERE position BETWEEN ? AND ?", (first, last))
    ENTRIES.run(connection, [value for row in left for value in row])
    if last < last_position(state.id):
        connection.execute(KEEP, (REMOVING + task, str(last + 1)))
    else:
        connection.execute(_FORGET, (REMOVING + task,))
    return True


def _start_purge(rows: RowCache, state: HandoffState, tombstone: VoterView, *, overwrite: bool) -> None:
    """Turns a handoff into a tombstone, and removes the first piece of its entries."""
    rows.flush_entries()
    with rows.space.deleting(rows.connection, overwrite=overwrite):
        rows.delete_views(state, tombstone)
    rows.connection.execute(KEEP, (REMOVING + state.task, str(first_position(state.id))))
    _piece(rows)


# -----------------------------------------------------------------------------------------------------------------
# Erasure of a finished handoff's content: entry bodies, the final Task, the task view and the inbox.
#
# ``bridge.lifecycle.erasure`` decides which bodies stay. Afterwards writers and clients see the handoff as purged.
# Deleted bytes are overwritten or cut off the file, and the WAL is truncated, so that the content cannot be
# recovered from the files.


def erase_op(tombstone: Tombstone) -> Steps:
    """Erases a finished handoff, or finishes its erasure. The result is whether there was anything to do.

    Raises:
        ErasurePending: a reader keeps the content in the files.
    """
    if not (yield partial(_erase, tombstone=tombstone)):
        return False
    deadline = time.monotonic() + READERS_S
    while not (yield from scrub_op()):
        if time.monotonic() > deadline:
            raise ErasurePending(
                f"task {tombstone.task} is deleted, but its content is still in the store's file or its WAL, "
                "because a reader keeps a transaction open",
                "end that reader, such as a backup or an sqlite3 shell, and repeat the command to confirm; a "
                "running sidecar finishes the erasure by itself",
            )
        yield _let_readers_leave
    return True


def scrub_op() -> Steps:
    """Finishes all removals, and tries once to empty the WAL. The result is whether that has happened."""
    marks = yield _marks  # first: these erasures have begun, so the tidying finishes them
    yield from tidy_op(fully=bool(marks))
    if not marks:  # otherwise the tidying has requested it
        yield _request_truncation
    return bool((yield partial(_unmark_if_truncated, marks=marks)))


def _erase(rows: RowCache, tombstone: Tombstone) -> bool:
    state = rows.state_of(tombstone.task)
    mark = UNSCRUBBED + tombstone.task
    if not state.id or state.view.purged:
        return rows.connection.execute(_GET_VALUE, (mark,)).fetchone() is not None
    rows.connection.execute(KEEP, (mark, ""))
    decided = decide_purge(state.view, tombstone.task, state.terminal_seq)
    if decided is not None:
        rows.flush_entries()
        end = first_position(state.id, state.terminal_seq)
        (ended_at,) = rows.connection.execute("SELECT at FROM entries WHERE position = ?", (end,)).fetchone()
        rows.connection.execute(KEEP, (ERASED + tombstone.task, str(ended_at)))
    # If this replica lacks the end, all of its journal is deleted, because a partial one proves nothing.
    _start_purge(rows, state, decided[0] if decided else adopt_tombstone(state.view, tombstone), overwrite=True)
    rows.connection.execute("DELETE FROM inbox WHERE task = ?", (tombstone.task,))
    return True


def _marks(rows: RowCache) -> list[tuple[str]]:
    rows.declared = Need.FREEING
    return rows.connection.execute(_UNSCRUBBED).fetchall()


def _request_truncation(rows: RowCache) -> None:
    rows.declared = Need.FREEING
    rows.space.request_truncation()


def _let_readers_leave(rows: RowCache) -> None:
    rows.declared = Need.FREEING
    time.sleep(READERS_POLL_S)  # no commit meanwhile


def _unmark_if_truncated(rows: RowCache, marks: Sequence[tuple[str]]) -> bool:
    rows.declared = Need.FREEING
    if rows.space.is_truncated:
        rows.connection.executemany(_FORGET, marks)
    return rows.space.is_truncated


# -----------------------------------------------------------------------------------------------------------------
# Deletion of finished handoffs after their retention period.
#
# The entries, the task view and the final Task are deleted. A tombstone stays, and so do the message keys, which
# identify late retries. ``bridge.consensus.tombstone`` decides inside the deleting transaction.
#
# Sidecars purge only their clients' tasks. Worker handoffs are purged on an operator's command, which keeps dead
# letters until they are retried or discarded.


_OF_WORKERS = f"(t.principal = '{PRINCIPAL}' AND NOT t.listed)"
_IS_ENDED = """
FROM handoffs h JOIN tasks t ON t.handoff = h.id
WHERE t.status_at < ? AND h.purged = 0 AND h.terminal_seq BETWEEN 1 AND h.committed
"""
_OPEN_CONTEXTS = f"""
SELECT tenant, principal, context_id FROM handoffs CROSS JOIN tasks ON tasks.handoff = handoffs.id
WHERE {OPEN} AND context_id != ''
"""  # noqa: S608
_ENDED_TASKS = f"""
SELECT h.task {_IS_ENDED} AND h.push != {DeliveryStatus.PENDING.value} AND NOT {_OF_WORKERS}
AND (t.tenant, t.principal, t.context_id) NOT IN ({_OPEN_CONTEXTS})
ORDER BY t.status_at LIMIT ?
"""
_ENDED_WORK = f"SELECT h.task, h.state {_IS_ENDED} AND {_OF_WORKERS} ORDER BY t.status_at"
# An erased handoff has no task view. Its last entry, the erase order, records whether it was a worker's.
_ERASED_OF_WORKERS = f"""
EXISTS (SELECT 1 FROM handoffs h JOIN entries e ON e.position = (h.id << {SEQ_BITS}) + h.tip_seq
WHERE h.task = substr(meta.name, {len(ERASED) + 1})
AND json_extract(CAST({opened("e.body")} AS TEXT), '$.group') = '{GROUP}')
"""  # noqa: S608
_IS_ERASED = f"""
SELECT substr(name, {len(ERASED) + 1}) FROM meta WHERE name GLOB '{ERASED}*' AND CAST(value AS INTEGER) < ?
"""  # noqa: S608
_ERASED = f"{_IS_ERASED} AND NOT {_ERASED_OF_WORKERS} LIMIT ?"
_WORK_ERASED = f"{_IS_ERASED} AND {_ERASED_OF_WORKERS}"
_DEAD_LETTER_STATES = (State.FAILED, State.EXPIRED)


def purge_op(task: str, tombstone: Tombstone | None = None) -> Steps:
    """Deletes a finished handoff unless it has pending push notifications. The result is whether it is purged.

    With another voter's ``tombstone``, it also deletes a copy that lacks the end.
    """
    purged, more = yield partial(_delete, task=task, tombstone=tombstone)
    if more:
        yield from tidy_op()
    return bool(purged)


def _delete(rows: RowCache, task: str, tombstone: Tombstone | None = None) -> tuple[bool, bool]:
    """Begins a deletion. Returns whether the handoff is purged, and whether there is more to do."""
    state = rows.state_of(task)
    decided = (
        None
        if state.summary.push is DeliveryStatus.PENDING
        else decide_purge(state.view, task, state.terminal_seq)
    )
    if decided is None and tombstone is not None and state.id:
        decided = adopt_tombstone(state.view, tombstone), tombstone
    # An erased handoff is a tombstone already, but still has a journal to delete.
    if decided is None or (state.view.purged and not rows.connection.execute(_FORGET, (ERASED + task,)).rowcount):
        return decided is not None, False
    _start_purge(rows, state, decided[0], overwrite=False)
    return True, _piece(rows)


def purgeable_tasks(before_ms: int, limit: int, connection: Connection) -> list[str]:
    """Returns client tasks that ended before ``before_ms``, owe no notification, and are in no open context.

    The result has up to ``limit`` finished tasks, oldest first, followed by up to ``limit`` erased ones.
    """
    return [
        *connection.exec_driver_sql(_ENDED_TASKS, (before_ms, limit)).scalars(),
        *connection.exec_driver_sql(_ERASED, (before_ms, limit)).scalars(),
    ]


def purgeable_work(connection: sqlite3.Connection, before_ms: int) -> list[tuple[str, bool]]:
    """Returns the worker handoffs that ended before ``before_ms``, and whether each may be a dead letter."""
    ended = connection.execute(_ENDED_WORK, (before_ms,))
    erased = connection.execute(_WORK_ERASED, (before_ms,))
    return [
        *((task, state in _DEAD_LETTER_STATES) for task, state in ended),
        *((task, False) for (task,) in erased),
    ]
