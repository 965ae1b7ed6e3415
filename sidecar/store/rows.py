"""The working set of a write transaction: rows are read once, changed in memory and written in bulk.

sqlite3 releases the GIL on every statement, and under load each reacquisition can cost a switch interval. So
operations change rows in memory, and ``flush`` writes a batch of any size with a few multi-row statements. Cached
rows are dropped whenever another process has committed, so no decision uses a stale row.
"""

from __future__ import annotations

import sqlite3
from collections.abc import Iterable, Sequence
from typing import Any

from bridge.gist import TELLING
from bridge.journal import Entry, Fence, Kind
from bridge.quorum import VoterView
from sidecar.records import KeyRow, Riders, TaskView
from sidecar.store.bulk import Bulk
from sidecar.store.changes import Changes, Done
from sidecar.store.held import COLUMNS, LASTING, NOTHING, Held, flatten, held_of, to_write, told
from sidecar.store.heldback import HeldBack, Later
from sidecar.store.pieces import journal
from sidecar.store.schema import first_position, last_position

HELD_MAX = 4_000

_READ_HANDOFF = f"SELECT {COLUMNS} FROM handoffs WHERE task = ?"  # noqa: S608
_ENTRIES = Bulk("entries", "position, fence_n, fence_session, kind, at, body_hash, prev, hash, body")
_KINDS = {kind.value: kind for kind in TELLING}
_TELLING = f"""
SELECT position, kind FROM entries WHERE position BETWEEN ? AND ?
AND kind IN ({", ".join(f"'{name}'" for name in sorted(_KINDS))}) ORDER BY position
"""  # noqa: S608
_HANDOFFS = [Bulk("handoffs", COLUMNS, key="id", fixed=f"task{same}") for same in (f", {LASTING}", ", waits", "")]
"""Upserts indexed by the change level from ``to_write``. Omitting unchanged columns avoids index updates."""
_TASKS = Bulk(
    "tasks", "handoff, task, tenant, principal, context_id, state, task_state, status_at, listed", key="handoff"
)
_FINISHED = Bulk("finished", "handoff, body", key="handoff")
_KEYS = Bulk("keys", "key_hash, generation, task, intent, answered", key="key_hash, generation")


