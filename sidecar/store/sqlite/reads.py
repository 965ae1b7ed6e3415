"""Read access to a store: journals, task views, message keys, the inbox and the queries for sweeps.

Reads use their own threads and read-only connections, so they never wait for the writer's fsync. They return only
committed entries, except where a method says otherwise.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

import orjson
from sqlalchemy import Connection, Select, and_, bindparam, or_, select, text
from sqlalchemy.dialects import sqlite

from bridge.consensus.quorum import VoterView
from bridge.journal import Entry, Tip
from bridge.lifecycle.queue import QueuePage, QueueQuery, QueueSize
from sidecar.base.failpoints import reach
from sidecar.base.records import (
    REPLY_KEYS_MAX,
    Caller,
    HandoffRow,
    InboxRow,
    KeyRow,
    ListQuery,
    TaskView,
    ViewPage,
)
from sidecar.store.sealing import opened
from sidecar.store.sqlite import queue, totals
from sidecar.store.sqlite.batch import key_from_row, state_from_row, view_from_row
from sidecar.store.sqlite.connection import ReadConnections
from sidecar.store.sqlite.entries import driver, entries, entry_chunk, erased_entries, prefix
from sidecar.store.sqlite.schema import AT_WORK, HAS_JOURNAL, LISTED, OPEN, handoffs, inbox, meta, tasks
from sidecar.store.threads import Threads

# -----------------------------------------------------------------------------------------------------------------
# Frequently used queries, compiled once to SQL with named parameters.
#
# Building a statement costs ten times as much as running it, and executing it through SQLAlchemy twice as much.


def _sql(statement: Select[Any]) -> str:
    return str(statement.compile(dialect=sqlite.dialect(paramstyle="named")))


_HANDOFFS = (
    select(handoffs, tasks.c.task_state, tasks.c.status_at)
    .outerjoin(tasks, tasks.c.handoff == handoffs.c.id)
    .order_by(handoffs.c.task)
)
ONE_HANDOFF = _sql(_HANDOFFS.where(text("handoffs.task = :task")))
# A handoff that was claimed but has no entries needs no work: its client has not been acknowledged yet.
_HAS_ENTRIES = text("handoffs.tip_seq > 0")
_AT_WORK = _HANDOFFS.where(and_(text(AT_WORK), _HAS_ENTRIES))
_OTHERS = or_(
    text("handoffs.released = 1"),
    text("handoffs.tip_session NOT IN (SELECT value FROM json_each(:but_of))"),
    and_(text("handoffs.promised_session = :promised"), text("handoffs.tip_session != :promised")),
)
OPEN_HANDOFFS = _sql(_HANDOFFS.where(and_(text(OPEN), _HAS_ENTRIES)))
HANDOFFS_AT_WORK = _sql(_AT_WORK)
AT_WORK_OF_OTHERS = _sql(_AT_WORK.where(_OTHERS))
_INBOX = select(inbox.c.id, inbox.c.task, inbox.c.kind, inbox.c.body)
INBOX_OF_ONE = _sql(_INBOX.where(text("inbox.task = :task")).order_by(inbox.c.id))
INBOX_WAITING = _sql(select(inbox.c.task).distinct().order_by(inbox.c.task))
_VALUE = _sql(select(meta.c.value).where(meta.c.name == bindparam("name")))
_KEYS = """
SELECT key_hash, generation, task, intent, answered FROM keys WHERE key_hash = :key_hash
ORDER BY generation DESC LIMIT :limit
"""
_NAMED_KEYS = "SELECT key_hash, generation, task, intent, answered FROM keys WHERE intent GLOB 'named *'"
_ONE_VIEW = """
SELECT t.task, t.tenant, t.principal, t.context_id, t.state, t.task_state, t.status_at, t.listed, f.body
FROM handoffs h JOIN tasks t ON t.handoff = h.id LEFT JOIN finished f ON f.handoff = h.id WHERE h.task = :task
"""


# -----------------------------------------------------------------------------------------------------------------
# Filtering and pagination of a caller's task list.
#
# Every message that names a context triggers a list query, so the SQL is assembled from constant strings: building
# SQLAlchemy expressions costs ten times as much as running the query. Values are always bound as parameters.


_COLUMNS = "task, tenant, principal, context_id, state, task_state, status_at, listed"
_NEWEST_FIRST = "ORDER BY status_at DESC, task DESC LIMIT ?"


class TaskFilter(NamedTuple):
    """A WHERE condition on ``tasks`` and its bound values."""

    condition: str
    values: tuple[str | int, ...]

    def and_where(self, condition: str, *values: str | int) -> TaskFilter:
        """Returns this condition combined with another by AND."""
        return TaskFilter(f"{self.condition} AND {condition}", (*self.values, *values))


def task_filter(query: ListQuery, caller: Caller) -> TaskFilter:
    """Returns the condition that selects the caller's matching tasks, ignoring pagination."""
    found = TaskFilter(f"{LISTED} AND tenant = ? AND principal = ?", (caller.tenant, caller.principal))
    if query.context_id is not None:
        found = found.and_where("context_id = ?", query.context_id)
    if query.task_state is not None:
        # A context is the narrower filter, and "+" keeps SQLite from using the index by state instead.
        found = found.and_where(
            "task_state = ?" if query.context_id is None else "+task_state = ?", query.task_state
        )
    if query.status_after_ms is not None:
        found = found.and_where("status_at >= ?", query.status_after_ms)
    return found


