"""Migration that keeps a finished handoff visible to sweeps while it has pending push notifications.

Stop all sidecars of the store first: the previous release does not maintain this column.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "push"
down_revision = "gist"


def upgrade() -> None:
    op.add_column("handoffs", sa.Column("push", sa.Integer, nullable=False, server_default="0"))
    op.drop_index("handoffs_open", "handoffs")
    to_do = sa.text("(terminal_seq = 0 OR terminal_seq > committed OR push = 2) AND purged = 0")
    op.create_index("handoffs_open", "handoffs", ["waits", "task"], sqlite_where=to_do)
