"""Imported by the sidecars' fork server, to do once what each sidecar would repeat at its start.

Alembic derives the same statements for every new store, which takes a third of a start. The server records them,
and its children execute them. Older stores, and sidecars that are not forked, still go through Alembic.
"""

from sqlalchemy import create_engine, event
from starlette.routing import compile_path

from sidecar import cli
from sidecar.api.http import PREFIX, ROUTES
from sidecar.store.sqlite import database

_migrate = database._upgrade


def _record_migration():
    statements, engine = [], create_engine("sqlite://")
    event.listen(
        engine, "before_cursor_execute", lambda _, __, sql, values, *___: statements.append((sql, values))
    )
    with engine.begin() as connection:
        _migrate(connection)
    engine.dispose()
    return statements


def _upgrade(connection):
    if connection.exec_driver_sql("SELECT count(*) FROM sqlite_master").scalar():
        _migrate(connection)
    else:
        for sql, values in _STATEMENTS:
            connection.exec_driver_sql(sql, values).close()


_STATEMENTS = _record_migration()
database._upgrade = _upgrade

# These fill the cache of compiled regular expressions.
cli.build()
for _, path in ROUTES.values():
    compile_path(path.removeprefix(PREFIX))
