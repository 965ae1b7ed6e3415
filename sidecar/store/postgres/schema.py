"""The tables and columns from which SQLAlchemy builds statements. ``creation`` has the whole schema's SQL."""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import orjson
from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    Identity,
    LargeBinary,
    MetaData,
    SmallInteger,
    Table,
    Text,
)

from sidecar.store.postgres.statements import SCHEMA, escape

NAME = Text(collation="C")
"""Text that sorts by code point, as in Python and SQLite, whatever the database's locale."""

AT_WORK, WAITING, ENDED = 0, 1, 2
"""The values of ``handoffs.phase``. Sweeps read only the first."""

# A run may stay ``running`` while it waits for its client's authorisation.
IDLING = "(state = 'suspended' OR (state = 'running' AND task_state = 'TASK_STATE_AUTH_REQUIRED'))"

metadata = MetaData(schema=SCHEMA)


def _required_columns(kind: Any, names: str) -> list[Column[Any]]:
    return [Column(name, kind, nullable=False) for name in names.split()]


handoffs = Table(
    "handoffs",
    metadata,
    Column("id", BigInteger, Identity(), primary_key=True),
    Column("task", NAME, nullable=False, unique=True),
    Column("version", BigInteger, nullable=False),  # random and new with every write, so it never recurs
    *_required_columns(BigInteger, "promised_n tip_n tip_seq granted_until_ms terminal_seq"),
    *_required_columns(Text, "promised_session tip_session state"),
    *_required_columns(LargeBinary, "tip_hash"),
    *_required_columns(SmallInteger, "phase push"),
    *_required_columns(Boolean, "purged released due cancel worker"),
    Column("granted_n", BigInteger),
    Column("granted_session", Text),
    Column("ended_ms", BigInteger),  # set while retention has something left to delete
    Column("lost", Boolean, nullable=False, server_default="false"),  # a failover lost acknowledged entries
)

entries = Table(
    "entries",
    metadata,
    Column("handoff", BigInteger, primary_key=True),
    Column("seq", BigInteger, primary_key=True),
    *_required_columns(BigInteger, "fence_n at"),
    *_required_columns(Text, "fence_session kind"),
    *_required_columns(LargeBinary, "body_hash prev hash"),
    Column("body", LargeBinary),
)

tasks = Table(
    "tasks",
    metadata,
    Column("task", NAME, primary_key=True),
    *_required_columns(LargeBinary, "caller context"),  # see ``digest``
    *_required_columns(Text, "tenant principal context_id state task_state"),
    *_required_columns(BigInteger, "status_at"),
    *_required_columns(Boolean, "listed"),
    Column("reported", BigInteger, nullable=False, server_default="0"),  # the status_at that was reported as idle
    Column("finished", LargeBinary),
)

totals = Table(
    "totals",
    metadata,
    Column("id", BigInteger, Identity(), primary_key=True),
    *_required_columns(LargeBinary, "caller"),
    *_required_columns(Text, "task_state"),
    *_required_columns(BigInteger, "tasks"),
)

keys = Table(
    "keys",
    metadata,
    Column("key_hash", NAME, primary_key=True),
    Column("generation", BigInteger, primary_key=True),
    *_required_columns(Text, "task intent"),
    *_required_columns(Boolean, "answered"),
)

inbox = Table(
    "inbox",
    metadata,
    Column("id", BigInteger, Identity(), primary_key=True),
    *_required_columns(NAME, "task"),
    *_required_columns(Text, "kind"),
    *_required_columns(LargeBinary, "body"),
)

kept = Table(
    "kept", metadata, Column("key", LargeBinary, primary_key=True), *_required_columns(Text, "name value")
)


def digest(*parts: str) -> bytes:
    """Returns the index key of texts of any length."""
    return sha256(orjson.dumps([escape(part) for part in parts])).digest()[:16]
