"""Migration that marks finished handoffs with ``waits = 2``, so that appends need not update the open index.

Running sidecars of the previous release can keep using the store, but cannot reopen it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "over"
down_revision = "push"

_MARK = "UPDATE handoffs SET waits = 2 WHERE (terminal_seq BETWEEN 1 AND committed AND push != 2) OR purged = 1"


def upgrade() -> None:
    op.drop_index("handoffs_open", "handoffs")
    op.execute(_MARK)
    op.create_index("handoffs_open", "handoffs", ["waits", "task"], sqlite_where=sa.text("waits < 2"))
