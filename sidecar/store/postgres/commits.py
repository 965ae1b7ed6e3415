"""Group commit: claims and appends are decided by ``bridge``, and a batch is written in one statement.

A decision is made on the row that this process last saw. The server applies it only if the row still has that
version, so the fence is checked in the writing transaction, and an owner's append costs one round trip. If another
process has written meanwhile, the row is read and the operations are decided again. A repeat after an unknown
outcome takes the same path, and ``decide_append`` recognises its entries by position and hash.

Every write also names this process's last acknowledged entry. If the server lacks it, a failover has lost commits.
The process then writes its recent changes again, and stops the tasks that still lack entries.
"""

from __future__ import annotations

import logging
import secrets
from collections import deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import count
from typing import Any, NamedTuple

import orjson
from sqlalchemy import bindparam, literal_column, select, text

from bridge.consensus.quorum import (
    Append,
    Appended,
    Claim,
    Granted,
    Refused,
    decide_append,
    decide_claim,
    decide_dispatch,
)
from bridge.consensus.takeover import decide_takeover
from bridge.errors import InvariantViolation
from bridge.journal import Tip
from bridge.lifecycle.work import IDLE_STATES
from sidecar.base.errors import StoreCorrupt, StoreError, StoreRewound, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.records import KeyRow, TaskView
from sidecar.base.util.caches import BoundedDict
from sidecar.store.grouping import OPERATION_BYTES, Outcome, size_of
from sidecar.store.postgres.connection import Database, Row
from sidecar.store.postgres.rows import COLUMNS, Change, Encoded, HandoffState
from sidecar.store.postgres.schema import ENDED, entries, handoffs
from sidecar.store.postgres.statements import CLOCK, NOW_MS, SCHEMA, Statement, escape, json_list, texts

log = logging.getLogger(__name__)

# -----------------------------------------------------------------------------------------------------------------
# Operations.


_NO_OUTCOME = Outcome(None)

Blocks = Callable[[str], bool]
"""Returns whether a session's lease blocks a claim on its handoffs."""


@dataclass(slots=True)
class Operation:
    """A request about one handoff, and its outcome once ``Committer.commit`` has returned.

    Attributes:
        task: the task id; None for a trial write.
        decide: applies the request to a change and returns the answer. It gets the server's time in milliseconds.
        size: the memory that it occupies, in bytes.
        creates: the handoff probably does not exist, so its row is not read first.
        timed: the decision uses the server's time, which comes with a fresh read of the row.
    """

    task: str | None = None
    decide: Callable[[Change, int], Any] = lambda _change, _now_ms: None
    size: int = OPERATION_BYTES
    creates: bool = False
    timed: bool = False
    outcome: Outcome = _NO_OUTCOME


def append_op(
    append: Append, view: TaskView | None, keys: Sequence[KeyRow] = (), inbox: Sequence[int] = (), *,
    dispatch: bool = False,
) -> Operation:  # fmt: skip
    """Returns the operation for an append or, with ``dispatch``, for a journal's first append."""
    rule = decide_dispatch if dispatch else decide_append

    def decide(change: Change, _: int) -> Appended | Refused:
        answer = change.append(append, rule(change.state.view, append, change.stored_hash, voters=1), view)
        if isinstance(answer, Appended):
            change.keys.update({(key.key_hash, key.generation): key for key in keys})
            change.inbox += inbox
        return answer

    return Operation(append.task, decide, size_of(append) + len((view and view.finished) or b""), creates=dispatch)


def claim_op(claim: Claim, blocks: Blocks) -> Operation:
    """Returns the operation for a sidecar's claim."""

    def decide(change: Change, now_ms: int) -> Granted | Refused:
        state = change.state
        is_held, has_ended = _is_held(state, claim, blocks), state.phase == ENDED
        decision = decide_claim(state.view, claim, holder_blocks=is_held, now_ms=now_ms, is_finished=has_ended)
        if isinstance(decision, Refused):
            return decision
        change.accept(decision[0])
        return decision[1]

    return Operation(claim.task, decide, timed=True)


def takeover_op(claim: Claim, append: Append, view: TaskView | None, blocks: Blocks) -> Operation:
    """Returns the operation for a worker's claim with its first append."""

    def decide(change: Change, now_ms: int) -> Appended | Refused:
        state = change.state
        is_held = state.summary.state not in IDLE_STATES and _is_held(state, claim, blocks)
        rule = partial(decide_takeover, holder_blocks=is_held, now_ms=now_ms)
        return change.append(append, rule(state.view, claim, append, change.stored_hash), view)

    return Operation(claim.task, decide, timed=True)


def _is_held(state: HandoffState, claim: Claim, blocks: Blocks) -> bool:
    holder = state.view.tip.fence.session
    return holder not in ("", claim.candidate) and not state.summary.released and blocks(holder)


