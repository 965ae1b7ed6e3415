"""Turns a store's encryption on, and seals the content that it has from before (``store.sealing``)."""

from __future__ import annotations

import sqlite3
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

from bridge.consensus.placement import MEMBERS
from sidecar.base.errors import StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.records import Encryption
from sidecar.store.sealing import CLEAR_LEFT, ENDS, REVISION_ENDS, current_key, opened, sealed, weak_marks
from sidecar.store.shared import STUB_BEGINS
from sidecar.store.sqlite.connection import connect, translate_errors
from sidecar.store.sqlite.database import lock_exclusively, one_at_a_time, prepare
from sidecar.store.sqlite.keys import keys_used
from sidecar.store.sqlite.operations import KEEP
from sidecar.store.sqlite.schema import SEQ_BITS

BATCH_ROWS, BATCH_BYTES = 1000, 8 << 20

_HAS_CONTENT = f"""
position >> {SEQ_BITS} NOT IN (SELECT id FROM handoffs WHERE task = '{MEMBERS}')
AND NOT (kind = 'call' AND substr(body, 1, {len(STUB_BEGINS)}) = x'{STUB_BEGINS.hex()}')
"""  # noqa: S608
_TABLES = {
    "entries": ("kind", _HAS_CONTENT), "shared_bodies": ("'call'", "1"), "finished": ("''", "1"),
    "inbox": ("''", "1"),
}  # fmt: skip
"""The tables with a ``body``, each with the SQL for a row's kind and for whether it is sealed."""


def state(path: Path) -> Encryption:
    """Returns how much of a store is encrypted. It needs no key, and a missing store counts as ``OFF``."""
    if not path.exists():
        return Encryption.OFF
    with translate_errors(f"reading the store {path}"), closing(connect(path, readonly=True)) as connection:
        if not keys_used(connection):
            return Encryption.OFF
        is_partial = connection.execute("SELECT 1 FROM meta WHERE name = ?", (CLEAR_LEFT,)).fetchone()
        return Encryption.PARTIAL if is_partial else Encryption.WHOLE


def turn_on(path: Path) -> None:
    """Makes every later write encrypted. Raises ``StoreUnavailable`` if a process could still write in clear."""
    prepare(path, alone=True)
    with translate_errors(f"encrypting the store {path}"), one_at_a_time(path):
        if state(path) is not Encryption.OFF:
            return
        with closing(lock_exclusively(path)), closing(connect(path, create=False)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            connection.execute("UPDATE alembic_version SET version_num = version_num || ?", (REVISION_ENDS,))
            connection.execute(KEEP, (current_key(), ""))
            if connection.execute("SELECT 1 FROM handoffs UNION ALL SELECT 1 FROM inbox LIMIT 1").fetchall():
                connection.execute(KEEP, (CLEAR_LEFT, ""))
            connection.execute("COMMIT")


def seal_rest(path: Path) -> Iterator[float]:
    """Seals what is in clear or under a comment, and yields the share done. It can be repeated after a kill."""
    with (
        translate_errors(f"encrypting the store {path}"),
        closing(lock_exclusively(path)),
        closing(connect(path, create=False)) as connection,
    ):
        total = sum(connection.execute(f"SELECT count(*) FROM {each}").fetchone()[0] for each in _TABLES)  # noqa: S608
        done = 0
        connection.execute(KEEP, (current_key(), ""))
        for table in _TABLES:
            after = 0
            while rowids := _seal_batch(connection, table, after):
                after, done = rowids[-1], done + len(rowids)
                reach("encryption.after_batch")
                yield done / total
        connection.execute("VACUUM")  # retention does not overwrite the pages that it frees
        if connection.execute("PRAGMA wal_checkpoint(TRUNCATE)").fetchone()[0]:
            raise StoreUnavailable(f"{path}: another program is reading it", "stop that, and run this again")
        connection.execute("DELETE FROM meta WHERE name = ?", (CLEAR_LEFT,))


def _seal_batch(connection: sqlite3.Connection, table: str, after: int) -> list[int]:
    """Seals some rows in one transaction, and returns the ids of all that it has looked at."""
    kind_sql, condition = _TABLES[table]
    read = f"SELECT rowid, {kind_sql}, body FROM {table} WHERE rowid > ? AND {condition} ORDER BY rowid LIMIT ?"  # noqa: S608
    rowids, changed, size, weak = list[int](), list[tuple[bytes, int]](), 0, weak_marks()
    with closing(connection.execute(read, (after, BATCH_ROWS))) as rows:
        for rowid, kind, body in rows:
            rowids.append(rowid)
            if body and (not body.endswith(ENDS) or any(each in body for each in weak)):
                changed.append((sealed(opened(body), kind), rowid))
                size += len(body)
            if size > BATCH_BYTES:
                break
    connection.execute("BEGIN IMMEDIATE")
    connection.executemany(f"UPDATE {table} SET body = ? WHERE rowid = ?", changed)  # noqa: S608
    connection.execute("COMMIT")
    connection.execute("PRAGMA wal_checkpoint").fetchall()
    return rowids
