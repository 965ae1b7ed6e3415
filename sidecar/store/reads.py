"""Reading a store, on connections of its own and never behind the writer.

Journals, the rows that GetTask and ListTasks use, message keys, the inbox, and what the supervisor sweeps. Every
answer is of committed entries only. This file must not write, and must not know what an entry means. The failure
it prevents: a read that waits for an fsync, or shows what is not durable.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, TypeVar

import orjson
from sqlalchemy import Connection, select, text

from bridge.journal import Entry, Tip
from bridge.quorum import VoterView
from sidecar.failpoints import reach
from sidecar.records import Caller, KeyRow, ListQuery, TaskView
from sidecar.store import lists
from sidecar.store.connect import ReadingConnections
from sidecar.store.faults import translated
from sidecar.store.held import held_of
from sidecar.store.pieces import driver, entries, piece
from sidecar.store.prefix import prefix
from sidecar.store.schema import HAS_JOURNAL, handoffs
from sidecar.store.statements import (
    AT_WORK_OF_OTHERS,
    HANDOFFS_AT_WORK,
    INBOX_OF_ONE,
    INBOX_WAITING,
    ONE_HANDOFF,
    OPEN_HANDOFFS,
)

READERS = 2
KEYS_MOST = 50

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class HandoffRow:
    """What the store knows of a handoff without reading its journal.

    Attributes:
        task: task id.
        voter: what the voter remembers: promised fence, tip, committed.
        owner: session that owns it: of the last entry's fence; "" before the first claim.
        released: its owner gave it up (``orphaned``) and nobody has claimed it since.
        terminal: a terminal entry is committed.
        state: the handoff's state, as a sweep sees it (``bridge.gist``): of all entries, committed or not.
        task_state: A2A's state of the task, "" if none.
        status_at: milliseconds since 1970 UTC of the last status, 0 if none.
        shown_seq: at a voter among several: position that the row for reads was made at, 0 if it has none.
    """

    task: str
    voter: VoterView
    owner: str
    released: bool
    terminal: bool
    state: str
    task_state: str
    status_at: int
    shown_seq: int = 0


@dataclass(frozen=True, slots=True)
class InboxRow:
    """Something that a non-owner received for a handoff: the owner folds it in, or its receiver claims.

    Attributes:
        id: to be named in the append that takes it in.
        task: task id.
        kind: what it is (``input``, ``cancel`` …).
        body: JSON text.
    """

    id: int
    task: str
    kind: str
    body: bytes


class Reads:
    """Read access to one store.

    Args:
        path: the database; it must exist.
        boot: the host's boot id (grants of an earlier boot do not count).
    """

    def __init__(self, path: Path, boot: str = "") -> None:
        self._path = path
        self._boot = boot
        self._connections = ReadingConnections(path, READERS)
        self._threads = ThreadPoolExecutor(READERS, thread_name_prefix="store-reader")

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        """Committed entries with a position greater than ``after``, at most ``limit``, in order.

        Args:
            task: task id.
            after: position.
            limit: how many at most.
            bytes_max: how much at most, at least one entry: then fewer than ``limit`` do not mean the end.
        """
        if bytes_max is not None:
            return (await self.run(lambda connection: piece(driver(connection), task, after, limit, bytes_max)))[0]
        return await self.run(lambda connection: entries(driver(connection), task, after, limit))

    async def prefix(self, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """A chunk of the journal up to exactly this tip, committed or not; None where that is not here."""
        return await self.run(lambda connection: _prefix(connection, self._boot, task, tip, after))

    async def view(self, task: str) -> TaskView | None:
        """The row that reads use, with the final Task once there is one."""
        return await self.run(lambda connection: _view(connection, task))

    async def handoff_row(self, task: str) -> HandoffRow | None:
        """The voter's row of a handoff; None for one it has never heard of."""
        rows = await self.run(lambda connection: _handoffs(connection, self._boot, ONE_HANDOFF, task=task))
        return rows[0] if rows else None

    async def open_handoffs(self) -> list[HandoffRow]:
        """All handoffs with entries and without a terminal one. Costs nothing per finished handoff."""
        return await self.run(lambda connection: _handoffs(connection, self._boot, OPEN_HANDOFFS))

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Open handoffs that are not waiting for a client or an operator. Costs nothing per waiting one.

        One of which something is not known to be committed waits for nobody: perhaps nobody living can tell, and
        whoever claims it learns it.

        Args:
            but_of: leave out what these sessions own and have not given up.
            promised: but not what this session was promised and wrote nothing of: that keeps others off.
        """
        if not but_of:
            return await self.run(lambda connection: _handoffs(connection, self._boot, HANDOFFS_AT_WORK))
        names = {"but_of": orjson.dumps([*but_of]).decode(), "promised": promised}
        return await self.run(lambda connection: _handoffs(connection, self._boot, AT_WORK_OF_OTHERS, **names))

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> lists.Page:
        """One page of a caller's tasks, newest status first.

        Args:
            query: filters.
            caller: whose.
            body_max: finished Tasks that are larger are left out (``finished`` is None), to be read one by one.

        Returns:
            The page, how many match in all, and the cursor of the next page (None on the last).
        """
        return await self.run(lambda connection: _page(connection, query, caller, body_max))

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """The last dispatches under a message key, oldest generation first.

        Some clients give all their messages one id: what they sent last year is nothing that anybody repeats.
        """
        return await self.run(lambda connection: _keys(connection, key_hash))

    async def inbox_take(self, task: str) -> list[InboxRow]:
        """What waits for a handoff, oldest first. It stays until an append names its ids."""
        rows = await self.run(lambda connection: _rows(connection, INBOX_OF_ONE, task=task))
        return [InboxRow(*row) for row in rows]

    async def inbox_waiting(self) -> list[str]:
        """Tasks for which something waits."""
        return [task for (task,) in await self.run(lambda connection: _rows(connection, INBOX_WAITING))]

    async def task_ids(self, after: str = "", limit: int = 1000, *, told: bool = False) -> list[str]:
        """Every handoff of which something is committed, by its id, in pages: for verification and export.

        With ``told`` only those that somebody is, or was, told of by push.
        """
        there = (handoffs.c.task > after) & (handoffs.c.committed > 0) & (handoffs.c.push >= int(told))
        there &= handoffs.c.purged == 0 if told else text(HAS_JOURNAL)
        statement = select(handoffs.c.task).where(there).order_by(handoffs.c.task).limit(limit)
        return await self.run(lambda connection: list(connection.execute(statement).scalars()))

    async def close(self) -> None:
        """Finish running reads and close."""
        await asyncio.to_thread(self._threads.shutdown)
        self._connections.close()

    async def run(self, read: Callable[[Connection], T]) -> T:
        """Run a reading function on a connection of the readers' threads."""
        return await asyncio.get_running_loop().run_in_executor(self._threads, self._reading, read)

    def _reading(self, read: Callable[[Connection], T]) -> T:
        reach("store.before_read")
        with translated(f"reading from {self._path}"), self._connections.of_this_thread() as connection:
            return read(connection)


