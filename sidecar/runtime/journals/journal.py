"""The writer of a journal that this session owns: appends in order, under one fence.

Appends are pipelined, and entries are published in order after their commit. No event reaches a client, and no
request reaches the agent, before the entry that records it is durable.

During a store outage, entries wait in a bounded buffer and are retried; nothing is published meanwhile. If another
session turns out to own the handoff, the journal is marked as lost and writes nothing more.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING

from bridge.calls.stored.ledger import FORMAT_ENTRY
from bridge.consensus.quorum import Append, Appended, Refusal, Refused
from bridge.journal import TERMINAL, Draft, Entry, Fence, Kind, Tip, chain
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import GIVEN_UP
from sidecar.base import failpoints
from sidecar.base.errors import StoreError, StoreRewound, StoreUnavailable
from sidecar.base.ports import EntryReader, JournalStore, Voter
from sidecar.base.records import KeyRow, TaskView
from sidecar.base.resources.limits import FAILOVER_S
from sidecar.base.telemetry.context import note_public_id
from sidecar.base.util.background import backoff, spawn
from sidecar.runtime.concurrency import ClientWrites
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.notices import log_task_end
from sidecar.runtime.journals.streams import StreamHub, stream_items
from sidecar.runtime.sessions import OwnLease

if TYPE_CHECKING:
    from sidecar.base.telemetry.spans import TaskSpans

log = logging.getLogger(__name__)

OUTAGE_REPORT_AFTER_S = 3.0
STALL_S = 1.0
PIPELINED_BYTES = 256 << 10
BUFFERED_BYTES = 16 << 20
RETRY_FIRST_S = 0.05
LOG_END_AFTER_S = 0.001
RETRY_MAX_S = 1.0
PROOF_POLL_S = 0.02
LAPSED_POLL_S = 0.5
"""A renewal ends this wait early. Hundreds of tasks that polled more often would starve the renewal."""

READ_ENTRIES, READ_BYTES = 2000, 1 << 20
"""The size of one page when a journal is read."""


@dataclass(slots=True)
class _Batch:
    entries: list[Entry]
    view: TaskView | None
    keys: Sequence[KeyRow]
    inbox: Sequence[int]
    size: int
    submitted_at: float


class OwnedJournal:
    """Appends to one handoff's journal.

    Args:
        handoff: the fold of the journal so far; advanced with every write.
        fence: the fence under which this session owns the handoff.

    Attributes:
        lost: set once this session no longer owns the handoff; nothing is written after that.
        committed: the position up to which the journal is known to be durable.
        in_time: the client operations that are waiting for this journal.
        on_lost: called when ``lost`` is set.
        on_commit: called after each commit if the task has webhooks.
        claim: the reason for the claim; cleared at the first request to the agent.
        bound_ahead: a new run's binding was committed with the claim, and its request has not been sent yet.
        spans: follows the committed entries if tracing is on.
        tap: if set, receives each entry as it is written.
    """

    def __init__(
        self, env: Environment, lease: OwnLease, store: JournalStore, hub: StreamHub, handoff: Handoff,
        fence: Fence,
    ) -> None:  # fmt: skip
        self.handoff = handoff
        self.fence = fence
        self.lost = asyncio.Event()
        self.in_time = ClientWrites()
        self.on_lost: Callable[[], None] | None = None
        self.on_commit: Callable[[OwnedJournal], None] | None = None
        self.claim, self.bound_ahead = "", False
        self._lease, self._store = lease, store
        self.spans: TaskSpans | None = None
        self.tap: list[Entry] | None = None
        self._voter: Voter = store.voter
        self._hub, self._clock, self._observer = hub, env.clock, env.observer
        self._streams_wait_s = FAILOVER_S if env.config.store.remote else OUTAGE_REPORT_AFTER_S
        self._waiting: deque[_Batch] = deque()
        self._waiting_bytes = 0
        self._gathered: list[Entry] | None = None
        self._sent: Tip = handoff.tip
        self.committed = handoff.tip.seq
        self._offering: asyncio.Task[None] | None = None
        self._progress: asyncio.Future[None] | None = None
        note_public_id(handoff.task_id, handoff.named)

    @property
    def task_id(self) -> str:
        """The journal's id."""
        return self.handoff.task_id

    @property
    def is_lost(self) -> bool:
        """Whether ``lost`` is set."""
        return self.lost.is_set()

    def wake_followers(self) -> None:
        """Lets the task's local clients look for frames in their taps."""
        self._hub.wake_followers(self.task_id)

    @property
    def settled(self) -> bool:
        """Whether all writes are committed or the journal is lost."""
        return not self._waiting or self.lost.is_set()

    @property
    def flowing(self) -> bool:
        """Whether a write goes to the store at once, with no outage backlog ahead of it."""
        return self._offering is None and not self.lost.is_set()

    @property
    def is_stalled(self) -> bool:
        """Whether the store is down, or keeps a commit waiting."""
        is_late = bool(self._waiting) and self._clock.monotonic() - self._waiting[0].submitted_at > STALL_S
        return is_late or self._offering is not None or self._lease.lapsed

    def awaits(self, kind: Kind) -> bool:
        """Returns whether an entry of this kind is written and not yet committed."""
        return any(entry.kind is kind for batch in self._waiting for entry in batch.entries)

    def log_extra(self) -> dict[str, object]:
        """Returns the fields that every log line about the task carries."""
        note_public_id(self.task_id, self.handoff.named)  # many tasks may have passed since
        return {"task": self.task_id, "fence": self.fence.n}

    def claimed(self, reason: str, *, bound: bool) -> None:
        """Records and logs that this session has just claimed the handoff."""
        self.claim, self.bound_ahead = reason, bound
        template = "task %s: claimed under fence %d (%s)"
        log.info(template, self.task_id, self.fence.n, reason, extra=self.log_extra())

    def write(
        self,
        drafts: Sequence[Draft],
        view_of: Callable[[Handoff], TaskView | None] | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,
    ) -> int:
        """Appends drafts and returns the position of the last one, without waiting for the commit.

        Args:
            drafts: the entries to append. An illegal one raises and changes nothing.
            view_of: builds the new view row once the drafts are applied, or returns None if it is unchanged.
            keys: message keys that these entries establish or answer.
            inbox: ids of inbox rows that these entries consume.
            may_wait: see ``ports.Voter.append_soon``.

        Raises:
            IllegalTransition: a draft is not allowed in the handoff's state.
        """
        if self.lost.is_set():
            self._observer.count("writes_refused", len(drafts))
            return self.handoff.tip.seq
        entries = chain(self.handoff.tip, self.fence, self._clock.wall_ms(), drafts)
        for entry in entries:
            # The fold reads nothing from a terminal entry, which may hold a whole Task.
            self.handoff.apply(entry, {} if entry.kind in TERMINAL else None, trusted=True)
        if self.tap is not None:
            self.tap += entries
        if self._gathered is not None:
            self._gathered += entries
        else:
            view = view_of(self.handoff) if view_of is not None else None
            self._submit(entries, view, keys, inbox, may_wait=may_wait)
        return self.handoff.tip.seq

    @contextmanager
    def gathering(self) -> Iterator[None]:
        """Makes one append of the ``call`` entries of a block, which must not yield to the event loop."""
        entries = self._gathered = list[Entry]()
        try:
            yield
        finally:
            self._gathered = None
            if entries:
                self._submit(entries, None, (), (), may_wait=True)

    def _submit(
        self, entries: list[Entry], view: TaskView | None, keys: Sequence[KeyRow], inbox: Sequence[int],
        *, may_wait: bool,
    ) -> None:  # fmt: skip
        size = sum(len(entry.body or b"") for entry in entries)
        batch = _Batch(entries, view, keys, inbox, size, self._clock.monotonic())
        _pass(entries, "before_commit")
        self._waiting.append(batch)
        self._waiting_bytes += batch.size
        if self._offering is None:
            self._offer(batch, may_wait=may_wait)

    def write_calls(self, *bodies: bytes, may_wait: bool = False) -> int:
        """Like ``write``, for ``call`` entries. The first ones keep the previous release away from the task."""
        bodies = bodies if self.handoff.has_format else (write(FORMAT_ENTRY), *bodies)
        return self.write([Draft(Kind.CALL, body) for body in bodies], may_wait=may_wait)

    @property
    def next_call_position(self) -> int:
        """The position at which ``write_calls`` would put its first body."""
        return self.handoff.tip.seq + 1 + (not self.handoff.has_format)

    async def written(self, seq: int | None = None) -> bool:
        """Waits until a position (default: the newest) is committed. Returns False if the journal is lost."""
        goal = self.handoff.tip.seq if seq is None else seq
        while self.committed < goal and not self.lost.is_set():
            await self._next_progress()
        return self.committed >= goal

    async def may_act(self, seq: int | None = None) -> bool:
        """Like ``written``, and then waits until no other session can have taken over.

        Call it before an effect outside the journal. A commit alone proves too little: its acknowledgement may be
        read after a pause of this process.
        """
        if not await self.written(seq):
            return False
        while not (self.lost.is_set() or self._is_confirmed()):
            if self.handoff.state in GIVEN_UP:
                return False
            if not self._store.holds(self.task_id):
                self.abandon()
            if self._lease.lapsed and not self.lost.is_set():
                await self._lease.next_renewal(LAPSED_POLL_S)
            else:
                await asyncio.sleep(PROOF_POLL_S)
        return not self.lost.is_set()

    async def room(self) -> None:
        """Yields to the event loop, then waits while too many bytes are uncommitted.

        During an outage the limit is ``BUFFERED_BYTES``. Above it, the agent gets backpressure.
        """
        await asyncio.sleep(0)
        while not self.lost.is_set():
            bound = PIPELINED_BYTES if self._offering is None else BUFFERED_BYTES
            if self._waiting_bytes <= bound:
                return
            await self._next_progress()

    def abandon(self) -> None:
        """Stops all writing, because another session owns the handoff or this one gives it up."""
        if not self.lost.is_set():
            self.lost.set()
            self._hub.release(self.task_id)
            self._wake()
            if self.on_lost is not None:
                self.on_lost()

    def _is_confirmed(self) -> bool:
        return not self._lease.lapsed and self._store.may_act(self.task_id)

    def _next_progress(self) -> asyncio.Future[None]:
        if self._progress is None or self._progress.done():
            self._progress = asyncio.get_running_loop().create_future()
        return asyncio.shield(self._progress)

    def _wake(self) -> None:
        if self._progress is not None and not self._progress.done():
            self._progress.set_result(None)

    def _offer(self, batch: _Batch, *, may_wait: bool) -> None:
        """Sends one pipelined append. Batches are sent and acknowledged in order."""
        sent, last = self._sent, batch.entries[-1]
        append = Append(self.task_id, self.fence, sent.seq, sent.hash, batch.entries, sent.seq)
        self._sent = Tip(last.fence, last.seq, last.hash)
        answer = self._voter.append_soon(append, batch.view, batch.keys, batch.inbox, may_wait=may_wait)
        answer.add_done_callback(partial(self._on_append_done, batch))

    def _on_append_done(self, batch: _Batch, future: asyncio.Future[Appended | Refused]) -> None:
        if future.cancelled():
            return
        error = future.exception()
        if isinstance(error, StoreError):
            self._begin_outage(error)
        elif error is not None:
            self._on_failure(error)
        elif isinstance(answer := future.result(), Appended):
            self._commit(batch)
        elif answer.reason is Refusal.GAP and self._offering is not None:
            pass  # an earlier append failed: the retry loop resends everything in order
        else:
            self._on_refusal(answer)

    def _on_failure(self, error: BaseException) -> None:
        template = "task %s: an append failed unexpectedly; abandoning its journal"
        log.error(template, self.task_id, exc_info=error, extra=self.log_extra())
        self.abandon()

    def _commit(self, batch: _Batch) -> None:
        if not self._waiting or self._waiting[0] is not batch:
            return  # the retry loop has already committed it
        self._waiting.popleft()
        self._waiting_bytes -= batch.size
        self.committed = batch.entries[-1].seq
        self._observer.observe("append", self._clock.monotonic() - batch.submitted_at)
        _pass(batch.entries, "after_commit")
        self._hub.publish(self.task_id, stream_items(batch.entries), self.committed)
        self._wake()
        _pass(batch.entries, "after_publish")
        if self.handoff.push is not None and self.on_commit is not None:
            self.on_commit(self)
        if self.handoff.terminal is not None:
            # Delay the log line, so that waiting clients are answered first.
            asyncio.get_running_loop().call_later(LOG_END_AFTER_S, log_task_end, self.handoff, batch.entries)
        if self.spans is not None:
            self.spans.follow(batch.entries)

    def _on_refusal(self, answer: Refused) -> None:
        log.warning(
            "task %s: a write under fence %d was refused (%s): another session owns it under fence %d",
            self.task_id, self.fence.n, answer.reason, answer.promised.n,
            extra=self.log_extra(),
        )  # fmt: skip
        self._observer.count("writes_refused", sum(len(batch.entries) for batch in self._waiting))
        self._waiting.clear()
        self.abandon()

    def _begin_outage(self, error: StoreError) -> None:
        if self._offering is None and not self.lost.is_set():
            log.error(
                "task %s: %s; its events are held back until the store accepts writes",
                self.task_id,
                error,
                extra=self.log_extra(),
            )
            self._observer.count("store_outages")
            self._offering = spawn(self._retry_backlog())

    async def _retry_backlog(self) -> None:
        """Retries the buffered batches in order until the store accepts them. Pipelining then resumes."""
        try:
            await self._retry()
        except Exception as error:  # noqa: BLE001 - those who wait for a commit must be woken
            self._on_failure(error)
        finally:
            self.in_time.outage.clear()
            self._offering = None

    async def _retry(self) -> None:
        pauses, began, reported = backoff(RETRY_FIRST_S, RETRY_MAX_S), self._clock.monotonic(), False
        while self._waiting and not self.lost.is_set():
            batch = self._waiting[0]
            first = batch.entries[0]
            append = Append(self.task_id, self.fence, first.seq - 1, first.prev, batch.entries, first.seq - 1)
            try:
                answer = await self._voter.append_soon(append, batch.view, batch.keys, batch.inbox)
            except StoreError as error:
                if (lasted_s := self._clock.monotonic() - began) > OUTAGE_REPORT_AFTER_S:
                    self.in_time.outage.set()
                if not reported and (lasted_s > self._streams_wait_s or isinstance(error, StoreRewound)):
                    reported = True
                    self._hub.fail(self.task_id, StoreUnavailable(f"The journal cannot be written: {error}"))
                await asyncio.sleep(next(pauses))
                continue
            if isinstance(answer, Appended):
                self._commit(batch)
                self._sent = Tip(batch.entries[-1].fence, batch.entries[-1].seq, batch.entries[-1].hash)
            else:
                self._on_refusal(answer)


def _pass(entries: Sequence[Entry], moment: str) -> None:
    if failpoints.ARMED:
        kinds = ["terminal" if entry.kind in TERMINAL else entry.kind.value for entry in entries]
        failpoints.reach_each(kinds, moment)


async def read_pages(store: EntryReader, task: str, after: int = 0) -> AsyncIterator[Sequence[Entry]]:
    """Yields a task's committed entries after a position, in pages of bounded length and size."""
    while entries := await store.entries(task, after, READ_ENTRIES, READ_BYTES):
        yield entries
        after = entries[-1].seq


async def entries_of(store: EntryReader, task: str, after: int = 0) -> AsyncIterator[Entry]:
    """Yields a task's committed entries after a position, without holding them all in memory."""
    async for page in read_pages(store, task, after):
        for entry in page:
            yield entry
