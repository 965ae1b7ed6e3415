"""The whole content of a SQLite store, for copying it to another database."""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from sqlite3 import Connection
from typing import NamedTuple

from bridge.consensus.placement import MEMBERS
from bridge.journal import Entry
from bridge.jsontext import parse_stored
from bridge.lifecycle.work import GROUP
from sidecar.base.errors import ConfigError
from sidecar.base.records import KeyRow, TaskView
from sidecar.store.sealing import CLEAR_LEFT, KEY_USED, opened
from sidecar.store.sqlite import entries
from sidecar.store.sqlite.batch import COLUMNS, HandoffState, key_from_row, state_from_row, view_from_row
from sidecar.store.sqlite.connection import connect, translate_errors
from sidecar.store.sqlite.database import lock_exclusively
from sidecar.store.sqlite.keys import unlock
from sidecar.store.sqlite.retention import ERASED, REMOVING, UNSCRUBBED
from sidecar.store.sqlite.store import readable_path

_VIEW = """
SELECT task, tenant, principal, context_id, state, task_state, status_at, listed, body
FROM tasks LEFT JOIN finished USING (handoff) WHERE handoff = ?
"""
# Only a sidecar with peers keeps an incarnation.
_REPLICATED = (
    "SELECT 1 FROM handoffs WHERE task = ? OR committed < tip_seq UNION SELECT 1 FROM meta WHERE name = ?"
)


class DumpedHandoff(NamedTuple):
    """Everything that a store holds about one handoff.

    Attributes:
        state: the voter's row.
        entries: the journal; without most bodies if it was erased, and empty if it was purged.
        view: the task view, if any.
        inbox: the kinds and bodies of its inbox items, oldest first.
    """

    state: HandoffState
    entries: list[Entry]
    view: TaskView | None
    inbox: list[tuple[str, bytes]]

    @property
    def is_erased_work(self) -> bool:
        """Whether this is a worker's erased handoff. Its last entry, the order to erase, records that."""
        last = self.entries[-1].body if self.state.view.purged and self.entries else None
        return last is not None and parse_stored(last).get("group") == GROUP


class Dump:
    """Reads a store that no other process is using."""

    def __init__(self, path: Path, connection: Connection) -> None:
        self.path, self._connection = path, connection
        self.is_encrypted = unlock(connection)

    def handoffs(self) -> Iterator[DumpedHandoff]:
        """Yields every handoff, including tombstones."""
        read = self._connection.execute
        for row in read(f"SELECT {COLUMNS} FROM handoffs WHERE tip_seq > 0"):  # noqa: S608
            state = state_from_row(row, "")
            if state.view.purged:
                journal = entries.erased_entries(self._connection, state.task)
            else:
                journal = entries.entries(self._connection, state.task, 0, state.view.tip.seq)
            shown = read(_VIEW, (state.id,)).fetchone()
            view = shown and view_from_row(shown)
            inbox = read("SELECT kind, body FROM inbox WHERE task = ? ORDER BY id", (state.task,)).fetchall()
            yield DumpedHandoff(state, journal, view, [(kind, opened(body)) for kind, body in inbox])

    def message_keys(self) -> Iterator[list[KeyRow]]:
        """Yields the message keys, in pages."""
        cursor = self._connection.execute("SELECT key_hash, generation, task, intent, answered FROM keys")
        while rows := cursor.fetchmany(1000):
            yield [*map(key_from_row, rows)]

    def values(self) -> dict[str, str]:
        """Returns the kept values."""
        rows = self._connection.execute("SELECT name, value FROM meta")
        of_this_file = ERASED, REMOVING, UNSCRUBBED, KEY_USED, CLEAR_LEFT
        return {name: value for name, value in rows if not name.startswith(of_this_file)}


@contextmanager
def open_dump(url: str | Path) -> Iterator[Dump]:
    """Opens a store read-only, and keeps other processes from opening it during the block.

    Raises:
        StoreError: it is missing, unreadable or in use.
        ConfigError: it is one replica of a cluster.
    """
    path = readable_path(url)
    with ExitStack() as cleanup, translate_errors(f"reading the store {path}"):
        if os.access(path.parent, os.W_OK):  # otherwise it is a read-only copy
            cleanup.callback(lock_exclusively(path).close)
        connection = connect(path, readonly=True)
        cleanup.callback(connection.close)
        if connection.execute(_REPLICATED, (MEMBERS, "incarnation")).fetchone():
            message = f"{path} is one replica of a cluster, and may lack tasks or their last entries"
            raise ConfigError(message, "only the store of sidecars without peers can be copied")
        yield Dump(path, connection)
