"""Blocking reads of journals, task views, message keys and the inbox, and the queries for sweeps and commands."""

from __future__ import annotations

from collections.abc import Collection
from functools import cache, partial
from typing import Any, NamedTuple

from sqlalchemy import BigInteger, Select, bindparam, case, cast, func, select, text, tuple_

from bridge.journal import Entry, Fence, Kind
from sidecar.base.errors import StoreCorrupt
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
from sidecar.store.postgres import shared
from sidecar.store.postgres.connection import Database, Row
from sidecar.store.postgres.rows import COLUMNS, HandoffState
from sidecar.store.postgres.schema import digest, handoffs, inbox, keys, tasks, totals
from sidecar.store.postgres.statements import SCHEMA, Statement, json_list, texts
from sidecar.store.sealing import opened
from sidecar.store.shared import read_whole

KEYS_MAX = 50
PIECE_BYTES = 8 << 20
UNLIMITED = 1 << 30
"""A limit that no journal or body reaches."""

_KINDS = {kind.value: kind for kind in Kind}

# The length of a body is known without reading it. A handoff without further entries still yields one row.
_ENTRIES = Statement(f"""
SELECT e.seq, fence_n, fence_session, kind, at, body_hash, prev, hash, body, tip_seq, terminal_seq, lost
FROM {SCHEMA}.handoffs h LEFT JOIN LATERAL (
    SELECT *, sum(coalesce(octet_length(body), 0)) OVER (ORDER BY seq) AS size FROM {SCHEMA}.entries
    WHERE handoff = h.id AND seq > CAST(:after AS bigint) ORDER BY seq LIMIT CAST(:limit AS bigint)
) e ON e.size <= CAST(:bytes_max AS bigint) OR e.seq = CAST(:after AS bigint) + 1
WHERE task = :task AND purged = :erased ORDER BY e.seq
""")

_VIEW = tasks.c["task", "tenant", "principal", "context_id", "state", "task_state", "status_at", "listed"]
_ONE_VIEW = Statement(select(*_VIEW, tasks.c.finished).where(tasks.c.task == bindparam("task")))

_HANDOFFS = select(handoffs.c.task, tasks.c.task_state, tasks.c.status_at, *COLUMNS).outerjoin(
    tasks, tasks.c.task == handoffs.c.task
)
_ONE_HANDOFF = Statement(_HANDOFFS.where(handoffs.c.task == bindparam("task")))
# The conditions of partial indexes are literal, or a prepared statement could not use them. These statements have
# no ORDER BY, which would tempt the planner to walk the index of all tasks.
_OPEN = Statement(_HANDOFFS.where(text("phase < 2 AND terminal_seq = 0 AND tip_seq > 0")))
_OF_OTHERS = f"""
(released OR tip_session <> ALL({texts("but_of")}) OR (promised_session = :promised AND tip_session <> :promised))
"""
_AT_WORK = Statement(_HANDOFFS.where(text("phase = 0 AND tip_seq > 0 AND NOT lost"), text(_OF_OTHERS)))

_KEYS = Statement(
    select(*keys.c["key_hash", "generation", "task", "intent", "answered"])
    .where(keys.c.key_hash == bindparam("key_hash"))
    .order_by(keys.c.generation.desc())
    .limit(bindparam("limit"))
)
_NAMED_KEYS = Statement(select(keys).where(text("starts_with(intent, 'named ')")))
_INBOX = Statement(select(*inbox.c["id", "task", "kind", "body"]).where(inbox.c.task == bindparam("task")))
_INBOX_WAITING = Statement(select(inbox.c.task).distinct().order_by(inbox.c.task))