def lost_error(task: str) -> StoreRewound:
    """Returns the error for a task whose journal lacks acknowledged entries."""
    message = f"task {task}: the database has lost acknowledged entries of its journal, so it was stopped"
    return StoreRewound(message, "see 'Lost commits' in docs/reference/postgres.md")


# -----------------------------------------------------------------------------------------------------------------
# The committer.


ROUNDS_MAX = 20
TASKS_MAX = 10_000
REDO_BYTES_MAX = 8 << 20
"""How much of its latest commits a process keeps, to write them again after a failover that lost them."""

_LOAD = Statement(
    select(handoffs.c.task, literal_column(NOW_MS), *COLUMNS).where(text(f"task = ANY({texts('tasks')})"))
)
_HASHES = Statement(
    select(entries.c.seq, entries.c.hash)
    .join(handoffs, handoffs.c.id == entries.c.handoff)
    .where(handoffs.c.task == bindparam("task"), entries.c.seq >= bindparam("seq"))
    .order_by(entries.c.seq)
    .limit(1000)
)
_WRITE = Statement(
    f"SELECT * FROM {SCHEMA}.write_changes(:writer, CAST(:witness AS jsonb), CAST(:changes AS jsonb), :bodies)"
)
_MISSING = Statement(f"""
SELECT tip->>0 FROM jsonb_array_elements(CAST(:tips AS jsonb)) tip
WHERE NOT {SCHEMA}.has_entry(tip->>0, (tip->1)::bigint, tip->>2)
""")
_STOP = Statement(f"""
UPDATE {SCHEMA}.handoffs SET lost = true, version = :version WHERE task = ANY({texts("tasks")})
RETURNING {SCHEMA}.durably()
""")


class Hints(NamedTuple):
    """The committed tasks that other processes should be notified of.

    Attributes:
        followed: the tasks that have followers.
        released: the tasks that their owner has given up.
    """

    followed: list[str]
    released: list[str]


