"""Queries for operators and peers: counts, open work, journal positions and scans of a voter's handoffs."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

import orjson
from sqlalchemy import select

from bridge.lifecycle.work import PRINCIPAL
from sidecar.base.records import Caller, ListQuery
from sidecar.store.sqlite.entries import driver
from sidecar.store.sqlite.reads import Reads, task_filter
from sidecar.store.sqlite.schema import OPEN, SEQ_BITS, handoffs, opened

# -----------------------------------------------------------------------------------------------------------------
# Task counts for clusters, where a task is replicated in several stores but must be counted once.


async def count_tasks(reads: Reads, query: ListQuery, caller: Caller, counts: Callable[[str], bool]) -> int:
    """Counts the caller's tasks that match the query and the ``counts`` predicate, ignoring pagination."""
    condition, values = task_filter(query, caller)
    statement = f"SELECT task FROM tasks WHERE {condition}"  # noqa: S608
    return await reads.run(
        lambda connection: sum(map(counts, connection.exec_driver_sql(statement, values).scalars()))
    )


# -----------------------------------------------------------------------------------------------------------------
# Queries for operator commands, which list tasks across all tenants and principals.


OPEN_WORK = f"""
SELECT handoffs.task FROM handoffs CROSS JOIN tasks ON tasks.handoff = handoffs.id
WHERE {OPEN} AND tasks.principal = '{PRINCIPAL}' AND NOT tasks.listed ORDER BY +handoffs.id
"""  # noqa: S608
"""The unfinished worker handoffs, oldest first. The join order and the ``+`` keep it on the partial index."""


# -----------------------------------------------------------------------------------------------------------------
# Queries for the committed positions of handoffs, which hosts compare without reading journals.


_COMMITTED = "SELECT task, committed FROM handoffs WHERE task IN (SELECT value FROM json_each(?))"


async def committed_positions(reads: Reads, tasks: Collection[str]) -> dict[str, int]:
    """Returns the committed position of each of these handoffs, omitting unknown ones."""
    parameters = (orjson.dumps([*tasks]).decode(),)
    return await reads.run(lambda connection: dict(driver(connection).execute(_COMMITTED, parameters).fetchall()))


_UNCOMMITTED = f"""
SELECT h.task FROM handoffs h CROSS JOIN entries e ON e.position = (h.id << {SEQ_BITS}) + 1
WHERE h.committed = 0 AND h.purged = 0 AND e.at < ? ORDER BY h.id
"""  # noqa: S608


async def uncommitted_tasks(reads: Reads, before_ms: int) -> list[str]:
    """Returns the handoffs that were dispatched before ``before_ms`` and have no committed entry here."""
    return await reads.run(lambda connection: [*connection.exec_driver_sql(_UNCOMMITTED, (before_ms,)).scalars()])


async def committed_handoffs_page(reads: Reads, number: int, limit: int) -> list[tuple[int, str, int]]:
    """Returns one page of the handoffs with committed entries, in the order in which this store first saw them.

    The page starts after the row id ``number``; 0 gives the first page.

    Returns:
        (row id, task, committed position) for each handoff.
    """
    statement = (
        select(handoffs.c.id, handoffs.c.task, handoffs.c.committed)
        .where(handoffs.c.id > number, handoffs.c.committed > 0)
        .order_by(handoffs.c.id)
        .limit(limit)
    )
    return await reads.run(
        lambda connection: [(row.id, row.task, row.committed) for row in connection.execute(statement)]
    )


# -----------------------------------------------------------------------------------------------------------------
# A scan of each handoff's voters, used after the member list has changed.
#
# It reads only the last committed ``dispatched`` or ``voters`` entry of each journal.


_SCAN = f"""
SELECT h.id, h.task, h.tip_session, h.released, h.state, (
    SELECT json_extract(CAST({opened("e.body")} AS TEXT), '$.voters') FROM entries e
    WHERE e.position > (h.id << {SEQ_BITS}) AND e.position <= (h.id << {SEQ_BITS}) + h.committed
    AND e.kind IN ('dispatched', 'voters') ORDER BY e.position DESC LIMIT 1)
FROM handoffs h WHERE h.id > ? AND h.committed > 0 AND h.purged = 0 ORDER BY h.id LIMIT ?
"""  # noqa: S608


class HandoffVoters(NamedTuple):
    """A handoff and its voters.

    Attributes:
        number: its row id in this store.
        task: the journal's id.
        owner: the session that wrote the last entry.
        released: that session has released the handoff.
        state: the handoff's state (``bridge.lifecycle.summary``).
        voters: the voters that the journal named last; empty if it names none.
    """

    number: int
    task: str
    owner: str
    released: bool
    state: str
    voters: tuple[str, ...]


async def handoff_voters_page(reads: Reads, number: int, limit: int) -> list[HandoffVoters]:
    """Returns one page of the handoffs with committed entries, in the order in which this store first saw them.

    The page starts after the row id ``number``; 0 gives the first page.

    Raises:
        StoreError: the read failed.
    """
    rows = await reads.run(lambda connection: connection.exec_driver_sql(_SCAN, (number, limit)).all())
    return [
        HandoffVoters(row[0], row[1], row[2], bool(row[3]), row[4], tuple(orjson.loads(row[5])) if row[5] else ())
        for row in rows
    ]
