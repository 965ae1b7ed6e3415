"""A store for callers that block: the thread that asks is the one that commits.

Beside a server one thread writes for everybody (``writer``). A worker has one thing to write and waits for it, so
a second thread would only cost it two hand-overs for each checkpoint. Threads that come while another one commits
are taken along by the next commit, all of them at once.

Files, rules, turns and sessions are those of every other process at the store: a sidecar, its commands and workers
may use one together. This file must not know what entries mean. The failures it prevents: an fsync for each thread
where one would do for all, a claim whose journal has moved on in between.
"""

from __future__ import annotations

import os
import secrets
import threading
from collections.abc import Callable, Sequence
from contextlib import closing, suppress
from functools import partial
from pathlib import Path
from typing import Self

from bridge.journal import Entry
from bridge.lease import LEASE_MARGIN_MS, Evidence
from bridge.quorum import Append, Appended, Claim, Refused, decide_append, decide_dispatch
from bridge.takeover import decide_takeover
from bridge.tombstone import Tombstone
from bridge.work import NOBODY_ACTS
from sidecar.errors import StoreCorrupt, StoreError, StoreUnavailable
from sidecar.records import TaskView
from sidecar.store import pieces, retention
from sidecar.store.changes import Changes
from sidecar.store.connect import path_of, reading_engine
from sidecar.store.erasure import clean_log, erase
from sidecar.store.faults import translated
from sidecar.store.hosttime import boot_id, now_ms
from sidecar.store.rows import Rows
from sidecar.store.sessionfile import SessionFile
from sidecar.store.sessionrow import Renewal
from sidecar.store.store import Opened, opened
from sidecar.store.transactions import Outcome, Runnable, Transactions
from sidecar.store.voter import Decide, continued

_DISPATCH, _APPEND = partial(decide_dispatch, voters=1), partial(decide_append, voters=1)

READERS = 4

TTL_MS = 10_000
"""Of a worker's session. The kernel tells of its death at once: this is for one that hangs, and must not strike
one that computes for seconds without letting any other thread run."""

_ALL = 1 << 31