class Rows:
    """The writer's cache of handoff rows and the pending writes of its current transaction.

    Args:
        boot: the host's boot id. Grants from an earlier boot count as expired.
    """

    def __init__(self, boot: str) -> None:
        self._boot = boot
        self._connection: sqlite3.Connection | None = None
        self._version: int | None = None
        self._held: dict[str, Held] = {}
        self._next_id = 0
        self._held_back = HeldBack()
        self._clear()

    def _clear(self) -> None:
        self._dirty: dict[int, Held] = {}
        self._entries: list[Any] = []
        self._pending: dict[int, list[Entry]] = {}
        self._views: dict[int, TaskView] = {}
        self._keys: dict[tuple[str, int], KeyRow] = {}
        self._inbox_done: list[int] = []
        self._inbox_new: list[tuple[str, str, bytes]] = []
        self._due: dict[str, int] = {}
        self._touched: dict[str, None] = {}
        self._moved: dict[str, None] = {}
        self._done: list[tuple[str, Done]] = []
        self._urgent = False

    def begin(self, connection: sqlite3.Connection) -> bool:
        """Starts using a connection that has just begun its transaction.

        Returns:
            Whether another connection has committed since the last transaction. If so, the cache was cleared.
        """
        self._connection = connection
        (version,) = connection.execute("PRAGMA data_version").fetchone()
        changed = bool(version != self._version)
        if changed or len(self._held) > HELD_MAX:
            self._held.clear()
            self._next_id = 0
        self._version = version
        # The previous transaction is on disk.
        for task, committed in self._due.items():
            self._held_back.forget(task, committed)
        for held in self._dirty.values():
            if held.over:  # finished handoffs get no more writes, so free their memory
                self._held.pop(held.task, None)
        self._clear()
        return changed

    def forget(self) -> None:
        """Drops all cached rows and pending writes, after a failed transaction or a reconnect."""
        self._held.clear()
        self._next_id = 0
        self._version = None
        self._clear()

    @property
    def connection(self) -> sqlite3.Connection:
        """The connection whose transaction is open."""
        assert self._connection is not None, "outside of a transaction"
        return self._connection

    def held(self, task: str) -> Held:
        """Returns a handoff's state. An unknown handoff has an empty journal and row id 0."""
        held = self._held.get(task)
        if held is None:
            row = self.connection.execute(_READ_HANDOFF, (task,)).fetchone()
            if row is None:
                return Held(0, task, VoterView.empty(task), 0)
            held = self._held[task] = held_of(row, self._boot)
        return held

    def stored_hash(self, held: Held, seq: int) -> str | None:
        """Returns the hash of the entry at a position from 1 to the tip, or None if there is no entry."""
        pending = self._pending.get(held.id)
        if pending and seq >= pending[0].seq:
            return pending[seq - pending[0].seq].hash
        row = self.connection.execute(
            "SELECT hash FROM entries WHERE position = ?", (first_position(held.id, seq),)
        ).fetchone()
        return None if row is None else row[0].hex()

    def journal(self, held: Held) -> list[Entry]:
        """Returns a whole journal, including the entries added in this transaction."""
        self.flush_entries()
        return journal(self.connection, held.id)

    def put(self, held: Held, view: VoterView, add: Sequence[Entry] = (), cut_from: int | None = None) -> None:
        """Applies a voter's decision to a handoff, creating its row if it is new.

        Args:
            held: the handoff's state.
            view: the voter's state after the decision.
            add: the entries to append.
            cut_from: if set, entries from this position on are deleted first.

        Raises:
            ValueError, AttributeError: an entry is malformed; nothing was changed.
        """
        id_ = held.id or self._free_id()
        flat, telling = flatten(first_position(id_), add)
        gist, terminal_seq = held.gist, held.terminal_seq
        if cut_from is not None:
            self._cut(held, cut_from)
            gist, terminal_seq = told(NOTHING, 0, self._telling(held))
        if telling:
            gist, terminal_seq = told(gist, terminal_seq, telling)
        if held.id == 0:
            held.id = id_
            self._next_id = id_ + 1
            self._held[held.task] = held
        before = held.let_go
        held.view, held.terminal_seq, held.gist = view, terminal_seq, gist
        self._urgent |= held.let_go and not before
        self._dirty[id_] = held
        self._touched[held.task] = None
        self._done.append((held.task, Done(cut_from, add, view.committed)))
        if add:
            self._entries += flat
            self._pending.setdefault(id_, []).extend(add)

    def _free_id(self) -> int:
        if self._next_id == 0:
            (newest,) = self.connection.execute("SELECT coalesce(max(id), 0) FROM handoffs").fetchone()
            self._next_id = newest + 1
        return self._next_id

    def _cut(self, held: Held, first: int) -> None:
        self.flush_entries()
        self.connection.execute(
            "DELETE FROM entries WHERE position BETWEEN ? AND ?",
            (first_position(held.id, first), last_position(held.id)),
        )

    def _telling(self, held: Held) -> list[tuple[int, Kind]]:
        bounds = first_position(held.id), last_position(held.id)
        return [
            (position - bounds[0], _KINDS[kind]) for position, kind in self.connection.execute(_TELLING, bounds)
        ]

    def show(self, held: Held, view: TaskView) -> None:
        """Queues a write of the task view, unless it is unchanged."""
        if held.task_view != view:
            # A final Task may be large and is written only once, so it is not cached.
            held.task_view = view if view.finished is None else None
            self._views[held.id] = view

    def ride(self, held: Held, fence: Fence, seq: int, riders: Riders) -> None:
        """Applies a replicated append's riders: keys now, the view and inbox deletions once committed.

        Args:
            held: the handoff's state after the append.
            fence: the append's fence.
            seq: the position of the append's last entry.
            riders: the data sent with the append.
        """
        self.key(riders.keys)
        back, task, committed = self._held_back, held.task, held.view.committed
        back.under(task, fence)
        later = [Later(riders.view_seq, riders.view)] if riders.view is not None else []
        later += [Later(seq, None, riders.inbox)] if riders.inbox else []
        due = back.due(task, committed)
        if due:
            self._due[task] = committed
        for each in (*due, *later):
            if each.seq > committed:
                back.add(task, fence, each)
                continue
            self.inbox_done(each.inbox)
            if each.view is not None and each.seq > held.shown_seq:
                held.shown_seq = each.seq
                self._dirty[held.id] = held
                self.show(held, each.view)

    def bury(self, held: Held, view: VoterView, *, journal: bool = True) -> None:
        """Deletes a handoff's task view, final Task and (with ``journal``) entries. The voter's row stays."""
        if journal:
            self._cut(held, 1)
        for table in ("tasks", "finished"):
            self.connection.execute(f"DELETE FROM {table} WHERE handoff = ?", (held.id,))  # noqa: S608
        self._views.pop(held.id, None)
        held.view, held.task_view = view, None
        self._done.append((held.task, Done(1, (), 0)))
        self._dirty[held.id] = held

    def moved(self, held: Held) -> None:
        """Records that a replicated append advanced the committed position, so that subscribers are notified."""
        self._moved[held.task] = None

    def tell(self, changes: Changes, *, foreign: bool) -> None:
        """Adds this transaction's changes to ``changes``. Call it after the commit."""
        changes.tasks += self._touched
        changes.moved += self._moved
        changes.done += self._done
        changes.foreign |= foreign
        changes.urgent |= self._urgent

    def key(self, rows: Iterable[KeyRow]) -> None:
        """Queues an upsert of message keys."""
        for row in rows:
            self._keys[row.key_hash, row.generation] = row

    def inbox_put(self, task: str, kind: str, body: bytes) -> None:
        """Queues an insert into a handoff's inbox."""
        self._inbox_new.append((task, kind, body))
        self._urgent = True
        self._touched[task] = None

    def inbox_done(self, ids: Sequence[int]) -> None:
        """Queues the deletion of consumed inbox rows."""
        self._inbox_done += ids

    def flush(self) -> None:
        """Executes all pending writes, leaving the transaction ready to commit."""
        self.flush_entries()
        connection = self.connection
        rows: dict[Bulk, list[Any]] = {}
        for held in self._dirty.values():
            row, changed = to_write(held, self._boot)
            rows.setdefault(_HANDOFFS[changed], []).extend(row)
        for bulk, values in rows.items():
            bulk.run(connection, values)
        if views := self._views:
            _TASKS.run(connection, [value for id_, view in views.items() for value in _task_row(id_, view)])
            ended = [(id_, view.finished) for id_, view in views.items() if view.finished is not None]
            _FINISHED.run(connection, [value for row in ended for value in row])
        if self._keys:
            _KEYS.run(connection, [value for row in self._keys.values() for value in _key_row(row)])
        if self._inbox_done:
            connection.executemany("DELETE FROM inbox WHERE id = ?", [(id_,) for id_ in self._inbox_done])
        if self._inbox_new:
            connection.executemany("INSERT INTO inbox (task, kind, body) VALUES (?, ?, ?)", self._inbox_new)

    def flush_entries(self) -> None:
        """Writes the pending entries, so that later statements in this transaction see them."""
        _ENTRIES.run(self.connection, self._entries)
        self._entries = []
        self._pending = {}


def _task_row(id_: int, view: TaskView) -> tuple[Any, ...]:
    return (
        id_, view.task_id, view.tenant, view.principal, view.context_id, view.state, view.task_state,
        view.status_at, view.listed,
    )  # fmt: skip


def _key_row(row: KeyRow) -> tuple[Any, ...]:
    return row.key_hash, row.generation, row.task_id, row.intent, row.answered