_TASK_IDS = Statement(f"""
SELECT task FROM {SCHEMA}.handoffs WHERE task > :after AND tip_seq > 0
AND CASE WHEN :with_receivers THEN push > 0 AND NOT purged ELSE NOT purged OR ended_ms IS NOT NULL END
ORDER BY task LIMIT :limit
""")
_CALLERS = Statement(f"""
SELECT tenant, principal FROM (SELECT DISTINCT caller FROM {SCHEMA}.totals) c,
LATERAL (SELECT tenant, principal FROM {SCHEMA}.tasks WHERE listed AND caller = c.caller LIMIT 1) t
""")
_ENDED_WORK = Statement(f"""
SELECT task FROM {SCHEMA}.handoffs WHERE worker AND ended_ms IS NOT NULL AND NOT purged
ORDER BY ended_ms DESC, task
""")


@cache
def _list_statements(*, context: bool, state: bool, since: bool, paged: bool) -> tuple[Statement, Statement]:
    """Returns the statements for a page and for its total, given which filters a query has."""
    matching: list[Any] = [text("listed"), (tasks.c.context if context else tasks.c.caller) == bindparam("key")]
    if state:
        matching.append(tasks.c.task_state == bindparam("state"))
    if since:
        matching.append(tasks.c.status_at >= bindparam("since"))
    body = case((func.octet_length(tasks.c.finished) <= bindparam("body_max"), tasks.c.finished))
    page = select(*_VIEW, body).where(*matching).order_by(tasks.c.status_at.desc(), tasks.c.task.desc())
    if paged:
        cursor = tuple_(bindparam("at", type_=BigInteger), bindparam("task"))
        page = page.where(tuple_(tasks.c.status_at, tasks.c.task) < cursor)
    total: Select[int] = select(func.count()).select_from(tasks).where(*matching)
    if not context and not since:
        total = select(cast(func.sum(totals.c.tasks), BigInteger)).where(totals.c.caller == bindparam("key"))
        total = total.where(totals.c.task_state == bindparam("state")) if state else total
    return Statement(page.limit(bindparam("limit"))), Statement(total)


class JournalEnd(NamedTuple):
    """The last position of a journal, that of its terminal entry or 0, and whether it was stopped as damaged."""

    seq: int = 0
    terminal_seq: int = 0
    lost: bool = False


