"""Opening a database: its schema's version and creation, privileges and replication settings."""

from __future__ import annotations

from contextlib import suppress

import psycopg

from sidecar.base.errors import SchemaNewer, StoreError, StoreReadOnly, StoreUnavailable
from sidecar.store.postgres import encryption, queue, shared
from sidecar.store.postgres.connection import GRANT, Database, connect, translate
from sidecar.store.postgres.creation import REVISION, TABLES, script
from sidecar.store.postgres.statements import SCHEMA, Statement
from sidecar.store.sealing import REVISION_ENDS

OLDEST_SERVER = 13

_MIGRATION_LOCK = 0x44485053
_ADDED_TABLES = {queue.TABLE: queue.SCRIPT, shared.TABLE: shared.SCRIPT}
_SERVER = Statement("""
SELECT current_setting('server_version_num')::int / 10000, current_setting('server_encoding'),
    current_setting('transaction_read_only')::boolean, current_user::text,
    (SELECT has_schema_privilege(oid, 'USAGE') FROM pg_namespace WHERE nspname = :schema),
    EXISTS (SELECT FROM pg_tables WHERE schemaname = :schema AND tablename = 'schema_version')
""")
_REVISION = Statement(f"SELECT version_num FROM {SCHEMA}.schema_version")
_MISSING_PRIVILEGES = Statement("""
SELECT privilege, relname::text FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace,
    unnest(ARRAY['SELECT', 'INSERT', 'UPDATE', 'DELETE']) privilege
WHERE nspname = :schema AND relname = ANY(:tables) AND NOT has_table_privilege(c.oid, privilege) ORDER BY 2
""")
_TABLES = Statement("SELECT tablename::text FROM pg_tables WHERE schemaname = :schema")
_MISPRINTED = Statement("""
SELECT pg_get_functiondef(p.oid) FROM pg_proc p JOIN pg_namespace n ON n.oid = pronamespace
WHERE nspname = :schema AND proname = 'write_changes' AND strpos(prosrc, repeat(chr(37), 2)) > 0
""")
_VOTER = Statement(f"SELECT value FROM {SCHEMA}.kept WHERE key = ''")
_BACKED_UP = Statement("""
SELECT current_setting('archive_mode') <> 'off' AND last_archived_time > coalesce(last_failed_time, '-infinity'),
    (SELECT substring(obj_description(oid, 'pg_namespace') FROM '^dumped ([0-9]{1,12})$')::bigint
        > extract(epoch FROM now() - interval '26 hours') FROM pg_namespace WHERE nspname = :schema)
FROM pg_stat_archiver
""")
_REPLICATION = Statement("""
SELECT current_setting('synchronous_standby_names'), current_setting('synchronous_commit'),
    current_setting('fsync')::boolean
""")


def revision(database: Database, *, writing: bool = False) -> str | None:
    """Returns the schema's revision, or None if the database has no store.

    Raises:
        StoreError: this release, or this user, cannot use the database.
    """
    url = database.url
    ((version, encoding, read_only, user, usable, exists),) = database.run(_SERVER, schema=url.schema)
    if version < OLDEST_SERVER:
        raise StoreError(f"{url} runs Postgres {version}", f"use version {OLDEST_SERVER} or later")
    if encoding not in ("UTF8", "SQL_ASCII"):
        raise StoreError(f"{url} has the encoding {encoding}", "create the database with ENCODING 'UTF8'")
    if writing and read_only:
        raise StoreReadOnly(f"{url} is read-only", "connect to the primary, not to a standby")
    if usable is False:
        message = f"permission denied: {user} lacks the USAGE privilege on schema {url.schema}"
        raise StoreError(f"{url}: {message} ({GRANT})")
    found: str | None = database.run(_REVISION)[0][0] if exists else None
    if found == REVISION + REVISION_ENDS:
        found, database.is_encrypted = REVISION, True
    if found not in (None, REVISION):
        message = f"{url} has schema {found!r}, which this release does not know"
        raise SchemaNewer(message, "use a newer release with this store")
    return found


def require(database: Database) -> None:
    """Checks, without writing, that the database holds a store that this release can read."""
    if revision(database) != REVISION:
        hint = "no sidecar of this release has run with it; check --store, or run dhp-sidecar migrate"
        raise StoreUnavailable(f"{database.url}: no such store", hint)
    encryption.unlock(database, writing=False)


