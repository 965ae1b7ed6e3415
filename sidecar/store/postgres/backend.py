"""The Postgres ``ports.Backend``: opens a database for a sidecar, a worker, a supervisor or a command.

It also copies a SQLite store into a database.
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable, Iterable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from pathlib import Path

import orjson

from bridge.consensus.lease import LEASE_MARGIN_MS, LEASE_TTL_MS
from sidecar.base.config.store_url import PostgresUrl
from sidecar.base.errors import StoreCorrupt, StoreError
from sidecar.base.ports import BlockingStore, Store, StoreInspector, StoreMonitor
from sidecar.base.records import Encryption
from sidecar.base.util.files import on_failure
from sidecar.store.postgres import encryption, setup
from sidecar.store.postgres.blocking import TTL_MS, PostgresBlockingStore, PostgresMonitor
from sidecar.store.postgres.commits import missing_tips, write_changes
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.maintenance import KEYS, Maintenance
from sidecar.store.postgres.reads import UNLIMITED, Reads
from sidecar.store.postgres.rows import Change, HandoffState, is_workers, key_columns
from sidecar.store.postgres.sessions import SessionTable
from sidecar.store.postgres.statements import SCHEMA, Statement
from sidecar.store.postgres.store import PostgresInspector, PostgresStore
from sidecar.store.sqlite.dump import Dump, DumpedHandoff, open_dump

log = logging.getLogger(__name__)
BATCH_HANDOFFS, BATCH_BYTES = 200, 8 << 20

_KEYS_FROM_JSON = f"jsonb_populate_recordset(CAST(NULL AS {SCHEMA}.keys), CAST(:keys AS jsonb))"
_ADD_KEYS = Statement(f"INSERT INTO {SCHEMA}.keys SELECT * FROM {_KEYS_FROM_JSON} ON CONFLICT DO NOTHING")
_OTHER_KEYS = Statement(f"""
SELECT task FROM {_KEYS_FROM_JSON} given WHERE task IS DISTINCT FROM (
    SELECT task FROM {SCHEMA}.keys WHERE key_hash = given.key_hash AND generation = given.generation)
""")
_EMPTY_HINT = "copy into an empty store: another database, or ?schema=NAME"


class PostgresBackend:
    """Opens stores named by ``postgresql://`` URLs. ``ports.Backend`` describes the common methods."""

    async def open(
        self, url: str | Path, *, ttl_ms: int = LEASE_TTL_MS, margin_ms: int = LEASE_MARGIN_MS
    ) -> Store:
        """Opens a store for a sidecar, creating it if necessary, and logs whether it survives a failover."""
        with _close_on_error(url) as database:
            voter_id = await asyncio.to_thread(setup.prepare, database)
            synchronous, sentence = await asyncio.to_thread(setup.replication, database)
            log.log(logging.INFO if synchronous else logging.WARNING, "%s: %s", database.url, sentence)
            if database.pooled:
                log.info("%s is behind a connection pooler: wake-ups use polling", database.url)
            return PostgresStore(database, voter_id, SessionTable(database, ttl_ms, margin_ms))

    def open_blocking(self, url: str | Path, *, ttl_ms: int = TTL_MS) -> BlockingStore:
        with _close_on_error(url) as database:
            setup.prepare(database)
            return PostgresBlockingStore(database, ttl_ms)

    def open_monitor(self, url: str | Path, name: str) -> StoreMonitor:
        with _close_on_error(url) as database:
            setup.require(database)
            return PostgresMonitor(database, name)

    def encryption(self, url: str | Path) -> Encryption:
        with closing(Database(PostgresUrl.parse(url))) as database:
            setup.revision(database)
            return encryption.state(database)

    def encrypt(self, url: str | Path) -> None:
        with closing(Database(PostgresUrl.parse(url))) as database:
            setup.prepare(database)
            encryption.turn_on(database)

    def seal_rest(self, url: str | Path) -> Iterator[float]:
        with closing(Database(PostgresUrl.parse(url))) as database:
            setup.require(database)
            yield from encryption.seal_rest(database)

    def open_inspector(self, url: str | Path) -> StoreInspector:
        """Opens an existing store read-only. The server may be a standby."""
        with _close_on_error(url) as database:
            setup.require(database)
            return PostgresInspector(database)

    def upgrade(self, url: str) -> bool:
        """Creates or upgrades the schema, and returns whether that was necessary."""
        with closing(Database(PostgresUrl.parse(url))) as database:
            return any([setup.create(database), setup.repair(database), setup.add_tables(database)])

    def durability(self, url: str) -> tuple[bool, str, bool]:
        """Returns whether commits survive a failover, a sentence that says so, and whether there are backups."""
        with closing(Database(PostgresUrl.parse(url))) as database:
            return *setup.replication(database), setup.is_backed_up(database)

    def schema_sql(self, schema: str) -> str:
        """Returns the SQL script that creates a store in a schema."""
        return setup.schema_sql(schema)

    def copy(self, source: str, url: str, verify: Callable[[Path], None]) -> Copied:
        """Copies a SQLite store in, unless ``verify`` raises for its file."""
        with open_dump(source) as dump, closing(Database(PostgresUrl.parse(url))) as database:
            setup.prepare(database)
            verify(dump.path)
            if dump.is_encrypted:
                encryption.turn_on(database)
            return copy(dump, database)

    def stored_keys(self, url: str) -> list[str]:
        """Returns the encryption keys that a release up to 0.6.0 has left in a store, the current one first."""
        with closing(Database(PostgresUrl.parse(url))) as database:
            return (Maintenance(database).get_value(KEYS) or "").splitlines()

    def remove_stored_keys(self, url: str) -> None:
        """Removes them. The empty value keeps an older sidecar from storing a new key."""
        self.put_value(url, KEYS, "")

    def put_value(self, url: str, name: str, value: str) -> None:
        """Stores a value in a store that is not open."""
        with closing(Database(PostgresUrl.parse(url))) as database:
            Maintenance(database).put_value(name, value)

    @contextmanager
    def temporary(self, url: str) -> Iterator[str]:
        """Provides the URL of a new store in the same database, and drops that store afterwards."""
        scratch = PostgresUrl.parse(url).in_schema(f"dhp_temporary_{secrets.token_hex(6)}")
        with closing(Database(PostgresUrl.parse(scratch))) as database:
            setup.create(database)
            try:
                yield scratch
            finally:
                database.run(Statement(f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE"))


@contextmanager
def _close_on_error(url: str | Path) -> Iterator[Database]:
    """Provides the database, and closes it if the block fails."""
    database = Database(PostgresUrl.parse(url))
    with on_failure(database.close):
        yield database


@dataclass(slots=True)
class Copied:
    """The counts of a copy."""

    tasks: int = 0
    entries: int = 0
    skipped: int = 0


def copy(source: Dump, database: Database) -> Copied:
    """Copies everything but the sessions into a prepared database.

    Handoffs are written in batches, and each batch is read back and compared before it commits. Those that the
    database already has are skipped, so an interrupted copy continues when it is run again.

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