class Reads:
    """The reads of ``ports.Store`` and ``StoreInspector``, which describe them. Thread-safe."""

    def __init__(self, database: Database) -> None:
        self._run, self._fetch = database.run, partial(shared.fetch, database)

    def entries(
        self, task: str, after: int = 0, limit: int = 1000, bytes_max: int | None = None, *, erased: bool = False
    ) -> list[Entry]:
        """Returns entries after a position; with ``erased``, those that an erased journal has left."""
        found: list[Entry] = []
        while True:
            page, end = self.chunk(task, after, limit - len(found), bytes_max or PIECE_BYTES, erased=erased)
            found += page
            if bytes_max is not None or not page or len(found) >= limit or page[-1].seq >= end.seq:
                return found
            after = page[-1].seq

    def chunk(
        self, task: str, after: int, limit: int, bytes_max: int, *, erased: bool = False
    ) -> tuple[list[Entry], JournalEnd]:
        """Returns the entries that one statement reads, and the end of their journal."""
        end = JournalEnd()

        def read() -> list[Entry]:
            nonlocal end
            found, end = self._rows(task, after, limit, bytes_max, erased=erased)
            return found

        return read_whole(task, read, self._fetch, bytes_max), end

    def _rows(
        self, task: str, after: int, limit: int, bytes_max: int, *, erased: bool
    ) -> tuple[list[Entry], JournalEnd]:
        reach("store.before_read")
        rows = self._run(_ENTRIES, task=task, after=after, limit=limit, bytes_max=bytes_max, erased=erased)
        try:
            found = [
                Entry(
                    seq,
                    Fence(n, session),
                    _KINDS[kind],
                    at,
                    body_hash.hex(),
                    prev.hex(),
                    hash_.hex(),
                    opened(body),
                )
                for seq, n, session, kind, at, body_hash, prev, hash_, body, *_ in rows
                if seq is not None
            ]
        except KeyError as error:
            raise StoreCorrupt(f"task {task}: an entry after position {after} is damaged: {error}") from error
        return found, JournalEnd(*rows[0][-3:]) if rows else JournalEnd()

    def view(self, task: str) -> TaskView | None:
        return next((_view(row) for row in self._run(_ONE_VIEW, task=task)), None)

    def handoff_row(self, task: str) -> HandoffRow | None:
        return next(iter(_summaries(self._run(_ONE_HANDOFF, task=task))), None)

    def open_handoffs(self) -> list[HandoffRow]:
        return _summaries(self._run(_OPEN))

    def handoffs_at_work(self, but_of: Collection[str] = (), promised: str = "") -> list[HandoffRow]:
        return _summaries(self._run(_AT_WORK, but_of=json_list(but_of), promised=promised))

    def list_tasks(self, query: ListQuery, caller: Caller, body_max: int | None = None) -> ViewPage:
        context = () if query.context_id is None else (query.context_id,)
        page, total = _list_statements(
            context=bool(context), state=query.task_state is not None, since=query.status_after_ms is not None,
            paged=query.page_after is not None,
        )  # fmt: skip
        at, task = query.page_after or (0, "")
        key = digest(caller.tenant, caller.principal, *context)
        filters = {"key": key, "state": query.task_state, "since": query.status_after_ms}
        body_max = UNLIMITED if body_max is None else body_max
        rows = self._run(page, **filters, at=at, task=task, body_max=body_max, limit=query.page_size + 1)
        views, more = [_view(row) for row in rows[: query.page_size]], len(rows) > query.page_size
        count = self._run(total, **filters)[0][0] if more or query.page_after else 0
        return views, max(count or 0, len(rows)), (views[-1].status_at, views[-1].task_id) if more else None

    def keys(self, key_hash: str) -> list[KeyRow]:
        """Returns the last dispatches under a message key, or a context's last replies."""
        rows = self._run(_KEYS, key_hash=key_hash, limit=KEYS_MAX)
        if len(rows) == KEYS_MAX and not KeyRow(*rows[0]).intent:
            rows = self._run(_KEYS, key_hash=key_hash, limit=REPLY_KEYS_MAX)
        return [KeyRow(*row) for row in reversed(rows)]

    def inbox_take(self, task: str) -> list[InboxRow]:
        rows = sorted(self._run(_INBOX, task=task))
        return [InboxRow(id_, task, kind, opened(body)) for id_, _, kind, body in rows]

    def inbox_waiting(self) -> list[str]:
        return [task for (task,) in self._run(_INBOX_WAITING)]

    def named_keys(self) -> list[KeyRow]:
        return [KeyRow(*row) for row in self._run(_NAMED_KEYS)]

    def task_ids(self, after: str = "", limit: int = 1000, *, with_receivers: bool = False) -> list[str]:
        return [task for (task,) in self._run(_TASK_IDS, after=after, limit=limit, with_receivers=with_receivers)]

    def callers(self) -> list[Caller]:
        """Returns every caller that has a listed task."""
        return [Caller(*row) for row in self._run(_CALLERS)]

    def ended_work(self) -> list[str]:
        return [task for (task,) in self._run(_ENDED_WORK)]


def _view(row: Row) -> TaskView:
    columns: Row = (*row[:-1], opened(row[-1]))
    return TaskView(*columns)


def _summaries(rows: list[Row]) -> list[HandoffRow]:
    found = []
    for task, task_state, status_at, *columns in sorted(rows):
        state = HandoffState.from_row(columns)
        view, summary = state.view, state.summary
        found.append(
            HandoffRow(
                task, view, view.tip.fence.session, summary.released, state.terminal_seq > 0,
                summary.scan_state.value,
                task_state or "", status_at or 0,
            )
        )  # fmt: skip
    return found
