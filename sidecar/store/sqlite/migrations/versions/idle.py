"""Migration that indexes idle tasks by waiting time and records which of them were reported.

Running sidecars of the previous release can keep using the store, but cannot reopen it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "idle"
down_revision = "orphans"

_IDLING = "(state = 'suspended' OR (state = 'running' AND task_state = 'TASK_STATE_AUTH_REQUIRED'))"


def upgrade() -> None:
    op.add_column("tasks", sa.Column("reported", sa.Integer, nullable=False, server_default="0"))
    op.create_index("tasks_idling", "tasks", ["status_at", "reported"], sqlite_where=sa.text(_IDLING))
