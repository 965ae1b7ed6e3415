"""Filtering and pagination of a caller's task list.

Every message that names a context triggers a list query, so the SQL is assembled from constant strings: building
SQLAlchemy expressions costs ten times as much as running the query. Values are always bound as parameters.
"""

from __future__ import annotations

from typing import NamedTuple

from sqlalchemy import Connection

from sidecar.records import Caller, ListQuery, TaskView
from sidecar.store.schema import LISTED

Page = tuple[list[TaskView], int, tuple[int, str] | None]

_COLUMNS = "task, tenant, principal, context_id, state, task_state, status_at, listed"
_NEWEST_FIRST = "ORDER BY status_at DESC, task DESC LIMIT ?"


class Matching(NamedTuple):
    """A WHERE condition on ``tasks`` and its bound values."""

    condition: str
    values: tuple[str | int, ...]

    def but(self, condition: str, *values: str | int) -> Matching:
        """Returns this condition combined with another by AND."""
        return Matching(f"{self.condition} AND {condition}", (*self.values, *values))


def matching(query: ListQuery, caller: Caller) -> Matching:
    """Returns the condition that selects the caller's matching tasks, ignoring pagination."""
    found = Matching(f"{LISTED} AND tenant = ? AND principal = ?", (caller.tenant, caller.principal))
    if query.context_id is not None:
        found = found.but("context_id = ?", query.context_id)
    if query.task_state is not None:
        found = found.but("task_state = ?", query.task_state)
    if query.status_after_ms is not None:
        found = found.but("status_at >= ?", query.status_after_ms)
    return found


def page(connection: Connection, query: ListQuery, caller: Caller, body_max: int | None) -> Page:
    """Implements ``Reads.list_tasks``. The connection must be inside a snapshot."""
    whole = matching(query, caller)
    wanted = whole if query.page_after is None else whole.but("(status_at, task) < (?, ?)", *query.page_after)
    # SQLite gets a body's length without reading the body.
    body = "f.body" if body_max is None else f"CASE WHEN length(f.body) <= {body_max:d} THEN f.body END"
    statement = f"""
SELECT {_COLUMNS}, {body} FROM tasks LEFT JOIN finished f ON f.handoff = tasks.handoff
WHERE {wanted.condition} {_NEWEST_FIRST}
"""  # noqa: S608 - built from constants in this module
    rows = connection.exec_driver_sql(statement, (*wanted.values, query.page_size + 1)).all()
    views = [
        TaskView(task, tenant, principal, context, state, task_state, at, bool(listed), text)
        for task, tenant, principal, context, state, task_state, at, listed, text in rows[: query.page_size]
    ]
    more = len(rows) > query.page_size
    total = len(views) if query.page_after is None and not more else _count(connection, whole)
    return views, total, (views[-1].status_at, views[-1].task_id) if more else None


def names(connection: Connection, query: ListQuery, caller: Caller) -> list[str]:
    """Returns the ids of all matching tasks, ignoring pagination."""
    whole = matching(query, caller)
    statement = f"SELECT task FROM tasks WHERE {whole.condition}"  # noqa: S608
    return list(connection.exec_driver_sql(statement, whole.values).scalars())


def _count(connection: Connection, whole: Matching) -> int:
    statement = f"SELECT count(*) FROM tasks WHERE {whole.condition}"  # noqa: S608
    return int(connection.exec_driver_sql(statement, whole.values).scalar_one())
