"""Queries for the committed positions of handoffs, which hosts compare without reading journals."""

from __future__ import annotations

from collections.abc import Collection

from sqlalchemy import select

from sidecar.store.reads import Reads
from sidecar.store.schema import handoffs


async def committed(reads: Reads, tasks: Collection[str]) -> dict[str, int]:
    """Returns the committed position of each of these handoffs, omitting unknown ones."""
    statement = select(handoffs.c.task, handoffs.c.committed).where(handoffs.c.task.in_(sorted(tasks)))
    return await reads.run(lambda connection: {row.task: row.committed for row in connection.execute(statement)})


async def begun_after(reads: Reads, number: int, limit: int) -> list[tuple[int, str, int]]:
    """Returns one page of the handoffs with committed entries, in the order in which this store first saw them.

    Args:
        reads: the store's readers.
        number: the row id after which to start; 0 for the first page.
        limit: the maximum number of handoffs.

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
