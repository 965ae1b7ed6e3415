"""The store's tables and indexes. ``creation`` has their SQL, and the server-side functions.

Design notes:

* The database is the only voter, so every stored entry is committed.
* ``entries`` is insert-only. An event changes no indexed column of ``handoffs``, so that update stays on its page.
* Lists are indexed by digests, because a caller's name or a context id may be longer than an index key.
* Sweeps, retention and ListTasks' total use partial indexes and counters, so finished tasks do not slow them.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any

import orjson
from sqlalchemy import (
    BigInteger,
    Boolean,
    Column,
    DateTime,
    Identity,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    SmallInteger,
    Table,
    Text,
    text,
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
    Index("handoffs_open", "phase", postgresql_where=text("phase < 2")),
    Index("handoffs_ended", "worker", "ended_ms", postgresql_where=text("ended_ms IS NOT NULL")),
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
    Index("tasks_by_caller", "caller", "status_at", "task", postgresql_where=text("listed")),
    Index("tasks_by_state", "caller", "task_state", "status_at", "task", postgresql_where=text("listed")),
    Index("tasks_by_context", "context", "status_at", "task", postgresql_where=text("listed")),
    Index("tasks_idling", "status_at", postgresql_where=text(IDLING)),
)

# A trigger counts the listed tasks. One total may be spread over several rows, so that writers never wait.
totals = Table(
    "totals",
    metadata,
    Column("id", BigInteger, Identity(), primary_key=True),
    *_required_columns(LargeBinary, "caller"),
    *_required_columns(Text, "task_state"),
    *_required_columns(BigInteger, "tasks"),
    Index("totals_by_caller", "caller", "task_state"),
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
    Index("inbox_by_task", "task"),
)

kept = Table(
    "kept", metadata, Column("key", LargeBinary, primary_key=True), *_required_columns(Text, "name value")
)

sessions = Table(
    "sessions",
    metadata,
    Column("session", NAME, primary_key=True),
    *_required_columns(NAME, "name"),
    *_required_columns(Text, "group_name role url"),
    *_required_columns(BigInteger, "boot lease_ms capacity"),
    *_required_columns(Boolean, "ready draining released"),
    *_required_columns(DateTime(timezone=True), "renewed"),
)

# The target of trial writes.
probes = Table("probes", metadata, Column("slot", Integer, primary_key=True, autoincrement=False))

# The first renewal since the server came up. Crash recovery and promotion empty an unlogged table, and any other
# restart changes ``started``.
uptime = Table(
    "uptime",
    metadata,
    Column("started", DateTime(timezone=True), primary_key=True),
    *_required_columns(DateTime(timezone=True), "since"),
    prefixes=["UNLOGGED"],
)

# The channels to notify of a task's commits.
followers = Table(
    "followers",
    metadata,
    Column("task", NAME, primary_key=True),
    Column("channel", NAME, primary_key=True),
    *_required_columns(DateTime(timezone=True), "until"),
    prefixes=["UNLOGGED"],
)


def digest(*parts: str) -> bytes:
    """Returns the index key of texts of any length."""
    return sha256(orjson.dumps([escape(part) for part in parts])).digest()[:16]
