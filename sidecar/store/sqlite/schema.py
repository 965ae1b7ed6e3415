"""The store's tables and indexes.

Each handoff has one row in ``handoffs``, the voter's state, and one in ``tasks``, the task view that reads and
lists use. Entries are clustered by handoff and position, so each journal is contiguous in the table.

Design notes:

* ``entries.position`` packs ``(handoff row, seq)`` into one integer key (``seq`` in the low 32 bits). SQLite
  clusters a table by its integer key only; a composite key would need a second b-tree and double every append.
* The voter derives ``terminal_seq`` and the summary for sweeps (``bridge.lifecycle.summary``) from the entries'
  kinds, not from the task view, because sweeps must be correct even if no view was ever written.
* One partial index serves both sweeps and the list of open handoffs, with waiting handoffs sorted last. It depends
  only on ``waits``, which events and checkpoints do not change, so they never update the index. A finished handoff
  stays in the index while it has pending push notifications.
* Orphans have their own index, because the supervisor polls for them while thousands of handoffs may be running.
  Checkpoints do not update it.
* Idle tasks have their own index too, so counting them does not scan other tasks. Rewriting a task view leaves
  ``reported`` unchanged; a later question to the client has a new ``status_at`` and can be reported again.
* Hashes are stored as 32 bytes, not as hex, which saves a fifth of the bytes written per streamed event.
"""

from __future__ import annotations

from sqlalchemy import (
    Boolean,
    Column,
    Computed,
    Connection,
    Index,
    Integer,
    LargeBinary,
    MetaData,
    Table,
    Text,
    text,
)
from sqlalchemy.schema import CreateTable

from sidecar.store.sealing import ENDS

APPLICATION_ID = 0x44485053
"""The ``PRAGMA application_id`` that distinguishes a store from another program's database."""

REVISION = "idle"
"""The schema's name in the table ``alembic_version``. All releases use this name, and refuse any other."""

SEQ_BITS = 32

# Conditions of partial indexes: SQLite uses such an index only where a query repeats its condition literally.
TO_DO = (
    "(handoffs.terminal_seq = 0 OR handoffs.terminal_seq > handoffs.committed OR handoffs.push = 2) "
    "AND handoffs.purged = 0 "
    "AND handoffs.waits < 2 "
    "AND handoffs.waits IN (0, 1)"  # SQLite uses the index only if the query constrains its first column
)
AT_WORK = TO_DO.replace("waits IN (0, 1)", "waits = 0")
OPEN = TO_DO + " AND (handoffs.terminal_seq = 0 OR handoffs.terminal_seq > handoffs.committed)"
LISTED = "tasks.listed"
# A run may stay ``running`` while it waits for its client's authorisation, and no progress timeout catches that.
IDLING = "(state = 'suspended' OR (state = 'running' AND task_state = 'TASK_STATE_AUTH_REQUIRED'))"
ORPHANED = "handoffs.state = 'orphaned'"
# A purged handoff has no entries; an erased one keeps all of them.
_FIRST = f"(handoffs.id << {SEQ_BITS}) + 1"
HAS_JOURNAL = f"(handoffs.purged = 0 OR EXISTS (SELECT 1 FROM entries WHERE position = {_FIRST}))"  # noqa: S608

metadata = MetaData()

version = Table("alembic_version", metadata, Column("version_num", Text, primary_key=True))

meta = Table(
    "meta",
    metadata,
    Column("name", Text, primary_key=True),
    Column("value", Text, nullable=False),
    sqlite_with_rowid=False,
)

handoffs = Table(
    "handoffs",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("task", Text, nullable=False, unique=True),
    Column("promised_n", Integer, nullable=False),
    Column("promised_session", Text, nullable=False),
    Column("tip_n", Integer, nullable=False),
    Column("tip_session", Text, nullable=False),
    Column("tip_seq", Integer, nullable=False),
    Column("tip_hash", LargeBinary, nullable=False),
    Column("committed", Integer, nullable=False),
    Column("granted_n", Integer),
    Column("granted_session", Text),
    Column("granted_until_ms", Integer, nullable=False),
    Column("granted_boot", Text),  # grant times are valid only within one boot of the host
    Column("terminal_seq", Integer, nullable=False),  # 0: not terminal
    Column("purged", Boolean(create_constraint=False), nullable=False),
    Column(
        "released", Boolean(create_constraint=False), nullable=False
    ),  # orphaned by its owner, not claimed since
    Column("state", Text, nullable=False, server_default="absent"),  # includes uncommitted entries
    Column("due", Boolean(create_constraint=False), nullable=False, server_default="0"),
    Column("cancel", Boolean(create_constraint=False), nullable=False, server_default="0"),
    # 0: active. 1: fully committed with nothing to do, so sweeps skip it. 2: finished.
    Column("waits", Boolean(create_constraint=False), nullable=False, server_default="0"),
    Column(
        "shown_seq", Integer, nullable=False, server_default="0"
    ),  # journal position of the task view; 0: unknown
    Column("push", Integer, nullable=False, server_default="0"),  # bridge.lifecycle.push.DeliveryStatus
)
handoffs_open = Index(
    "handoffs_open",
    handoffs.c.waits, handoffs.c.task,
    sqlite_where=text("waits < 2"),
)  # fmt: skip
handoffs_orphaned = Index("handoffs_orphaned", handoffs.c.task, sqlite_where=text("state = 'orphaned'"))