class DirectVoter:
    """A store, opened by a process that blocks while it writes. Any thread may call it.

    Attributes:
        session: under which this process claims; over when it dies, however it dies.
        ttl_ms: how long a renewal of it lasts.
    """

    def __init__(self, path: Path, given: Opened, ttl_ms: int) -> None:
        self.ttl_ms = ttl_ms
        self._path, self._use, self._files = path, given.use, given.files
        self._transactions = Transactions(path, boot_id())
        self._reading = reading_engine(path, READERS)
        self._doing, self._pid = f"reading from {path}", os.getpid()
        self._waiting: list[_Asked] = []
        self._queue, self._committing = threading.Lock(), threading.Lock()
        self._closed = False
        # A name for one life only: nobody comes back under it.
        self.session = self._files.register(f"worker-{secrets.token_hex(8)}", role="worker").session

    @classmethod
    def open(cls, url: str | Path, *, ttl_ms: int = TTL_MS, margin_ms: int = LEASE_MARGIN_MS) -> Self:
        """Open a store, creating or migrating it; arguments and errors as ``Store.open``."""
        path = path_of(url)
        given = opened(path, lambda: SessionFile(path, ttl_ms, margin_ms), alone=True, restored=False)
        try:
            return cls(path, given, ttl_ms)
        except BaseException:
            given.files.close()
            given.use.end()
            raise

    @property
    def commits(self) -> int:
        """Disk writes so far."""
        return self._transactions.commits

    def read(self, task: str, after: int = 0) -> list[Entry]:
        """All committed entries of a journal after a position.

        Raises:
            StoreError: they could not be read.
        """
        self._check()
        with translated(self._doing), closing(self._reading.raw_connection()) as connection:
            return pieces.entries(pieces.driver(connection), task, after, _ALL)

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Begin a journal; refused where there is one.

        Raises:
            StoreError: nothing was written, or nobody knows; the same may be asked again.
        """
        return self._run(_Appending(append, view, _DISPATCH))

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Claim a journal and continue it, in one transaction: refused where it does not end as the append says.

        Raises:
            StoreError: nothing was written, or nobody knows.
        """
        return self._run(_Claiming(claim, append, view, self._files.blocks))

    def seize(self, made: Callable[[], tuple[Claim, Append, TaskView | None]]) -> Appended | Refused:
        """``claim``, although the owner lives: an operator says so. It is ``made`` while nobody can write."""
        return self._run(_Late(lambda: _Claiming(*made(), lambda _: False)))

    def erase(self, stone: Tombstone) -> None:
        """Take the content out of a finished handoff; see ``erasure``."""
        self._run(_Erasing(stone))
        clean_log(self._path)

    def purge(self, before_ms: int) -> tuple[int, int]:
        """Delete workers' handoffs that ended before this (milliseconds since 1970 UTC); see ``retention``.

        Returns:
            How many are gone, and how many dead letters stay because nobody has seen to them.

        Raises:
            StoreError: some may be gone; the same may be asked again.
        """
        self._check()
        with translated(self._doing), closing(self._reading.raw_connection()) as connection:
            old = retention.work_over(pieces.driver(connection), before_ms)
        over = [task for task, doubtful in old if not (doubtful and retention.waits(self.read(task)))]
        for task in over:
            self._run(_Purging(task))
        return len(over), len(old) - len(over)

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        """Continue a journal.

        Raises:
            StoreError: nothing was written, or nobody knows; the same append may be offered again.
        """
        return self._run(_Appending(append, view, _APPEND))

    def gone(self, session: str) -> str:
        """Why a session keeps nobody from what it owned last; "" while it does.

        Raises:
            StoreError: nobody knows.
        """
        self._check()
        if session in ("", self.session) or self._files.blocks(session):
            return ""
        rows = self._files.rows(session)
        evidence = rows[0].evidence if rows else Evidence.LOCK_FREED
        return (evidence or Evidence.EXPIRED).value

    def renew(self) -> bool:
        """Say that this process lives; False where its session is over.

        Raises:
            StoreError: nobody knows.
        """
        self._check()
        return self._files.renew(self.session, ready=False) is Renewal.RENEWED

    def close(self) -> None:
        """End the session: whatever it still owns is free."""
        with self._committing:
            if self._closed:
                return
            self._closed = True
            if os.getpid() == self._pid:
                with suppress(StoreError):  # the lock that the kernel frees says the same
                    self._files.release(self.session)
                self._transactions.close()
            self._files.close()
            self._reading.dispose()
            self._use.end()

    def _check(self) -> None:
        if self._closed:
            raise StoreUnavailable(f"{self._path}: the store is closed", "open it again")
        if os.getpid() != self._pid:
            told = f"{self._path} was opened by process {self._pid}, of which this one is a fork"
            raise StoreUnavailable(told, "open the store in the process that uses it")

    def _run(self, operation: Runnable) -> Appended | Refused:
        asked = _Asked(operation)
        with self._queue:
            self._waiting.append(asked)
        with self._committing:
            if asked.outcome is None:  # nobody took it along
                with self._queue:
                    batch, self._waiting = self._waiting, []
                self._commit(batch)
        assert asked.outcome is not None
        if asked.outcome.error is not None:
            raise asked.outcome.error
        answer: Appended | Refused = asked.outcome.answer
        return answer

    def _commit(self, batch: Sequence[_Asked]) -> None:
        operations, transactions = [each.operation for each in batch], self._transactions
        try:
            self._check()
            if transactions.halted is not None:
                told = f"{self._path}: this voter has halted: {transactions.halted}"
                raise StoreCorrupt(told, "verify the store")
            with transactions.turn():
                outcomes = transactions.commit(operations)
            transactions.changes = Changes()  # nobody here follows them, and they would add up
        except Exception as error:  # noqa: BLE001  (every thread of the batch gets it)
            outcomes = transactions.failed(operations, error)
        for asked, outcome in zip(batch, outcomes, strict=True):
            asked.outcome = outcome


class _Asked:
    __slots__ = ("operation", "outcome")

    def __init__(self, operation: Runnable) -> None:
        self.operation = operation
        self.outcome: Outcome | None = None


class _Appending:
    __slots__ = ("_append", "_decide", "_view")

    def __init__(self, append: Append, view: TaskView | None, decide: Decide) -> None:
        self._append, self._view, self._decide = append, view, decide

    def run(self, rows: Rows) -> Appended | Refused:
        return continued(rows, self._append, self._decide, self._view)


class _Erasing:
    __slots__ = ("_stone",)

    def __init__(self, stone: Tombstone) -> None:
        self._stone = stone

    def run(self, rows: Rows) -> None:
        erase(rows, self._stone)


class _Purging:
    __slots__ = ("_task",)

    def __init__(self, task: str) -> None:
        self._task = task

    def run(self, rows: Rows) -> None:
        retention.delete(rows, self._task)


class _Late:
    __slots__ = ("_made",)

    def __init__(self, made: Callable[[], Runnable]) -> None:
        self._made = made

    def run(self, rows: Rows) -> object:
        return self._made().run(rows)


class _Claiming:
    __slots__ = ("_append", "_blocks", "_claim", "_view")

    def __init__(self, claim: Claim, append: Append, view: TaskView | None, blocks: Callable[[str], bool]) -> None:
        self._claim, self._append, self._view, self._blocks = claim, append, view, blocks

    def run(self, rows: Rows) -> Appended | Refused:
        claim, held = self._claim, rows.held(self._claim.task)
        holder = held.view.tip.fence.session
        free = holder in ("", claim.candidate) or held.gist.released or held.gist.state in NOBODY_ACTS
        blocks = not free and self._blocks(holder)
        return continued(
            rows,
            self._append,
            lambda view, append, stored_hash: decide_takeover(
                view, claim, append, stored_hash, holder_blocks=blocks, now_ms=now_ms()
            ),
            self._view,
        )
