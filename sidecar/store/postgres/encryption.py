"""A store's encryption (``store.sealing``): checking keys, turning it on, and sealing earlier content."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, NamedTuple

from sidecar.base.errors import StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.records import Encryption
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.maintenance import Maintenance
from sidecar.store.postgres.sessions import SessionTable
from sidecar.store.postgres.statements import SCHEMA, Statement, is_sealed
from sidecar.store.sealing import (
    CLEAR_LEFT,
    KEY_USED,
    REVISION_ENDS,
    check_keys,
    current_key,
    opened,
    sealed,
    weak_marks,
)
from sidecar.store.shared import STUB_BEGINS

BATCH_ROWS, BATCH_BYTES = 500, 8 << 20


class _Column(NamedTuple):
    """A column with content.

    Attributes:
        key: the columns of its table's primary key, each with a value below all others.
        kind: the SQL for the kind of a row's entry.
    """

    table: str
    name: str
    key: dict[str, Any]
    kind: str = "''"

    def is_clear(self, row: str = "") -> str:
        """Returns the SQL condition that a row has content in clear."""
        body = row + self.name
        is_stub = f"substr({body}, 1, {len(STUB_BEGINS)}) = decode('{STUB_BEGINS.hex()}', 'hex')"
        return f"octet_length({body}) > 0 AND NOT {is_sealed(body)} AND NOT {is_stub}"


_COLUMNS = (
    _Column("entries", "body", {"handoff": 0, "seq": 0}, "kind"),
    _Column("shared_bodies", "body", {"hash": b"", "id": 0}, "'call'"),
    _Column("tasks", "finished", {"task": ""}),
    _Column("inbox", "body", {"id": 0}),
)
# A process that was paused, or idle without a lease, has not learned of the encryption. Triggers fire in the order
# of their names, so these come before ``shared``.
_GUARDS = (
    f"""CREATE FUNCTION {SCHEMA}.refuse_clear() RETURNS trigger LANGUAGE plpgsql AS $$
    BEGIN RAISE 'the store has been encrypted; restart this process with its key file'; END $$""",
    *(
        f"""CREATE TRIGGER encrypted BEFORE INSERT ON {SCHEMA}.{each.table} FOR EACH ROW
        WHEN ({each.is_clear("NEW.")}) EXECUTE FUNCTION {SCHEMA}.refuse_clear()"""
        for each in _COLUMNS
    ),
)
_MARK = Statement(f"""
UPDATE {SCHEMA}.schema_version SET version_num = version_num || '{REVISION_ENDS}'
WHERE strpos(version_num, '{REVISION_ENDS}') = 0 RETURNING 1
""")
_ANY_TASK = Statement(f"SELECT 1 FROM {SCHEMA}.handoffs UNION ALL SELECT 1 FROM {SCHEMA}.inbox LIMIT 1")
# The oldest task, the oldest open one and the newest show a key file that is ahead of a rotation, or behind it.
_SAMPLES = Statement(f"""
SELECT body FROM {SCHEMA}.entries WHERE seq = 1 AND handoff IN (
    (SELECT min(id) FROM {SCHEMA}.handoffs WHERE NOT purged AND tip_seq > 0),
    (SELECT min(id + 0) FROM {SCHEMA}.handoffs WHERE phase < 2 AND tip_seq > 0))
UNION ALL (SELECT body FROM {SCHEMA}.entries ORDER BY handoff DESC, seq DESC LIMIT 1)
""")
_ROWS = Statement(f"SELECT sum(tip_seq + 1) FROM {SCHEMA}.handoffs WHERE NOT purged")


def state(database: Database) -> Encryption:
    """Returns how much of a store is encrypted, once its revision has been read."""
    if not database.is_encrypted:
        return Encryption.OFF
    return Encryption.PARTIAL if Maintenance(database).get_value(CLEAR_LEFT) else Encryption.WHOLE


def unlock(database: Database, *, writing: bool) -> None:
    """Raises ``StoreKeyMissing`` if a store is encrypted, and this process lacks a key that it needs."""
    if database.is_encrypted:
        values = Maintenance(database)
        check_keys(values.value_names(KEY_USED), (body for (body,) in database.run(_SAMPLES)) if writing else ())
        if writing:
            values.keep_first(current_key(), "")


def turn_on(database: Database) -> None:
    """Makes every later write encrypted, as only the schema's owner may.

    Raises:
        StoreUnavailable: a process that writes in clear still runs.
    """
    if database.is_encrypted:
        return
    values = Maintenance(database)
    with database.transaction() as connection:
        connection.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
        if database.run(_MARK):  # otherwise another process has just done it
            if live := [row.name for row, is_live in SessionTable(database, 0, 0).rows() if is_live]:
                message = f"{database.url} cannot be encrypted while {live[0]} runs, which writes in clear"
                raise StoreUnavailable(message, "stop its sidecars, workers and supervisors first")
            for statement in _GUARDS:
                database.run(Statement(statement))
            values.put_value(current_key(), "")
            values.put_value(CLEAR_LEFT, "yes" if database.run(_ANY_TASK) else "")
    database.is_encrypted = True
    unlock(database, writing=True)


def seal_rest(database: Database) -> Iterator[float]:
    """Seals what is in clear or under a comment, and yields about the share done. Sidecars may run meanwhile."""
    Maintenance(database).keep_first(current_key(), "")
    done, total = 0, int(database.run(_ROWS)[0][0] or 1)
    for column in _COLUMNS:
        for rows in _seal_column(database, column):
            done += rows
            reach("encryption.after_batch")
            yield min(1, done / total)
    Maintenance(database).put_value(CLEAR_LEFT, "")


def _seal_column(database: Database, column: _Column) -> Iterator[int]:
    """Yields the number of rows in each batch. Each row commits alone, so that no sidecar's write deadlocks."""
    table, key, given = f"{SCHEMA}.{column.table}", ", ".join(column.key), ":" + ", :".join(column.key)
    weak = (f"position(decode('{each.hex()}', 'hex') in {column.name}) > 0" for each in weak_marks())
    is_due = " OR ".join((column.is_clear(), *weak))
    read = Statement(f"""
SELECT {key}, kind, CASE WHEN {is_due} THEN {column.name} END FROM (
    SELECT {key}, {column.kind} AS kind, {column.name}, sum(octet_length({column.name})) OVER (
        ORDER BY {key} ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS size
    FROM {table} WHERE ({key}) > ({given}) ORDER BY {key} LIMIT {BATCH_ROWS}) batch
WHERE coalesce(size, 0) < {BATCH_BYTES} ORDER BY {key}
""")
    # A row that has been erased meanwhile stays so.
    write = Statement(f"""
UPDATE {table} SET {column.name} = :content WHERE ({key}) = ({given}) AND ({is_due})
RETURNING {SCHEMA}.durably()
""")
    place = column.key
    while rows := database.run(read, **place):
        for *values, kind, body in rows:
            place = dict(zip(column.key, values, strict=True))
            if body is not None:
                database.run(write, content=sealed(opened(body), kind), **place)
        yield len(rows)
