"""Queries for operator commands, which list tasks across all tenants and principals."""

from __future__ import annotations

from sqlalchemy import select

from bridge.states import FINAL
from bridge.work import PRINCIPAL
from sidecar.records import Caller
from sidecar.store.reads import Reads
from sidecar.store.schema import tasks


async def callers(reads: Reads) -> list[Caller]:
    """Returns every caller (tenant and principal) that has a task in the store."""
    statement = select(tasks.c.tenant, tasks.c.principal).distinct()
    return await reads.run(lambda connection: [Caller(*row) for row in connection.execute(statement)])


async def ended_work(reads: Reads) -> list[str]:
    """Returns the ids of finished worker handoffs, newest first. No client's task list includes them."""
    theirs = (tasks.c.principal == PRINCIPAL) & (tasks.c.listed == 0) & tasks.c.state.in_(map(str, FINAL))
    statement = select(tasks.c.task).where(theirs).order_by(tasks.c.status_at.desc(), tasks.c.task)
    return await reads.run(lambda connection: list(connection.execute(statement).scalars()))