class Committer:
    """Commits this process's batches. Only one thread may use it at a time.

    Attributes:
        commits: the number of transactions committed.
        rewinds: how often the database was found to have lost commits.
    """

    def __init__(self, database: Database) -> None:
        self.commits = self.rewinds = 0
        self._database = database
        self._writer = secrets.randbits(62)
        self._versions = count(secrets.randbits(62))  # a random number for each would cost a system call
        self._halted: InvariantViolation | None = None
        self._written = BoundedDict[str, HandoffState](TASKS_MAX)  # as acknowledged, newest last
        self._last_acknowledged: tuple[str, Tip] | None = None
        self._redo: deque[Encoded] = deque()
        self._redo_bytes = 0
        self._hashes: dict[tuple[str, int], str] = {}

    def commit(self, batch: Sequence[Operation]) -> Hints:
        """Commits a batch, and sets each operation's outcome. An empty batch is a trial write."""
        hints = Hints([], [])
        pending: dict[str, list[Operation]] = {}
        for operation in batch:
            if operation.task is not None:
                pending.setdefault(operation.task, []).append(operation)
        try:
            self._write_pending(pending, hints)
        except Exception as error:  # noqa: BLE001 - the operations receive it
            failed = error if isinstance(error, StoreError) else StoreError(f"cannot store the value: {error}")
            if type(failed) is StoreError and len(pending) > 1:  # only the task with the faulty value fails
                for alone in map(self.commit, pending.values()):
                    hints.followed.extend(alone.followed)
                    hints.released.extend(alone.released)
                return hints
            for operation in batch:
                if operation.task is None or operation.task in pending:
                    operation.outcome = Outcome(None, type(failed)(failed.message, failed.hint))
        return hints

    def _write_pending(self, pending: dict[str, list[Operation]], hints: Hints) -> None:
        """Decides and writes until no task is left in ``pending``."""
        if self._halted is not None:
            raise StoreCorrupt(f"{self._database.url}: writing has halted: {self._halted}", "verify the store")
        unread = {
            task
            for task, operations in pending.items()
            if any(each.timed for each in operations) or not (task in self._written or operations[0].creates)
        }
        for _ in range(ROUNDS_MAX):
            states, now_ms = self._load(unread)
            changes = [self._decide(task, states.get(task), pending[task], now_ms) for task in pending]
            try:
                conflicts = self._write([change for change in changes if change.accepted], hints)
            except StoreRewound:
                self._restore()
            else:
                for change in changes:
                    # A refusal counts only if its row was current.
                    if change.task not in conflicts and (change.accepted or change.task in unread):
                        errors = [each.outcome.error for each in pending.pop(change.task)]
                        self._halted = next((e for e in errors if isinstance(e, InvariantViolation)), self._halted)
                if not pending:
                    return
            unread = set(pending)
        raise StoreUnavailable(f"task {min(pending, default='')}: other processes keep writing to it", "try again")

    def _load(self, tasks: Collection[str]) -> tuple[dict[str, HandoffState], int]:
        """Returns the current rows of tasks, and the server's time."""
        self._hashes.clear()
        if not tasks:
            return {}, 0
        rows = self._database.run(_LOAD, tasks=json_list(tasks))
        states = {task: HandoffState.absent(task) for task in tasks}
        states.update({row[0]: HandoffState.from_row(row[2:]) for row in rows})
        return states, rows[0][1] if rows else self._database.run(CLOCK)[0][0]

    def _decide(self, task: str, read: HandoffState | None, operations: list[Operation], now_ms: int) -> Change:
        change = Change(task, read or self._written.get(task) or HandoffState.absent(task), self._read_hash)
        for operation in operations:
            try:
                lost = lost_error(task) if change.before.lost else None
                operation.outcome = Outcome(None if lost else operation.decide(change, now_ms), lost)
            except InvariantViolation as error:
                operation.outcome = Outcome(None, error)
        return change

    def _read_hash(self, task: str, seq: int) -> str | None:
        if (task, seq) not in self._hashes:
            rows = self._database.run(_HASHES, task=task, seq=seq)
            self._hashes.update({(task, position): found.hex() for position, found in rows})
        return self._hashes.get((task, seq))

    def _write(self, changes: list[Change], hints: Hints) -> set[str]:
        """Writes changes, and returns the tasks whose row had changed meanwhile."""
        encoded = [change.encode(next(self._versions), encrypts=self._database.is_encrypted) for change in changes]
        witness = self._last_acknowledged
        if witness and len(changes) == 1 and changes[0].before is self._written.get(witness[0]):
            witness = None  # the row's version vouches for it
        reach("store.before_commit")
        rows = write_changes(self._database, encoded, self._writer, witness)
        reach("store.after_commit")
        self.commits += 1
        conflicts = {task for task, conflict in rows if conflict}
        hints.followed.extend(task for task, conflict in rows if not conflict)
        for change, sent in zip(changes, encoded, strict=True):
            if change.task not in conflicts:
                self._add_to_redo(change, sent)
                if change.state.summary.released and not change.before.summary.released:
                    hints.released.append(change.task)
        return conflicts

    def _add_to_redo(self, change: Change, sent: Encoded) -> None:
        self._written[change.task] = change.state
        if change.entries:
            self._last_acknowledged = change.task, change.state.view.tip
        self._redo.append(sent)
        self._redo_bytes += len(sent.json) + len(sent.bodies)
        while self._redo_bytes > REDO_BYTES_MAX:
            oldest = self._redo.popleft()
            self._redo_bytes -= len(oldest.json) + len(oldest.bodies)

    def _restore(self) -> None:
        """Writes lost commits again, and stops the tasks that still lack acknowledged entries.

        A change applies only to the version that it was decided on, so none is applied twice or out of order.
        """
        database = self._database
        tips = {task: state.view.tip for task, state in self._written.items() if state.view.tip.seq}
        damaged = missing_tips(database, tips)
        write_changes(database, [change for change in self._redo if change.task in damaged], self._writer)
        if stopped := missing_tips(database, {task: tips[task] for task in damaged}):
            # A task that was lost whole needs a row too, or a repeat of its message would run it again.
            rows = [Change.for_new_handoff(task).encode(next(self._versions)) for task in stopped]
            write_changes(database, rows, self._writer)
            database.run(_STOP, tasks=json_list(stopped), version=next(self._versions))
        for task in stopped:
            del self._written[task]
            log.error("%s", lost_error(task), extra={"task": task})
        self._last_acknowledged = next(((task, tips[task]) for task in damaged - stopped), None)
        self.rewinds += 1
        log.critical(
            "%s has lost acknowledged commits, probably in a failover to a replica that was behind: of this "
            "process's tasks, %d were restored from memory and %d were stopped; use synchronous replication",
            database.url, len(damaged - stopped), len(stopped), extra={"why": StoreRewound.code},
        )  # fmt: skip


def write_changes(
    database: Database, changes: Iterable[Encoded], writer: int = 0, witness: tuple[str, Tip] | None = None
) -> list[Row]:
    """Calls the server's function of this name, which ``creation`` describes."""
    ordered = sorted(changes, key=lambda change: change.task)  # all writers lock rows in one order
    return database.run(
        _WRITE,
        writer=writer,
        witness=orjson.dumps(witness and _tip_params(*witness)).decode(),
        changes=(b"[%b]" % b",".join(change.json for change in ordered)).decode(),
        bodies=b"".join(change.bodies for change in ordered),
    )


def missing_tips(database: Database, tips: Mapping[str, Tip]) -> set[str]:
    """Returns the tasks whose journal lacks the entry at the given position with the given hash."""
    tips_json = orjson.dumps([_tip_params(task, tip) for task, tip in tips.items()]).decode()
    return {task for (task,) in database.run(_MISSING, tips=tips_json)}


def _tip_params(task: str, tip: Tip) -> tuple[str, int, str]:
    return escape(task), tip.seq, tip.hash