entries = Table(
    "entries",
    metadata,
    Column("position", Integer, primary_key=True),
    Column("fence_n", Integer, nullable=False),
    Column("fence_session", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("at", Integer, nullable=False),
    Column("body_hash", LargeBinary, nullable=False),
    Column("prev", LargeBinary, nullable=False),
    Column("hash", LargeBinary, nullable=False),
    Column("body", LargeBinary),
    # Virtual columns for inspection in the sqlite3 shell; they take no space.
    Column("handoff", Integer, Computed(f"position >> {SEQ_BITS}", persisted=False)),
    Column("seq", Integer, Computed(f"position & {(1 << SEQ_BITS) - 1}", persisted=False)),
)

tasks = Table(
    "tasks",
    metadata,
    Column("handoff", Integer, primary_key=True),
    Column("task", Text, nullable=False),
    Column("tenant", Text, nullable=False),
    Column("principal", Text, nullable=False),
    Column("context_id", Text, nullable=False),
    Column("state", Text, nullable=False),
    Column("task_state", Text, nullable=False),
    Column("status_at", Integer, nullable=False),
    Column("listed", Boolean(create_constraint=False), nullable=False),
    Column("reported", Integer, nullable=False, server_default="0"),  # the status_at that was reported as idle
)
tasks_idling = Index("tasks_idling", tasks.c.status_at, tasks.c.reported, sqlite_where=text(IDLING))
tasks_by_status = Index(
    "tasks_by_status",
    tasks.c.tenant, tasks.c.principal, tasks.c.status_at, tasks.c.task,
    sqlite_where=text("listed"),
)  # fmt: skip
tasks_by_context = Index(
    "tasks_by_context",
    tasks.c.tenant, tasks.c.principal, tasks.c.context_id, tasks.c.status_at, tasks.c.task,
    sqlite_where=text("listed"),
)  # fmt: skip

# The module ``totals`` creates these three.
handoffs_failed = Index("handoffs_failed", handoffs.c.id, sqlite_where=text("state IN ('failed', 'expired')"))
tasks_by_state = Index(
    "tasks_by_state",
    tasks.c.tenant, tasks.c.principal, tasks.c.task_state, tasks.c.status_at, tasks.c.task,
    sqlite_where=text("listed"),
)  # fmt: skip
totals = Table(
    "totals",
    metadata,
    Column("tenant", Text, primary_key=True),
    Column("principal", Text, primary_key=True),
    Column("task_state", Text, primary_key=True),
    Column("tasks", Integer, nullable=False),
    sqlite_with_rowid=False,
)

# The module ``queue`` creates this one.
queue = Table(
    "queue",
    metadata,
    Column("handoff", Integer, primary_key=True),
    *(Column(name, Text, nullable=False) for name in ("task", "group_label", "lane", "context")),
    *(Column(name, Integer, nullable=False) for name in ("since", "not_before")),
    Index("queue_by_lane", "group_label", "lane", "since"),
    Index("queue_by_context", "group_label", "lane", "context", "since"),
)

# The module ``shared`` creates these two.
shared_bodies = Table(
    "shared_bodies",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("hash", Text, nullable=False, unique=True),
    Column("body", LargeBinary, nullable=False),
)
shared_uses = Table(
    "shared_uses",
    metadata,
    Column("position", Integer, primary_key=True),
    Column("body", Integer, nullable=False),
    Index("shared_uses_by_body", "body"),
)

finished = Table(
    "finished",
    metadata,
    Column("handoff", Integer, primary_key=True),
    Column("body", LargeBinary, nullable=False),
)

keys = Table(
    "keys",
    metadata,
    Column("key_hash", Text, primary_key=True),
    Column("generation", Integer, primary_key=True),
    Column("task", Text, nullable=False),
    Column("intent", Text, nullable=False),
    Column("answered", Boolean(create_constraint=False), nullable=False),
    sqlite_with_rowid=False,
)

inbox = Table(
    "inbox",
    metadata,
    Column("id", Integer, primary_key=True),
    Column("task", Text, nullable=False),
    Column("kind", Text, nullable=False),
    Column("body", LargeBinary, nullable=False),
    sqlite_autoincrement=True,  # ids are never reused, so a late deletion cannot hit another message
)
inbox_by_task = Index("inbox_by_task", inbox.c.task)


def create_tables(connection: Connection) -> None:
    """Makes an empty database a store. A transaction must be open."""
    connection.exec_driver_sql(f"PRAGMA application_id={APPLICATION_ID}")
    for table in (version, meta, handoffs, entries, tasks, finished, keys, inbox):
        connection.execute(CreateTable(table))
    # The order is fixed, because it decides between two indexes that serve a query equally well.
    for index in (
        tasks_by_status,
        tasks_by_context,
        inbox_by_task,
        handoffs_open,
        handoffs_orphaned,
        tasks_idling,
    ):
        index.create(connection)
    connection.execute(version.insert().values(version_num=REVISION))


def opened(body: str) -> str:
    """Returns the SQL for the content of a column that may be encrypted."""
    return f"iif(substr({body}, -{len(ENDS)}) = x'{ENDS.hex()}', opened({body}), {body})"


def first_position(handoff: int, seq: int = 0) -> int:
    """Returns the ``entries.position`` key for a position in a handoff's journal."""
    return (handoff << SEQ_BITS) | seq


def last_position(handoff: int) -> int:
    """Returns the largest ``entries.position`` key that a handoff's journal can have."""
    return (handoff << SEQ_BITS) | ((1 << SEQ_BITS) - 1)
