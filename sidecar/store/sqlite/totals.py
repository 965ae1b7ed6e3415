"""Counts of listed tasks by caller and state, so that a list's total costs the same however many tasks it has.

Triggers keep the counts, and they are installed without a new schema revision. So older releases can still open
the store, and their writes are counted too.
"""

from __future__ import annotations

from sqlalchemy import Connection

from sidecar.base.records import Caller
from sidecar.store.sqlite.schema import handoffs_failed, tasks_by_state, totals

_ADD = """
INSERT INTO totals (tenant, principal, task_state, tasks)
SELECT {row}.tenant, {row}.principal, {row}.task_state, {n}
WHERE {row}.listed ON CONFLICT DO UPDATE SET tasks = tasks + {n};
"""
_NEW, _OLD = _ADD.format(row="new", n=1), _ADD.format(row="old", n=-1)
_INSTALL = (
    """INSERT INTO totals (tenant, principal, task_state, tasks)
    SELECT tenant, principal, task_state, count(*) FROM tasks WHERE listed
    GROUP BY tenant, principal, task_state""",
    f"CREATE TRIGGER totals_insert AFTER INSERT ON tasks WHEN new.listed BEGIN {_NEW} END",
    f"""CREATE TRIGGER totals_update AFTER UPDATE OF tenant, principal, task_state, listed ON tasks
    WHEN (old.tenant, old.principal, old.task_state, old.listed)
    != (new.tenant, new.principal, new.task_state, new.listed) BEGIN {_OLD} {_NEW} END""",
    # Erasing a caller's last task must not leave the caller's name behind.
    f"""CREATE TRIGGER totals_delete AFTER DELETE ON tasks BEGIN {_OLD}
    DELETE FROM totals WHERE tenant = old.tenant AND principal = old.principal AND tasks = 0; END""",  # noqa: S608
)
_INSTALLED = "SELECT 1 FROM sqlite_master WHERE name = 'totals'"
_TOTAL = (
    "SELECT total(tasks) FROM totals WHERE tenant = ? AND principal = ? AND task_state = coalesce(?, task_state)"
)


def install(connection: Connection) -> None:
    """Adds the counts and the indexes by state to a store that lacks them. A transaction must be open."""
    if not _is_installed(connection):
        totals.create(connection)
        tasks_by_state.create(connection)
        for statement in _INSTALL:
            connection.exec_driver_sql(statement)
    handoffs_failed.create(connection, checkfirst=True)


def total(connection: Connection, caller: Caller, task_state: str | None) -> int | None:
    """Returns the number of a caller's listed tasks, in one state or in all.

    Returns None if only an older release has written to the store, which a read-only command does not change.
    """
    if not _is_installed(connection):
        return None
    return int(connection.exec_driver_sql(_TOTAL, (caller.tenant, caller.principal, task_state)).scalar_one())


def _is_installed(connection: Connection) -> bool:
    return connection.exec_driver_sql(_INSTALLED).first() is not None
