"""The rows that a write transaction reads and changes, cached and written in bulk."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple

from bridge.consensus.placement import MEMBERS
from bridge.consensus.quorum import VoterView
from bridge.journal import TERMINAL, Entry, Fence, Kind, Tip
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import SUMMARY_KINDS, HandoffSummary, fold_summary
from sidecar.base.records import AppendMetadata, KeyRow, TaskView
from sidecar.store.changes import Changes, JournalChange
from sidecar.store.sealing import opened, sealed
from sidecar.store.shared import stub_of
from sidecar.store.sqlite import shared
from sidecar.store.sqlite.entries import journal
from sidecar.store.sqlite.keys import unlock
from sidecar.store.sqlite.schema import first_position, last_position
from sidecar.store.sqlite.space import Need, Space

# -----------------------------------------------------------------------------------------------------------------
# The in-memory form of a ``handoffs`` row, and its conversion to and from the stored columns.


COLUMNS = (
    "id, task, promised_n, promised_session, tip_n, tip_session, tip_seq, tip_hash, committed, "
    "granted_n, granted_session, granted_until_ms, granted_boot, terminal_seq, purged, released, "
    "state, due, cancel, waits, shown_seq, push"
)

_NAMES = COLUMNS.split(", ")
_LASTING_FROM, _WAITS = _NAMES.index("terminal_seq"), _NAMES.index("waits")
LASTING = ", ".join(_NAMES[_LASTING_FROM:])
"""The trailing columns of a row. They summarise the handoff for sweeps, and most appends do not change them."""

ENDED = 2
EMPTY_SUMMARY = HandoffSummary()


@dataclass(slots=True)
class HandoffState:
    """One handoff's state as the current write transaction sees it.

    Attributes:
        id: the row id; 0 if there is no row yet.
        task: the task id.
        view: the voter's state.
        terminal_seq: the position of the terminal entry, or 0.
        summary: the summary of the journal that sweeps use.
        shown_seq: the journal position of the stored task view, or 0 if unknown.
        task_view: the task view that this process last wrote, or None if unknown.
        elsewhere: other hosts continue the journal. A commit here ends that: only voters learn of one.
        lasting: the stored values of the ``LASTING`` columns, or None if there is no row yet.
    """

    id: int
    task: str
    view: VoterView
    terminal_seq: int
    summary: HandoffSummary = EMPTY_SUMMARY
    shown_seq: int = 0
    task_view: TaskView | None = None
    elsewhere: bool = False
    lasting: tuple[Any, ...] | None = None

    @property
    def let_go(self) -> bool:
        """Whether the owner's release is committed. Until then no other sidecar can continue the handoff."""
        return self.summary.released and self.view.committed >= self.view.tip.seq

    @property
    def is_skipped_by_sweeps(self) -> bool:
        """Whether sweeps skip the handoff, because it is at rest or continues on another host."""
        return (self.elsewhere and not self.view.committed) or self.is_dormant

    @property
    def is_finished(self) -> bool:
        """Whether the handoff is purged, or has a committed end and no pending push notifications."""
        ended = 0 < self.terminal_seq <= self.view.committed and self.summary.push is not DeliveryStatus.PENDING
        return ended or self.view.purged

    @property
    def is_dormant(self) -> bool:
        """Whether the journal is fully committed and leaves no work or push notification pending."""
        return self.view.committed >= self.view.tip.seq and self.summary.is_dormant


def state_from_row(row: Sequence[Any], boot: str) -> HandoffState:
    """Builds a ``HandoffState`` from a stored row (all columns, in schema order)."""
    granted = Fence(row[9], row[10]) if row[9] is not None and row[12] == boot else None
    view = VoterView(
        promised=Fence(row[2], row[3]),
        tip=Tip(Fence(row[4], row[5]), row[6], row[7].hex()),
        committed=row[8],
        granted=granted,
        granted_until_ms=row[11] if granted else 0,
        purged=bool(row[14]),
    )
    summary = HandoffSummary(State(row[16]), bool(row[17]), bool(row[18]), bool(row[15]), DeliveryStatus(row[21]))
    state = HandoffState(row[0], row[1], view, row[13], summary, row[20])
    state.elsewhere = bool(row[19]) and not state.is_dormant and not state.is_finished
    state.lasting = tuple(row[_LASTING_FROM : len(_NAMES)])
    return state