def page(connection: Connection, query: ListQuery, caller: Caller, body_max: int | None) -> ViewPage:
    """Implements ``Reads.list_tasks``."""
    whole = task_filter(query, caller)
    wanted = (
        whole if query.page_after is None else whole.and_where("(status_at, task) < (?, ?)", *query.page_after)
    )
    # SQLite gets a body's length without reading the body.
    body = "f.body" if body_max is None else f"CASE WHEN length(f.body) <= {body_max:d} THEN f.body END"
    statement = f"""
SELECT {_COLUMNS}, {body} FROM tasks LEFT JOIN finished f ON f.handoff = tasks.handoff
WHERE {wanted.condition} {_NEWEST_FIRST}
"""  # noqa: S608 - built from constants in this module
    with _snapshot(connection):  # the page and the total must be consistent
        rows = connection.exec_driver_sql(statement, (*wanted.values, query.page_size + 1)).all()
        views, more = [*map(view_from_row, rows[: query.page_size])], len(rows) > query.page_size
        total = len(views) if query.page_after is None and not more else _count(connection, query, caller)
    return views, total, (views[-1].status_at, views[-1].task_id) if more else None


def _count(connection: Connection, query: ListQuery, caller: Caller) -> int:
    unfiltered = query.context_id is None and query.status_after_ms is None
    if unfiltered and (total := totals.total(connection, caller, query.task_state)) is not None:
        return total
    whole = task_filter(query, caller)
    statement = f"SELECT count(*) FROM tasks WHERE {whole.condition}"  # noqa: S608
    return int(connection.exec_driver_sql(statement, whole.values).scalar_one())


# -----------------------------------------------------------------------------------------------------------------
# The read interface.


READERS = 2
KEYS_MAX = 50

T = TypeVar("T")