# What every request asks is written out: building a statement costs ten times as much as running it.
_KEYS = """
SELECT key_hash, generation, task, intent, answered FROM keys WHERE key_hash = ? ORDER BY generation DESC LIMIT ?
"""
_ONE_VIEW = """
SELECT t.task, t.tenant, t.principal, t.context_id, t.state, t.task_state, t.status_at, t.listed, f.body
FROM handoffs h JOIN tasks t ON t.handoff = h.id LEFT JOIN finished f ON f.handoff = h.id WHERE h.task = ?
"""


def _keys(connection: Connection, key_hash: str) -> list[KeyRow]:
    rows = driver(connection).execute(_KEYS, (key_hash, KEYS_MOST)).fetchall()
    return [
        KeyRow(of, generation, task, intent, bool(answered))
        for of, generation, task, intent, answered in reversed(rows)
    ]


def _view(connection: Connection, task: str) -> TaskView | None:
    rows = driver(connection).execute(_ONE_VIEW, (task,)).fetchall()
    if not rows:
        return None
    id_, tenant, principal, context, state, task_state, status_at, listed, body = rows[0]
    return TaskView(id_, tenant, principal, context, state, task_state, status_at, bool(listed), body)


def _prefix(connection: Connection, boot: str, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
    with _snapshot(connection):
        rows = _handoffs(connection, boot, ONE_HANDOFF, task=task)
        view = rows[0].voter if rows else VoterView.empty(task)
        return prefix(driver(connection), view, task, tip, after)


@contextmanager
def _snapshot(connection: Connection) -> Iterator[None]:
    connection.exec_driver_sql("BEGIN")
    try:
        yield
    finally:
        connection.exec_driver_sql("COMMIT")


def _rows(connection: Connection, statement: str, **given: object) -> list[Any]:
    return driver(connection).execute(statement, given).fetchall()


def _handoffs(connection: Connection, boot: str, statement: str, **given: object) -> list[HandoffRow]:
    rows: list[HandoffRow] = []
    for *row, task_state, status_at in _rows(connection, statement, **given):
        held = held_of(row, boot)
        rows.append(
            HandoffRow(
                held.task, held.view, held.view.tip.fence.session, held.gist.released,
                0 < held.terminal_seq <= held.view.committed,
                held.gist.word.value, task_state or "", status_at or 0, held.shown_seq,
            )
        )  # fmt: skip
    return rows


def _page(connection: Connection, query: ListQuery, caller: Caller, body_max: int | None) -> lists.Page:
    with _snapshot(connection):  # the page and the total are of one
        return lists.page(connection, query, caller, body_max)