def row_from_state(state: HandoffState, boot: str) -> tuple[Any, ...]:
    """Returns the row to store for a ``HandoffState`` (all columns, in schema order)."""
    view, summary = state.view, state.summary
    granted = view.granted
    return (
        state.id, state.task, *view.promised, *view.tip.fence, view.tip.seq, bytes.fromhex(view.tip.hash),
        view.committed, granted and granted.n, granted and granted.session, view.granted_until_ms,
        granted and boot, state.terminal_seq, view.purged,
        summary.released, summary.state.value, summary.due, summary.cancel,
        ENDED if state.is_finished else state.is_skipped_by_sweeps, state.shown_seq,
        summary.push.value,
    )  # fmt: skip


def to_write(state: HandoffState, boot: str) -> tuple[tuple[Any, ...], int]:
    """Returns the row to store and how much of it has changed, and updates ``state.lasting``.

    The level is 0 if no ``LASTING`` column changed, 1 if one did, and 2 if the row is new or ``waits`` changed,
    which also affects the sweep's index.
    """
    row = row_from_state(state, boot)
    before, state.lasting = state.lasting, row[_LASTING_FROM:]
    if before == state.lasting:
        return row, 0
    return row, 1 if before and before[_WAITS - _LASTING_FROM] == row[_WAITS] else 2


def flatten(base: int, add: Sequence[Entry]) -> tuple[list[Any], list[tuple[int, Kind]]]:
    """Returns the entries' column values in one flat list, and (seq, kind) of those that can change the summary.

    Args:
        base: the ``entries.position`` of the handoff's position 0.
        add: the entries to add.

    Raises:
        ValueError, AttributeError: an entry is malformed.
    """
    flat: list[Any] = []
    summary_entries: list[tuple[int, Kind]] = []
    for seq, fence, kind, at, body_hash, prev, digest, body in add:
        flat += (
            base + seq, fence.n, fence.session, kind.value, at,
            bytes.fromhex(body_hash), bytes.fromhex(prev), bytes.fromhex(digest), body,
        )  # fmt: skip
        if kind in SUMMARY_KINDS:
            summary_entries.append((seq, kind))
    return flat, summary_entries


def advance_summary(
    summary: HandoffSummary, terminal_seq: int, summary_entries: Sequence[tuple[int, Kind]]
) -> tuple[HandoffSummary, int]:
    """Returns a journal's summary and terminal position after applying more entries."""
    ends = (seq for seq, kind in summary_entries if kind in TERMINAL)
    return fold_summary(summary, [kind for _, kind in summary_entries]), terminal_seq or next(ends, 0)


# -----------------------------------------------------------------------------------------------------------------
# A buffer for task views and inbox deletions that wait until their entries are committed.
#
# A voter in a cluster stores entries before it knows that they are committed. The task view must not show data
# that a majority never had, and an inbox item must not be deleted for an entry that may still be truncated. So
# both wait in memory until a later append reports the commit.
#
# Buffered items belong to one fence; a later owner sends its own views and consumes the inbox itself. Losing the
# buffer is safe: task views are rebuilt on demand, and the owner recognises inbox items that it has already
# journalled.
#
# Only the writer thread uses the buffer. Items added by a failed transaction may stay, because they are still
# valid once their position is committed under that fence.


TASKS_MAX = 4_000
BYTES_MAX = 64 << 20
EACH_MAX = 8


class DeferredWrite(NamedTuple):
    """A task view or inbox deletion that waits for a journal position to be committed.

    Attributes:
        seq: the position to wait for.
        view: the task view at that position, or None if only inbox deletions wait.
        inbox: the ids of the inbox rows to delete.
    """

    seq: int
    view: TaskView | None
    inbox: tuple[int, ...] = ()


