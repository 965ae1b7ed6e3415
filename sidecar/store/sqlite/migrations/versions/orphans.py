"""Migration that indexes orphaned handoffs, so that finding them does not scan the running ones.

Running sidecars of the previous release can keep using the store, but cannot reopen it.
"""

from __future__ import annotations

import sqlalchemy as sa
from alembic import op

revision = "orphans"
down_revision = "over"


def upgrade() -> None:
    op.create_index("handoffs_orphaned", "handoffs", ["task"], sqlite_where=sa.text("state = 'orphaned'"))
