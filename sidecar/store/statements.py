"""Frequently used queries, compiled once to SQL with named parameters.

Building a statement costs ten times as much as running it, and executing it through SQLAlchemy twice as much.
"""

from __future__ import annotations

from typing import Any

from sqlalchemy import Select, and_, or_, select, text
from sqlalchemy.dialects import sqlite

from sidecar.store.schema import AT_WORK, OPEN, handoffs, inbox, tasks


def _sql(statement: Select[Any]) -> str:
    return str(statement.compile(dialect=sqlite.dialect(paramstyle="named")))


_HANDOFFS = (
    select(handoffs, tasks.c.task_state, tasks.c.status_at)
    .outerjoin(tasks, tasks.c.handoff == handoffs.c.id)
    .order_by(handoffs.c.task)
)
ONE_HANDOFF = _sql(_HANDOFFS.where(text("handoffs.task = :task")))
# A handoff that was claimed but has no entries needs no work: its client has not been acknowledged yet.
_BEGUN = text("handoffs.tip_seq > 0")
_AT_WORK = _HANDOFFS.where(and_(text(AT_WORK), _BEGUN))
_OTHERS = or_(
    text("handoffs.released = 1"),
    text("handoffs.tip_session NOT IN (SELECT value FROM json_each(:but_of))"),
    and_(text("handoffs.promised_session = :promised"), text("handoffs.tip_session != :promised")),
)
OPEN_HANDOFFS = _sql(_HANDOFFS.where(and_(text(OPEN), _BEGUN)))
HANDOFFS_AT_WORK = _sql(_AT_WORK)
AT_WORK_OF_OTHERS = _sql(_AT_WORK.where(_OTHERS))
_INBOX = select(inbox.c.id, inbox.c.task, inbox.c.kind, inbox.c.body)
INBOX_OF_ONE = _sql(_INBOX.where(text("inbox.task = :task")).order_by(inbox.c.id))
INBOX_WAITING = _sql(select(inbox.c.task).distinct().order_by(inbox.c.task))
