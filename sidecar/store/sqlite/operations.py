"""Operations outside the journal: kept values, idle and stopped tasks, and handoffs stored on other hosts."""

from __future__ import annotations

from collections.abc import Sequence

import orjson
from sqlalchemy import Connection

from sidecar.base.records import IdleTask, StoppedTask
from sidecar.store.overview import FAILED, dead_letter_sql
from sidecar.store.sqlite.batch import RowCache
from sidecar.store.sqlite.schema import IDLING, OPEN, SEQ_BITS
from sidecar.store.sqlite.space import BYTES_MAX, Need

# -----------------------------------------------------------------------------------------------------------------
# A small persistent key-value table, and a probe that tests whether the store is writable.
#
# For example, a sidecar that restarts while its agent is down reads the agent's last card from here to know which
# paths are A2A.


KEEP = "INSERT INTO meta (name, value) VALUES (?, ?) ON CONFLICT (name) DO UPDATE SET value = excluded.value"


def put_value(name: str, value: str, rows: RowCache) -> None:
    """Inserts or replaces a value."""
    rows.connection.execute(KEEP, (name, value))
    rows.declared = Need.ESSENTIAL  # a member of a cluster cannot start without it
    if name == BYTES_MAX:
        rows.space.stale()


def probe(rows: RowCache) -> None:
    """Rewrites the ``meta`` rows unchanged; SQLite still writes the page to the WAL."""
    rows.connection.execute("UPDATE meta SET value = value")
    rows.space.admit(rows.connection, limited=False)


# -----------------------------------------------------------------------------------------------------------------
# Queries for idle tasks, which have waited too long for their client.
#
# The task's row records that it was reported, so it is reported once even if several processes share the store.


# Both queries use the partial index ``tasks_idling``.
_COUNT = f"SELECT count(*) FROM tasks WHERE {IDLING} AND status_at < ?"  # noqa: S608
_UNREPORTED = f"""
SELECT handoff, task, context_id, status_at FROM tasks
WHERE {IDLING} AND status_at < ? AND reported != status_at ORDER BY status_at LIMIT ?
"""  # noqa: S608
_REPORT = f"""
UPDATE tasks SET reported = status_at WHERE handoff = ? AND status_at = ? AND reported != status_at AND {IDLING}
"""  # noqa: S608


def report_idle(tasks: Sequence[IdleTask], rows: RowCache) -> list[IdleTask]:
    """Marks tasks as reported and returns those newly marked. A task whose status has since changed is skipped."""
    return [each for each in tasks if rows.connection.execute(_REPORT, (each.handoff, each.since)).rowcount]


def idle_tasks(before_ms: int, limit: int, connection: Connection) -> tuple[int, list[IdleTask]]:
    """Returns the number of tasks idle since before ``before_ms``, and the unreported ones, oldest first."""
    count = connection.exec_driver_sql(_COUNT, (before_ms,)).scalar_one()
    found = connection.exec_driver_sql(_UNREPORTED, (before_ms, limit)).all() if count else []
    return int(count), [IdleTask(*row) for row in found]


# -----------------------------------------------------------------------------------------------------------------
# Queries for the tasks that need an operator. Each result is one row, because sqlite3 releases the GIL for each.


_START = f"(handoffs.id << {SEQ_BITS})"
_STOPPED = f"""
SELECT json_group_array(json_array(task, position - {_START}, at)) FROM handoffs CROSS JOIN entries
WHERE position <= {_START} + committed
"""  # noqa: S608
REVIEWS = f"""{_STOPPED} AND {OPEN} AND state = 'review' AND position = (
    SELECT position FROM entries WHERE position BETWEEN {_START} AND {_START} + tip_seq AND kind = 'review'
    ORDER BY position DESC LIMIT 1)
"""  # noqa: S608
DEAD_LETTERS = f"""{_STOPPED} AND {FAILED} AND purged = 0 AND position = {_START} + terminal_seq
AND {dead_letter_sql("instr(CAST(substr(body, 1, 20) AS TEXT), '{}') = 1")} AND NOT EXISTS (
    SELECT 1 FROM entries WHERE position BETWEEN {_START} + terminal_seq AND {_START} + tip_seq
    AND kind = 'resolved')
"""  # noqa: S608


def stopped_tasks(statement: str, connection: Connection) -> list[StoppedTask]:
    """Returns the result of ``REVIEWS`` or ``DEAD_LETTERS``."""
    return [StoppedTask(*row) for row in orjson.loads(connection.exec_driver_sql(statement).scalar_one())]


# -----------------------------------------------------------------------------------------------------------------
# Marking of handoffs whose journal continues on another host, so that sweeps skip them.
#
# In a pair, each host stores the first entries of the handoffs that it dispatches, to deduplicate messages. Later
# entries go only to the other host, which is the sole voter. Without the mark these handoffs would look newly
# started forever, and sweeps would keep getting slower.


def mark_elsewhere(tasks: Sequence[str], rows: RowCache) -> None:
    """Marks handoffs as continuing on another host (``HandoffState.elsewhere``)."""
    for task in tasks:
        state = rows.state_of(task)
        if state.id and not state.elsewhere:
            state.elsewhere = True
            rows.put(state, state.view)