class DeferredWrites:
    """Buffers the ``DeferredWrite`` items of all tasks until their journal positions are committed."""

    def __init__(self) -> None:
        self._waiting: dict[str, tuple[Fence, list[DeferredWrite]]] = {}
        self._bytes = 0

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, task: str, fence: Fence, later: DeferredWrite) -> None:
        """Buffers a deferred write that arrived under a fence.

        If a task's view changes faster than its entries commit, the buffer keeps the oldest views, which are due
        next, and the newest one.
        """
        self.set_fence(task, fence)
        _, waiting = self._waiting.setdefault(task, (fence, []))
        if len(waiting) >= EACH_MAX:
            self._bytes -= _size(last := waiting.pop())
            later = later._replace(inbox=last.inbox + later.inbox)
        waiting.append(later)
        self._bytes += _size(later)
        while self._bytes > BYTES_MAX or len(self._waiting) > TASKS_MAX:
            self._drop(next(iter(self._waiting)))

    def set_fence(self, task: str, fence: Fence) -> None:
        """Records an append under a fence, dropping the task's items from any other fence."""
        buffered = self._waiting.get(task)
        if buffered is not None and buffered[0] != fence:
            self._drop(task)

    def committed_items(self, task: str, committed: int) -> list[DeferredWrite]:
        """Returns the items whose position is committed, oldest first. They stay buffered until ``forget``."""
        buffered = self._waiting.get(task)
        return [later for later in buffered[1] if later.seq <= committed] if buffered else []

    def forget(self, task: str, committed: int) -> None:
        """Drops the items up to ``committed``, once they have been written to disk."""
        buffered = self._waiting.get(task)
        if buffered is None:
            return
        fence, waiting = buffered
        left = [later for later in waiting if later.seq > committed]
        self._bytes -= sum(_size(later) for later in waiting if later.seq <= committed)
        if left:
            self._waiting[task] = (fence, left)
        else:
            del self._waiting[task]

    def _drop(self, task: str) -> None:
        _, waiting = self._waiting.pop(task)
        self._bytes -= sum(_size(later) for later in waiting)


def _size(later: DeferredWrite) -> int:
    view = later.view
    return 512 + (len(view.finished or b"") if view is not None else 0)


# -----------------------------------------------------------------------------------------------------------------
# Multi-row inserts.
#
# ``executemany`` releases the GIL once per row, and next to a busy event loop each reacquisition can cost a whole
# switch interval (thirty times fewer entries per second under load). A statement with many VALUES releases it
# once. Row counts are powers of two, so that all prepared statements fit in the driver's cache.


ROWS_MAX = 256
CACHE_BYTES_MAX = 1 << 20


class BulkInsert:
    """A prepared multi-row insert or upsert for one table.

    Args:
        table: the table name.
        columns: comma-separated column names, in the order of the values.
        key: the columns that identify a row. On a conflict the other columns are updated; without a key a conflict
            is an error.
        fixed: columns to leave out of the update, so that indexes on them alone are not rewritten.
    """

    def __init__(self, table: str, columns: str, key: str = "", fixed: str = "") -> None:
        names = [name.strip() for name in columns.split(",")]
        row = f"({', '.join('?' * len(names))})"
        keys = {name.strip() for name in f"{key},{fixed}".split(",")}
        others = ", ".join(f"{name} = excluded.{name}" for name in names if name not in keys)
        tail = f" ON CONFLICT ({key}) DO UPDATE SET {others}" if key else ""
        self._width, self._has_body = len(names), names[-1] == "body"
        sizes = [1 << power for power in reversed(range(ROWS_MAX.bit_length()))]
        self._statements = [
            (size, f"INSERT INTO {table} ({columns}) VALUES {', '.join([row] * size)}{tail}")  # noqa: S608
            for size in sizes
        ]

    def run(self, connection: sqlite3.Connection, values: list[Any]) -> None:
        """Inserts rows.

        Args:
            connection: a connection with an open transaction.
            values: the values of all rows, in one flat list.
        """
        start, end, width = 0, len(values), self._width
        if end <= width:  # fast path for at most one row, the usual case for a single caller
            if end:
                self._execute(connection, self._statements[-1][1], values)
            return
        for size, statement in self._statements:
            step = size * width
            while end - start >= step:
                self._execute(connection, statement, values[start : start + step])
                start += step

    def _execute(self, connection: sqlite3.Connection, statement: str, values: list[Any]) -> None:
        connection.execute(statement, values)
        if (
            self._has_body
            and sum(map(len, filter(None, values[self._width - 1 :: self._width]))) > CACHE_BYTES_MAX
        ):
            # A cached statement keeps a copy of its parameters until it gets others. These fail before any write,
            # because the first column is the rowid.
            with suppress(sqlite3.IntegrityError):
                connection.execute(statement, ["not a rowid"] * len(values))


# -----------------------------------------------------------------------------------------------------------------
# The working set of a write transaction: rows are read once, changed in memory and written in bulk.
#
# sqlite3 releases the GIL on every statement, and under load each reacquisition can cost a switch interval. So
# operations change rows in memory, and ``flush`` writes a batch of any size with a few multi-row statements.
# Cached rows are dropped whenever another process has committed, so no decision uses a stale row.