def prepare(database: Database) -> str:
    """Creates the schema if necessary, checks the user's privileges, and returns the voter id."""
    create(database)
    if database.run(_MISPRINTED, schema=database.url.schema):
        message = f"{database.url}: the schema was made by the faulty migrate --sql of an earlier release"
        raise StoreError(message, "run dhp-sidecar migrate as the schema's owner, which repairs it")
    with suppress(StoreError):  # only a sidecar with a limit needs the queue, and that one says so
        add_tables(database)
    if lacking := database.run(_MISSING_PRIVILEGES, schema=database.url.schema, tables=[*TABLES]):
        table = lacking[0][1]
        privileges = ", ".join(privilege for privilege, name in lacking if name == table)
        message = f"permission denied: the user lacks the privilege {privileges} on table {table}"
        raise StoreError(f"{database.url}: {message} ({GRANT})")
    encryption.unlock(database, writing=True)
    return str(database.run(_VOTER)[0][0])


def create(database: Database) -> bool:
    """Creates the schema unless it exists, and returns whether it was missing. Concurrent calls are safe."""
    url = database.url
    if revision(database, writing=True):
        present = {name for (name,) in database.run(_TABLES, schema=url.schema)}
        if missing := sorted({*TABLES} - present):
            hint = "restore the whole schema from a backup, or name a new one with ?schema=NAME"
            raise StoreError(f"{url}: the schema {url.schema} lacks the table {missing[0]}", hint)
        return False
    try:
        with connect(url) as connection, connection.transaction():
            connection.deadline_s = None
            connection.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            connection.execute(f"SELECT pg_advisory_xact_lock({_MIGRATION_LOCK})".encode())
            if revision(database):  # another process has created it, and may have encrypted it
                return True
            # Even IF NOT EXISTS needs the CREATE privilege on the database.
            if not connection.execute("SELECT 1 FROM pg_namespace WHERE nspname = %s", (url.schema,)).fetchone():
                connection.execute(f'CREATE SCHEMA IF NOT EXISTS "{url.schema}"'.encode())
            connection.execute(script(url.schema).encode())
    except psycopg.Error as error:
        hints = {
            "42501": "creating the schema needs the CREATE privilege: run dhp-sidecar migrate as the owner",
            "42P07": f"the schema {url.schema} is in use: choose another with ?schema=NAME",
        }
        raise translate(error, url, hints) from None
    return True


def repair(database: Database) -> bool:
    """Corrects the function in which an earlier ``migrate --sql`` doubled a %. Returns whether there was one."""
    found = database.run(_MISPRINTED, schema=database.url.schema)
    for (definition,) in found:
        with database.transaction() as connection:
            connection.execute(definition.replace("%%", "%").encode())
    return bool(found)


def add_tables(database: Database) -> bool:
    """Adds the index of queued tasks and the shared bodies, as only the owner may. Returns whether it did."""
    missing = [table for table in _ADDED_TABLES if not queue.is_installed(database, table)]
    for table in missing:
        with database.transaction() as connection:
            connection.execute("SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
            connection.execute(f"SELECT pg_advisory_xact_lock({_MIGRATION_LOCK})".encode())
            if not queue.is_installed(database, table):
                search_path = f'SET LOCAL search_path = "{database.url.schema}", pg_temp'
                connection.execute(f"{search_path};{_ADDED_TABLES[table]}".encode())
    return bool(missing)


def schema_sql(schema: str) -> str:
    """Returns the SQL script that creates a store, without connecting."""
    added = "".join(_ADDED_TABLES.values()).lstrip()
    return f'BEGIN;\nCREATE SCHEMA IF NOT EXISTS "{schema}";\n{script(schema)}{added}\nCOMMIT;\n'


def replication(database: Database) -> tuple[bool, str]:
    """Returns whether an acknowledged commit survives a failover, and a sentence that says so."""
    ((standbys, commit, fsync),) = database.run(_REPLICATION)
    if not fsync:
        return False, "replication is not synchronous and fsync is off: a crash can lose acknowledged commits"
    if standbys and commit != "local":
        return True, f"replication is synchronous (synchronous_standby_names = {standbys})"
    reason = "synchronous_commit is local" if standbys else "synchronous_standby_names is empty"
    return False, f"replication is not synchronous ({reason}): a failover can lose acknowledged commits"


def is_backed_up(database: Database) -> bool:
    """Returns whether the WAL is being archived, or the schema's comment notes a recent dump."""
    return any(database.run(_BACKED_UP, schema=database.url.schema)[0])
