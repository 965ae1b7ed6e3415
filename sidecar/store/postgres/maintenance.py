"""Blocking writes outside the journal: the inbox, kept values, idle tasks, retention and erasure."""

from __future__ import annotations

import secrets
from collections.abc import Sequence

from sqlalchemy import bindparam, func, literal_column, select, text
from sqlalchemy.dialects.postgresql import insert

from bridge.consensus.tombstone import decide_purge
from bridge.journal import Kind
from bridge.lifecycle.erasure import keeps_body
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from sidecar.base.records import IdleTask, StoppedTask
from sidecar.store.overview import FAILED, dead_letter_sql
from sidecar.store.postgres.connection import Database
from sidecar.store.postgres.rows import COLUMNS, HandoffState
from sidecar.store.postgres.schema import ENDED, IDLING, digest, handoffs, kept
from sidecar.store.postgres.statements import SCHEMA, Statement, json_list, texts
from sidecar.store.sealing import sealed

KEYS = "encryption keys"
"""The name of the kept value that stands in for a key file."""

_DURABLY = f"{SCHEMA}.durably()"

# A lost reply may add an item twice. The owner recognises the repeat, as it does a client's.
_PUT = Statement(f"""
INSERT INTO {SCHEMA}.inbox (task, kind, body) VALUES (:task, :kind, :body) RETURNING {_DURABLY}
""")
_KEEP, _KEEP_FIRST = (
    Statement(
        insert(kept)
        .on_conflict_do_update(index_elements=[kept.c.key], set_={"value": literal_column(value)})
        .returning(kept.c.value, literal_column(_DURABLY))
    )
    for value in ("excluded.value", "kept.value")
)
_GET_VALUE = Statement(select(kept.c.value).where(kept.c.key == bindparam("key")))
_VALUE_NAMES = Statement(
    select(kept.c.name).where(text("key > ''"), func.starts_with(kept.c.name, bindparam("prefix")))
)

_IDLE = f"FROM {SCHEMA}.tasks t WHERE {IDLING} AND status_at < :before_ms"
_IDLE_COUNT = Statement(f"SELECT count(*) {_IDLE}")
_UNREPORTED = Statement(f"""
SELECT (SELECT id FROM {SCHEMA}.handoffs WHERE task = t.task), task, context_id, status_at {_IDLE}
AND reported <> status_at ORDER BY status_at LIMIT :limit
""")
_REPORT = Statement(f"""
UPDATE {SCHEMA}.tasks SET reported = status_at
FROM unnest({texts("tasks")}, CAST(:since AS bigint[])) AS idle (id, since)
WHERE task = idle.id AND status_at = idle.since AND reported <> status_at AND {IDLING} RETURNING task
""")

_REVIEWS = Statement(f"""
SELECT task, seq, at FROM {SCHEMA}.handoffs h, LATERAL (
    SELECT seq, at FROM {SCHEMA}.entries WHERE handoff = h.id AND kind = 'review' ORDER BY seq DESC LIMIT 1) e
WHERE phase < 2 AND state = 'review' AND NOT purged
""")
_DEAD_LETTERS = Statement(f"""
SELECT task, seq, at FROM {SCHEMA}.handoffs h, LATERAL (
    SELECT seq, at FROM {SCHEMA}.entries WHERE handoff = h.id AND seq = terminal_seq
    AND {dead_letter_sql("position('{}' IN substr(body, 1, 20)) = 1")} AND NOT EXISTS (
        SELECT FROM {SCHEMA}.entries WHERE handoff = h.id AND seq > terminal_seq AND kind = 'resolved') OFFSET 0) e
WHERE {FAILED} AND NOT purged
""")

_ENDED = f"FROM {SCHEMA}.handoffs WHERE ended_ms < :before_ms AND phase = {ENDED}"
_ENDED_TASKS = Statement(f"""
WITH open AS MATERIALIZED (
    SELECT context FROM {SCHEMA}.handoffs JOIN {SCHEMA}.tasks USING (task)
    WHERE phase < 2 AND terminal_seq = 0 AND context_id <> '')
SELECT task {_ENDED} AND NOT worker
AND coalesce((SELECT context FROM {SCHEMA}.tasks WHERE task = handoffs.task), '') NOT IN (SELECT context FROM open)
ORDER BY ended_ms LIMIT :limit
""")
_ENDED_WORK = Statement(f"SELECT task, state, purged {_ENDED} AND worker ORDER BY ended_ms")
_LOCK = Statement(select(handoffs.c.id, *COLUMNS).where(handoffs.c.task == bindparam("task")).with_for_update())
_WRITE_TOMBSTONE = f"""
views AS (DELETE FROM {SCHEMA}.tasks WHERE task = :task), items AS (DELETE FROM {SCHEMA}.inbox WHERE task = :task)
UPDATE {SCHEMA}.handoffs SET purged = true, phase = {ENDED}, granted_n = NULL, granted_session = NULL,
    version = :version, ended_ms = :ended_ms
WHERE id = :id RETURNING {_DURABLY}
"""
_PURGE = Statement(f"WITH journal AS (DELETE FROM {SCHEMA}.entries WHERE handoff = :id), {_WRITE_TOMBSTONE}")
_ERASE = Statement(f"""
WITH journal AS (
    UPDATE {SCHEMA}.entries SET body = NULL WHERE handoff = :id
    AND kind <> ALL(CASE WHEN seq > :terminal_seq THEN {texts("kept_after")} ELSE {texts("kept_before")} END)
), {_WRITE_TOMBSTONE}
""")