HELD_MAX = 4_000

_READ_HANDOFF = f"SELECT {COLUMNS} FROM handoffs WHERE task = ?"  # noqa: S608
ENTRIES = BulkInsert("entries", "position, fence_n, fence_session, kind, at, body_hash, prev, hash, body")
_KINDS = {kind.value: kind for kind in SUMMARY_KINDS}
_SUMMARY_ENTRIES = f"""
SELECT position, kind FROM entries WHERE position BETWEEN ? AND ?
AND kind IN ({", ".join(f"'{name}'" for name in sorted(_KINDS))}) ORDER BY position
"""  # noqa: S608
_HANDOFFS = [
    BulkInsert("handoffs", COLUMNS, key="id", fixed=f"task{same}") for same in (f", {LASTING}", ", waits", "")
]
"""Upserts indexed by the change level from ``to_write``. Omitting unchanged columns avoids index updates."""
_TASKS = BulkInsert(
    "tasks", "handoff, task, tenant, principal, context_id, state, task_state, status_at, listed", key="handoff"
)
_FINISHED = BulkInsert("finished", "handoff, body", key="handoff")
_KEYS = BulkInsert("keys", "key_hash, generation, task, intent, answered", key="key_hash, generation")


class RowCache:
    """The writer's cache of handoff rows and the pending writes of its current transaction.

    Args:
        boot: the host's boot id. Grants from an earlier boot count as expired.
        space: the store's disk space.

    Attributes:
        changes: what the current transaction has changed, to be reported once it is committed.
        declared: set by an operation that changes no handoff and may use the reserve, or that frees space.
    """

    def __init__(self, boot: str, space: Space) -> None:
        self._boot, self.space = boot, space
        self._connection: sqlite3.Connection | None = None
        self._version: int | None = None
        self._states: dict[str, HandoffState] = {}
        self._next_id = 0
        self._deferred = DeferredWrites()
        self._is_encrypted = False
        self._clear()

    def _clear(self) -> None:
        self._dirty: dict[int, HandoffState] = {}
        self._entries: list[Any] = []
        self._shared: list[tuple[int, str, bytes]] = []
        self._pending: dict[int, list[Entry]] = {}
        self._views: dict[int, TaskView] = {}
        self._keys: dict[tuple[str, int], KeyRow] = {}
        self._inbox_done: list[int] = []
        self._inbox_new: list[tuple[str, str, bytes]] = []
        self._due: dict[str, int] = {}
        self.changes = Changes()
        self.declared: Need | None = None

    def begin(self, connection: sqlite3.Connection) -> None:
        """Starts using a connection that has just begun its transaction.

        If another connection has committed since the last transaction, the cache is cleared.
        """
        self._connection = connection
        if self._version is None:
            self._is_encrypted = unlock(connection)
        (version,) = connection.execute("PRAGMA data_version").fetchone()
        changed = bool(version != self._version)
        if changed or len(self._states) > HELD_MAX:
            self._states.clear()
            self._next_id = 0
        self._version = version
        # The previous transaction is on disk.
        for task, committed in self._due.items():
            self._deferred.forget(task, committed)
        for state in self._dirty.values():
            if state.is_finished:  # finished handoffs get no more writes, so free their memory
                self._states.pop(state.task, None)
        self._clear()
        self.changes.foreign = changed

    def forget(self) -> None:
        """Drops all cached rows and pending writes, after a failed transaction or a reconnect."""
        self._states.clear()
        self._next_id = 0
        self._version = None
        self._clear()

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection whose transaction is open."""
        assert self._connection is not None, "outside of a transaction"
        return self._connection

    def state_of(self, task: str) -> HandoffState:
        """Returns a handoff's state. An unknown handoff has an empty journal and row id 0."""
        state = self._states.get(task)
        if state is None:
            row = self.connection.execute(_READ_HANDOFF, (task,)).fetchone()
            if row is None:
                return HandoffState(0, task, VoterView.empty(task), 0)
            state = self._states[task] = state_from_row(row, self._boot)
        return state

    def stored_hash(self, state: HandoffState, seq: int) -> str | None:
        """Returns the hash of the entry at a position from 1 to the tip, or None if there is no entry."""
        pending = self._pending.get(state.id)
        if pending and seq >= pending[0].seq:
            return pending[seq - pending[0].seq].hash
        row = self.connection.execute(
            "SELECT hash FROM entries WHERE position = ?", (first_position(state.id, seq),)
        ).fetchone()
        return None if row is None else row[0].hex()

    def journal(self, state: HandoffState) -> list[Entry]:
        """Returns a whole journal, including the entries added in this transaction."""
        self.flush_entries()
        return journal(self.connection, state.id)

    def put(
        self, state: HandoffState, view: VoterView, add: Sequence[Entry] = (), cut_from: int | None = None
    ) -> None:
        """Applies a voter's decision to a handoff, creating its row if it is new.

        Args:
            state: the handoff's state.
            view: the voter's state after the decision.
            add: the entries to append.
            cut_from: if set, entries from this position on are deleted first.

        Raises:
            ValueError, AttributeError: an entry is malformed; nothing was changed.
        """
        id_ = state.id or self._free_id()
        flat, summary_entries = flatten(first_position(id_), add)
        summary, terminal_seq = state.summary, state.terminal_seq
        if cut_from is not None:
            self._cut(state, cut_from)
            summary, terminal_seq = advance_summary(EMPTY_SUMMARY, 0, self._summary_kinds(state))
        if summary_entries:
            summary, terminal_seq = advance_summary(summary, terminal_seq, summary_entries)
        if state.id == 0:
            state.id = id_
            self._next_id = id_ + 1
            self._states[state.task] = state
        before = state.let_go
        state.view, state.terminal_seq, state.summary = view, terminal_seq, summary
        self.changes.urgent |= state.let_go and not before
        self._dirty[id_] = state
        self.changes.tasks.add(state.task)
        self.changes.done.append((state.task, JournalChange(cut_from, add, view.committed)))
        if add:
            # The member list has no content, and outlives every key.
            if self._is_encrypted and state.task != MEMBERS:
                width = len(flat) // len(add)
                flat[width - 1 :: width] = [sealed(each.body, each.kind) for each in add]
            self._share(add, flat)
            self._entries += flat
            self._pending.setdefault(id_, []).extend(add)

    def _share(self, add: Sequence[Entry], flat: list[Any]) -> None:
        """Puts stubs into the entries' column values, in place of the bodies that the store keeps once."""
        width = len(flat) // len(add)
        for at, entry in enumerate(add):
            if entry.kind is Kind.CALL and (stub := stub_of(entry)) is not None:
                self._shared.append((flat[at * width], entry.body_hash, flat[(at + 1) * width - 1]))
                flat[(at + 1) * width - 1] = stub

    def _stored(self, body: bytes) -> bytes:
        return sealed(body) if self._is_encrypted else body

    def _free_id(self) -> int:
        if self._next_id == 0:
            (newest,) = self.connection.execute("SELECT coalesce(max(id), 0) FROM handoffs").fetchone()
            self._next_id = newest + 1
        return self._next_id

    def _cut(self, state: HandoffState, first: int) -> None:
        self.flush_entries()
        self.connection.execute(
            "DELETE FROM entries WHERE position BETWEEN ? AND ?",
            (first_position(state.id, first), last_position(state.id)),
        )

    def _summary_kinds(self, state: HandoffState) -> list[tuple[int, Kind]]:
        bounds = first_position(state.id), last_position(state.id)
        return [
            (position - bounds[0], _KINDS[kind])
            for position, kind in self.connection.execute(_SUMMARY_ENTRIES, bounds)
        ]

    def show(self, state: HandoffState, view: TaskView) -> None:
        """Queues a write of the task view, unless it is unchanged."""
        if state.task_view != view:
            # A final Task may be large and is written only once, so it is not cached.
            state.task_view = view if view.finished is None else None
            self._views[state.id] = view

    def apply_metadata(self, state: HandoffState, fence: Fence, seq: int, append_metadata: AppendMetadata) -> None:
        """Applies a replicated append's metadata: keys now, the view and inbox deletions once committed.

        Args:
            state: the handoff's state after the append.
            fence: the append's fence.
            seq: the position of the append's last entry.
            append_metadata: the data sent with the append.
        """
        self.key(append_metadata.keys)
        deferred, task, committed = self._deferred, state.task, state.view.committed
        deferred.set_fence(task, fence)
        later = (
            [DeferredWrite(append_metadata.view_seq, append_metadata.view)]
            if append_metadata.view is not None
            else []
        )
        later += [DeferredWrite(seq, None, append_metadata.inbox)] if append_metadata.inbox else []
        due = deferred.committed_items(task, committed)
        if due:
            self._due[task] = committed
        for each in (*due, *later):
            if each.seq > committed:
                deferred.add(task, fence, each)
                continue
            self.inbox_done(each.inbox)
            if each.view is not None and each.seq > state.shown_seq:
                state.shown_seq = each.seq
                self._dirty[state.id] = state
                self.show(state, each.view)

    def delete_views(self, state: HandoffState, view: VoterView) -> None:
        """Deletes a handoff's task view and final Task. The voter's row stays; ``retention`` removes entries."""
        for table in ("tasks", "finished"):
            self.connection.execute(f"DELETE FROM {table} WHERE handoff = ?", (state.id,))  # noqa: S608
        self._views.pop(state.id, None)
        state.view, state.task_view = view, None
        self.changes.done.append((state.task, JournalChange(1, (), 0)))
        self._dirty[state.id] = state

    def key(self, rows: Iterable[KeyRow]) -> None:
        """Queues an upsert of message keys."""
        for row in rows:
            self._keys[row.key_hash, row.generation] = row

    def inbox_put(self, task: str, kind: str, body: bytes) -> int:
        """Queues an insert into a handoff's inbox, and returns 0: the item has no journal position yet.

        It waits there until the owner journals it and deletes it in the same transaction.
        """
        self._inbox_new.append((task, kind, self._stored(body)))
        self.changes.urgent = True
        self.changes.tasks.add(task)
        return 0

    def inbox_done(self, ids: Sequence[int]) -> None:
        """Queues the deletion of consumed inbox rows."""
        self._inbox_done += ids

    def space_need(self) -> Need:
        """Returns the kind of this transaction, which decides how much of the reserve it may use."""
        if self._inbox_new or not all(state.terminal_seq or state.view.purged for state in self._dirty.values()):
            return Need.ORDINARY
        if self.declared is not None:
            return self.declared
        return Need.ESSENTIAL if self._dirty else Need.ORDINARY

    def flush(self) -> None:
        """Executes all pending writes, leaving the transaction ready to commit."""
        self.flush_entries()
        connection = self.connection
        rows: dict[BulkInsert, list[Any]] = {}
        for state in self._dirty.values():
            row, changed = to_write(state, self._boot)
            rows.setdefault(_HANDOFFS[changed], []).extend(row)
        for bulk, values in rows.items():
            bulk.run(connection, values)
        if views := self._views:
            _TASKS.run(connection, [value for id_, view in views.items() for value in _task_row(id_, view)])
            ended = [
                (id_, self._stored(view.finished)) for id_, view in views.items() if view.finished is not None
            ]
            _FINISHED.run(connection, [value for row in ended for value in row])
        if self._keys:
            _KEYS.run(connection, [value for row in self._keys.values() for value in _key_row(row)])
        if self._inbox_done:
            connection.executemany("DELETE FROM inbox WHERE id = ?", [(id_,) for id_ in self._inbox_done])
        if self._inbox_new:
            connection.executemany("INSERT INTO inbox (task, kind, body) VALUES (?, ?, ?)", self._inbox_new)

    def flush_entries(self) -> None:
        """Writes the pending entries, so that later statements in this transaction see them."""
        ENTRIES.run(self.connection, self._entries)
        if self._shared:
            shared.add(self.connection, self._shared)
        self._entries, self._shared = [], []
        self._pending = {}


def _task_row(id_: int, view: TaskView) -> tuple[Any, ...]:
    return (
        id_, view.task_id, view.tenant, view.principal, view.context_id, view.state, view.task_state,
        view.status_at, view.listed,
    )  # fmt: skip


def view_from_row(row: Sequence[Any]) -> TaskView:
    """Converts a row of ``tasks``, without its id and followed by the final Task."""
    task, tenant, principal, context, state, task_state, status_at, listed, finished = row
    return TaskView(task, tenant, principal, context, state, task_state, status_at, bool(listed), opened(finished))


def key_from_row(row: Sequence[Any]) -> KeyRow:
    """Converts a row of ``keys``."""
    key_hash, generation, task, intent, answered = row
    return KeyRow(key_hash, generation, task, intent, bool(answered))


def _key_row(row: KeyRow) -> tuple[Any, ...]:
    return row.key_hash, row.generation, row.task_id, row.intent, row.answered