class Reads:
    """The read methods of ``ports.Store`` and ``StoreInspector``. Those protocols document them.

    Args:
        path: the database; it must exist.
        boot: the host's boot id (grants of an earlier boot do not count).
    """

    def __init__(self, path: Path, boot: str = "") -> None:
        self._path = path
        self._boot = boot
        self._connections = ReadConnections(path, READERS)
        self._threads = Threads(READERS, "store-reader")

    async def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None
    ) -> list[Entry]:
        if bytes_max is not None:
            return (
                await self.run(lambda connection: entry_chunk(driver(connection), task, after, limit, bytes_max))
            )[0]
        return await self.run(lambda connection: entries(driver(connection), task, after, limit))

    async def prefix(self, task: str, tip: Tip, after: int) -> tuple[Entry, ...] | None:
        """Returns a chunk of the journal that ends at ``tip``, committed or not; None if the store lacks it."""
        return await self.run(lambda connection: _prefix(connection, self._boot, task, tip, after))

    async def view(self, task: str) -> TaskView | None:
        """Returns a task's view, including the final Task once it has finished; None if there is none."""
        return next(map(view_from_row, await self._rows(_ONE_VIEW, task=task)), None)

    async def handoff_row(self, task: str) -> HandoffRow | None:
        rows = await self.run(lambda connection: _handoffs(connection, self._boot, ONE_HANDOFF, task=task))
        return rows[0] if rows else None

    async def open_handoffs(self) -> list[HandoffRow]:
        """Returns all handoffs that have entries but no committed end. Finished handoffs are not scanned."""
        return await self.run(lambda connection: _handoffs(connection, self._boot, OPEN_HANDOFFS))

    async def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        """Returns the handoffs that need an owner's attention. Waiting handoffs are not scanned.

        A handoff that waits for a client or an operator is still included if its last entries are not known to be
        committed: a new claim may be the only way to find out.

        Args:
            but_of: omit handoffs that these sessions own and have not released.
            promised: still include handoffs that were promised to this session but that it has not written to,
                because the promise blocks other sessions.
        """
        if not but_of:
            return await self.run(lambda connection: _handoffs(connection, self._boot, HANDOFFS_AT_WORK))
        names = {"but_of": orjson.dumps([*but_of]).decode(), "promised": promised}
        return await self.run(lambda connection: _handoffs(connection, self._boot, AT_WORK_OF_OTHERS, **names))

    async def queue_page(self, query: QueueQuery) -> QueuePage:
        return await self.run(lambda connection: queue.page(connection, query))

    async def queue_size(self, group: str) -> QueueSize:
        return await self.run(lambda connection: queue.size(connection, group))

    async def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        """Returns one page of a caller's tasks, newest status first.

        Final Tasks larger than ``body_max`` are omitted (``finished`` is None) and must be read individually.

        Returns:
            The page, the total number of matches, and the cursor of the next page (None on the last).
        """
        return await self.run(lambda connection: page(connection, query, caller, body_max))

    async def all_keys(self, key_hash: str) -> list[KeyRow]:
        """Returns ``keys``: one store misses none."""
        return await self.keys(key_hash)

    own_keys = all_keys

    async def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the last ``KEYS_MAX`` dispatches under a message key, oldest generation first.

        The limit exists because some clients use one id for all their messages; only recent ones are retried.
        A context's replies have ``REPLY_KEYS_MAX`` instead.
        """
        rows = await self._rows(_KEYS, key_hash=key_hash, limit=KEYS_MAX)
        if len(rows) == KEYS_MAX and not key_from_row(rows[0]).intent:
            rows = await self._rows(_KEYS, key_hash=key_hash, limit=REPLY_KEYS_MAX)
        return [*map(key_from_row, reversed(rows))]

    async def named_keys(self) -> list[KeyRow]:
        return [*map(key_from_row, await self._rows(_NAMED_KEYS))]

    async def inbox_take(self, task: str) -> list[InboxRow]:
        rows = await self._rows(INBOX_OF_ONE, task=task)
        return [InboxRow(id_, task, kind, opened(body)) for id_, _, kind, body in rows]

    async def inbox_waiting(self) -> list[str]:
        return [task for (task,) in await self._rows(INBOX_WAITING)]

    async def get_value(self, name: str) -> str | None:
        return next((value for (value,) in await self._rows(_VALUE, name=name)), None)

    async def value_names(self, prefix: str) -> set[str]:
        statement = select(meta.c.name).where(meta.c.name.startswith(prefix, autoescape=True))
        names = await self.run(lambda connection: list(connection.execute(statement).scalars()))
        return {name.removeprefix(prefix) for name in names}

    async def erased_entries(self, task: str) -> Sequence[Entry]:
        return await self.run(lambda connection: erased_entries(driver(connection), task))

    async def task_ids(self, after: str = "", limit: int = 1000, *, with_receivers: bool = False) -> list[str]:
        """Returns one page of the sorted ids of handoffs with committed entries, for verification and export.

        ``with_receivers`` selects only tasks that have or had a push notification receiver.
        """
        condition = (
            (handoffs.c.task > after) & (handoffs.c.committed > 0) & (handoffs.c.push >= int(with_receivers))
        )
        condition &= handoffs.c.purged == 0 if with_receivers else text(HAS_JOURNAL)
        statement = select(handoffs.c.task).where(condition).order_by(handoffs.c.task).limit(limit)
        return await self.run(lambda connection: list(connection.execute(statement).scalars()))

    async def close(self) -> None:
        """Waits for running reads and closes the connections."""
        await self._threads.close()
        self._connections.close()

    async def run(self, read: Callable[[Connection], T]) -> T:
        """Runs a read function in a reader thread, with a read-only connection."""
        return await self._threads.run(self._run_read, read)

    async def _rows(self, statement: str, **parameters: object) -> list[Any]:
        return await self.run(lambda connection: driver(connection).execute(statement, parameters).fetchall())

    def _run_read(self, read: Callable[[Connection], T]) -> T:
        reach("store.before_read")
        return self._connections.run(read)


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


def _handoffs(connection: Connection, boot: str, statement: str, **parameters: object) -> list[HandoffRow]:
    rows: list[HandoffRow] = []
    for *row, task_state, status_at in driver(connection).execute(statement, parameters).fetchall():
        state = state_from_row(row, boot)
        rows.append(
            HandoffRow(
                state.task, state.view, state.view.tip.fence.session, state.summary.released,
                0 < state.terminal_seq <= state.view.committed,
                state.summary.scan_state.value, task_state or "", status_at or 0, state.shown_seq,
            )
        )  # fmt: skip
    return rows