class Maintenance:
    """The writes of ``ports.Inbox``, ``KeyValue`` and ``Cleanup``, which describe them. Thread-safe."""

    def __init__(self, database: Database) -> None:
        self._database, self._run = database, database.run

    def inbox_put(self, task: str, kind: str, body: bytes) -> None:
        """Adds an item to a task's inbox."""
        self._run(_PUT, task=task, kind=kind, body=sealed(body) if self._database.is_encrypted else body)

    def put_value(self, name: str, value: str) -> None:
        self._run(_KEEP, key=digest(name), name=name, value=value)

    def keep_first(self, name: str, value: str) -> str:
        """Stores a value unless the name has one, and returns the stored value."""
        return str(self._run(_KEEP_FIRST, key=digest(name), name=name, value=value)[0][0])

    def get_value(self, name: str) -> str | None:
        return next((value for (value,) in self._run(_GET_VALUE, key=digest(name))), None)

    def value_names(self, prefix: str) -> set[str]:
        return {name.removeprefix(prefix) for (name,) in self._run(_VALUE_NAMES, prefix=prefix)}

    def open_reviews(self) -> list[StoppedTask]:
        return [StoppedTask(*row) for row in self._run(_REVIEWS)]

    def open_dead_letters(self) -> list[StoppedTask]:
        return [StoppedTask(*row) for row in self._run(_DEAD_LETTERS)]

    def idle_tasks(self, before_ms: int, limit: int) -> tuple[int, list[IdleTask]]:
        ((count,),) = self._run(_IDLE_COUNT, before_ms=before_ms)
        found = self._run(_UNREPORTED, before_ms=before_ms, limit=limit) if count else []
        return count, [IdleTask(*row) for row in found]

    def report_idle(self, tasks: Sequence[IdleTask]) -> list[IdleTask]:
        rows = self._run(
            _REPORT, tasks=json_list(each.task for each in tasks), since=[each.since for each in tasks]
        )
        return [each for each in tasks if (each.task,) in rows]

    def ended_tasks(self, before_ms: int, limit: int) -> list[str]:
        """Returns clients' tasks that ended before a time and are in no open context, including erased ones."""
        return [task for (task,) in self._run(_ENDED_TASKS, before_ms=before_ms, limit=limit)]

    def ended_work(self, before_ms: int) -> list[tuple[str, bool]]:
        """Returns the worker handoffs that ended before a time, and whether each may be a dead letter."""
        rows = self._run(_ENDED_WORK, before_ms=before_ms)
        return [(task, state in (State.FAILED, State.EXPIRED) and not erased) for task, state, erased in rows]

    def lock(self, task: str) -> tuple[int, HandoffState]:
        """Locks a handoff's row until the open transaction ends, and returns its id and state."""
        rows = self._run(_LOCK, task=task)
        return (rows[0][0], HandoffState.from_row(rows[0][1:])) if rows else (0, HandoffState.absent(task))

    def purge(self, task: str) -> bool:
        """Replaces a finished handoff with a tombstone, unless it owes notifications. Returns whether it did."""
        with self._database.transaction():
            id_, state = self.lock(task)
            owes = state.summary.push is DeliveryStatus.PENDING and not state.view.purged
            if owes or decide_purge(state.view, task, state.terminal_seq) is None:
                return False
            self._run(_PURGE, id=id_, task=task, version=secrets.randbits(62), ended_ms=None)
        return True

    def erase(self, task: str) -> None:
        """Erases a finished handoff's content. Its entries stay, without bodies, until retention deletes them."""
        before, after = (json_list(k for k in Kind if keeps_body(k, ended=ended)) for ended in (False, True))
        with self._database.transaction():
            id_, state = self.lock(task)
            if not state.view.purged and decide_purge(state.view, task, state.terminal_seq) is not None:
                self._run(
                    _ERASE, id=id_, task=task, version=secrets.randbits(62), ended_ms=state.ended_ms,
                    terminal_seq=state.terminal_seq, kept_before=before, kept_after=after,
                )  # fmt: skip
