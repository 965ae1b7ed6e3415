"""Copying a SQLite store in.

Handoffs are written in batches, and each batch is read back and compared before it commits. Those that the
database already has are skipped, so an interrupted copy continues when it is run again.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable, Iterator
from dataclasses import dataclass

import orjson

from sidecar.errors import StoreCorrupt, StoreError
from sidecar.store.postgres.commits import missing_tips, write_changes
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.maintenance import KEYS, Maintenance
from sidecar.store.postgres.reads import UNLIMITED, Reads
from sidecar.store.postgres.rows import Change, HandoffState, is_workers, key_columns
from sidecar.store.postgres.statements import SCHEMA, Statement
from sidecar.store.sqlite.dump import Dump, DumpedHandoff

BATCH_HANDOFFS, BATCH_BYTES = 200, 8 << 20

_KEYS_FROM_JSON = f"jsonb_populate_recordset(CAST(NULL AS {SCHEMA}.keys), CAST(:keys AS jsonb))"
_ADD_KEYS = Statement(f"INSERT INTO {SCHEMA}.keys SELECT * FROM {_KEYS_FROM_JSON} ON CONFLICT DO NOTHING")
_OTHER_KEYS = Statement(f"""
SELECT task FROM {_KEYS_FROM_JSON} given WHERE task IS DISTINCT FROM (
    SELECT task FROM {SCHEMA}.keys WHERE key_hash = given.key_hash AND generation = given.generation)
""")
_EMPTY_HINT = "copy into an empty store: another database, or ?schema=NAME"


@dataclass(slots=True)
class Copied:
    """The counts of a copy, and whether it brought the SQLite store's own encryption key along."""

    tasks: int = 0
    entries: int = 0
    skipped: int = 0
    key: bool = False


def copy(source: Dump, database: Database) -> Copied:
    """Copies everything but the sessions into a prepared database.

    Raises:
        StoreError: the database failed, or has another history under one of the task ids.
    """
    copied, values = Copied(), Maintenance(database)
    for batch in _batches(source.handoffs()):
        missing = missing_tips(database, {each.state.task: each.state.view.tip for each in batch})
        new = [each for each in batch if each.state.task in missing]
        _copy_batch(database, new)
        copied.tasks += len(new)
        copied.entries += sum(len(each.entries) for each in new)
        copied.skipped += len(batch) - len(new)
    for page in source.message_keys():
        keys = orjson.dumps([key_columns(key) for key in page]).decode()
        database.run(_ADD_KEYS, keys=keys)
        if others := database.run(_OTHER_KEYS, keys=keys):
            raise StoreError(
                f"{database.url} maps the message of task {others[0][0]} to another task", _EMPTY_HINT
            )
    for name, value in source.values().items():
        values.keep_first(name, value)
    if key := source.own_key():
        known = values.keep_first(KEYS, key).split("\n")
        values.put_value(KEYS, "\n".join(dict.fromkeys([*known, key])))
        copied.key = True
    return copied


def _batches(handoffs: Iterable[DumpedHandoff]) -> Iterator[list[DumpedHandoff]]:
    batch, size = list[DumpedHandoff](), 0
    for handoff in handoffs:
        batch.append(handoff)
        size += sum(512 + len(entry.body or b"") for entry in handoff.entries)
        if len(batch) >= BATCH_HANDOFFS or size >= BATCH_BYTES:
            yield batch
            batch, size = [], 0
    yield batch


def _copy_batch(database: Database, batch: list[DumpedHandoff]) -> None:
    reads, writes = Reads(database), Maintenance(database)
    changes = [_change(each).encode(secrets.randbits(62), encrypts=database.is_encrypted) for each in batch]
    with database.transaction():
        if taken := [task for task, conflict in write_changes(database, changes) if conflict]:
            raise StoreError(f"{database.url} has another history of task {taken[0]}", _EMPTY_HINT)
        for state, entries, view, inbox in batch:
            task = state.task
            for kind, body in inbox:
                writes.inbox_put(task, kind, body)
            if (reads.entries(task, 0, UNLIMITED, erased=state.view.purged), reads.view(task)) != (entries, view):
                raise StoreCorrupt(f"task {task}: its copy in {database.url} differs from the original")


def _change(dumped: DumpedHandoff) -> Change:
    state, entries, view, _ = dumped
    ended_ms = None
    if state.terminal_seq and entries:
        ended_ms = view.status_at if view else entries[state.terminal_seq - 1].at
    worker = is_workers(view) if view else dumped.is_erased_work
    change = Change.for_new_handoff(state.task)
    change.state = HandoffState(None, state.view, state.summary, state.terminal_seq, worker, ended_ms)
    change.entries, change.view = entries, view
    return change
