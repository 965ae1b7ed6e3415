"""The owner's outbox: delivery of each task's push notifications to its webhooks."""

from __future__ import annotations

import asyncio
import logging
import random
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import NamedTuple

from bridge.a2a.protocol.dialect import SUBMITTED, WORKING, state_of
from bridge.a2a.task.fold import TaskFold, task_json
from bridge.a2a.task.journal_fold import refold
from bridge.entries import PushBody
from bridge.jsontext import parse
from bridge.lifecycle import push
from bridge.lifecycle.push import DeliveryStatus, Outbox, Receiver
from sidecar.base.errors import StoreError, StoreUnavailable
from sidecar.base.failpoints import reach
from sidecar.base.ports import DeliveryResult, EntryReader, Notification, PushSender
from sidecar.base.records import Frame
from sidecar.base.resources import memory
from sidecar.base.util.background import backoff, cancel_all, spawn
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import OwnedJournal
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.ownership.children import RemoteChildren
from sidecar.runtime.ownership.owner import Owner, OwnerTable
from sidecar.runtime.sessions import OwnLease

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# The Task as it was at a given journal position, which A2A 0.3 webhooks receive in place of an event.
#
# It is folded from the journal, never taken from the owner's fold, which runs ahead. A redelivery after a restart
# or takeover therefore sends the same Task.


READ_ENTRIES = 500
READ_BYTES = 1 << 20


class TaskReplay:
    """Folds one task's journal incrementally. Requested positions must not decrease."""

    def __init__(self, store: EntryReader, task: str) -> None:
        self._store, self._task = store, task
        self._fold, self._seq, self._size = TaskFold(), 0, 0

    async def task(self, seq: int) -> bytes:
        """Returns the Task as JSON text, as of the committed position ``seq``.

        Raises:
            StoreError: the journal cannot be read.
        """
        while self._seq < seq:
            limit = min(seq - self._seq, READ_ENTRIES)
            entries = await self._store.entries(self._task, self._seq, limit, READ_BYTES)
            if not entries:
                raise StoreUnavailable(f"task {self._task}: the reachable replicas are behind the other voters")
            self._size += sum(len(entry.body or b"") for entry in entries)
            await memory.reserve(memory.ANSWER_COPIES * self._size)
            self._fold, self._seq = refold(entries, self._fold), entries[-1].seq
        return task_json(self._fold)


FULL_ENTRIES, FULL_BYTES = 64, 16 << 10
"""Every event is posted until the journal has this many entries, or the Task has this size."""
INTERVAL_S, POSTED_BYTES_PER_S = 1.0, 100 << 10
POLL_S = 0.1


class Coalescer:
    """Chooses the events after which a webhook that takes whole Tasks gets one.

    A post for each chunk would cost the square of the task's size. A Task holds all earlier output, so progress is
    posted only at intervals, which grow with the Task. Changes of state are always posted.
    """

    def __init__(self) -> None:
        self._working, self._state = True, ""
        self._next_at: float | None = None
        self._skipped: Frame | None = None

    def built(self, seq: int, size: int, now: float) -> None:
        """Notes that a whole Task was built. A webhook that takes events never needs one, and so misses none."""
        if seq > FULL_ENTRIES or size > FULL_BYTES:
            self._next_at = now + max(INTERVAL_S, size / POSTED_BYTES_PER_S)

    def skips(self, frame: Frame) -> bool:
        """Returns whether an event can be left to a later post."""
        state = None if frame.event.startswith(b'{"artifactUpdate":') else state_of(parse(frame.event))
        # Some agents send their chunks without ever reporting that they work.
        working = not frame.ends and state in (None, WORKING, SUBMITTED)
        progress = working and self._working and state in (None, self._state)
        self._working, self._state = working, state or self._state
        self._skipped = frame if progress and self._next_at is not None else None
        return self._skipped is not None

    def pauses(self, now: float) -> bool:
        """Returns whether the task is working and the interval since the last post has not passed."""
        return self._working and self._next_at is not None and now < self._next_at

    def take_skipped(self) -> Frame | None:
        """Returns the newest event if it was skipped."""
        frame, self._skipped = self._skipped, None
        return frame


# -----------------------------------------------------------------------------------------------------------------
# Delivery of one task's events to one webhook receiver, in order and with retries.
#
# Each event is posted and then recorded in the journal before the next one is posted. The next owner therefore
# repeats at most one event, under the same id. A receiver that keeps failing is given up, and it delays no other
# receiver.


PAUSE_FIRST_S = 0.5
PAUSE_MAX_S = 300.0
SPREAD = 0.2


class OwnershipStatus(NamedTuple):
    """This session's relation to a task.

    Attributes:
        owned: this session owns the task, as far as it knows.
        ended: the task has ended.
    """

    owned: bool
    ended: bool


class WebhookDelivery:
    """Posts all pending events of a task to one receiver.

    Attributes:
        fence: the fence number under which this session owns the task.
        has_new_events: new events may have been committed since the last read.
        pausing: the delivery is waiting to retry.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, store: EntryReader, hub: StreamHub, push_sender: PushSender,
        outboxes: Outboxes, task: str, receiver: Receiver,
    ) -> None:  # fmt: skip
        self.receiver = receiver
        self.fence = 0
        self.has_new_events = self.pausing = False
        self._env, self._store, self._hub, self._push_sender = env, store, hub, push_sender
        self._outboxes, self._task = outboxes, task
        self._after, self._replay = receiver.after, TaskReplay(store, task)
        self._read, self._coalescer = receiver.after, Coalescer()
        self._failing_since: float | None = None
        self._pauses = backoff(PAUSE_FIRST_S, PAUSE_MAX_S)

    async def run(self) -> None:
        """Posts until no event is pending, the receiver is given up, or another session owns the task."""
        more = True
        while more:
            self.has_new_events = False
            try:
                more, refused = await self._post_some()
                if refused is not None:  # the retry rereads the events: a backoff can last minutes
                    self._rewind()
                    more = await self._on_failure(refused)
            except StoreError as error:
                # A store error does not count against the receiver.
                template = "task %s: push delivery is paused until the journal is available: %s"
                log.warning(template, self._task, error, extra=self._extra())
                self._rewind()
                await self._pause()

    def _rewind(self) -> None:
        """Goes back to the first undelivered event, and frees the folded task."""
        self._read, self._coalescer = self._after, Coalescer()
        self._replay = TaskReplay(self._store, self._task)

    async def _post_some(self) -> tuple[bool, DeliveryResult | None]:
        """Posts the next events. Returns whether more may be pending, and the failed post if there was one."""
        with memory.Reservation(accepted=True) as reservation:
            read = partial(self._hub.next_events, self._task, self._read)
            frames, head = await reservation.load(read, lambda found: sum(len(each.event) for each in found[0]))
            caught_up, self._read = head <= self._read, max(head, self._read)
            for frame in frames:
                if not self._coalescer.skips(frame) and (stop := await self._post(frame)):
                    return stop
            pauses = self._coalescer.pauses(self._env.clock.monotonic())
            if not pauses and (newest := self._coalescer.take_skipped()):
                return await self._post(newest) or (True, None)
        if caught_up and pauses:  # the delivery stays, or the next chunk would start another that posts at once
            await asyncio.sleep(POLL_S)
        return not caught_up or pauses or self.has_new_events, None

    async def _post(self, frame: Frame) -> tuple[bool, DeliveryResult | None] | None:
        """Posts one event and records that. Returns None if both succeeded, else the result of ``_post_some``."""
        if not (await self._outboxes.ownership_status(self._task)).owned:
            return False, None
        began = self._env.clock.monotonic()
        notice = Notification(f"{self._task}/{frame.seq}", frame.event, partial(self._task_at, frame.seq))
        posted = await self._push_sender.post(self.receiver.sealed, notice)
        memory.current().release()
        if posted.problem:
            return True, posted
        reach("push.after_post")
        self._env.observer.count("push.delivered")
        self._env.observer.observe("push", self._env.clock.monotonic() - began)
        if not await self._outboxes.commit_change(self._task, push.delivery(self.receiver.id, frame.seq)):
            return False, None
        self._after, self._failing_since, self._pauses = frame.seq, None, backoff(PAUSE_FIRST_S, PAUSE_MAX_S)
        return None

    async def _task_at(self, seq: int) -> bytes:
        task = await self._replay.task(seq)
        self._coalescer.built(seq, len(task), self._env.clock.monotonic())
        return task

    async def _on_failure(self, posted: DeliveryResult) -> bool:
        """Handles a failed post: waits to retry or gives up on the webhook. Returns whether to retry."""
        options = self._env.config.push
        self._env.observer.count("push.failed")
        now = self._env.clock.monotonic()
        if self._failing_since is None:
            self._failing_since = now
            template = "task %s: push delivery to %s failed; will retry: %s"
            log.warning(template, self._task, self.receiver.host, posted.problem, extra=self._extra())
        owned, ended = await self._outboxes.ownership_status(self._task)
        if not owned:
            return False
        patience_s = options.end_patience_s if ended else options.patience_s
        if posted.final or now - self._failing_since >= patience_s:
            final = ended or posted.final
            await self._give_up(posted, final=final)
            # If the task ended during that write, the receiver must still be sent the end.
            return not final and (await self._outboxes.ownership_status(self._task)).ended
        await self._pause()
        return True

    async def _pause(self) -> None:
        self.pausing = True
        # Jitter spreads out the retries of receivers that failed together.
        await asyncio.sleep(next(self._pauses) * random.uniform(1 - SPREAD, 1 + SPREAD))  # noqa: S311
        self.pausing = False

    async def _give_up(self, posted: DeliveryResult, *, final: bool) -> None:
        if await self._outboxes.commit_change(
            self._task, push.loss(self.receiver.id, posted.problem, final=final)
        ):
            self._env.observer.count("push.given_up")
            until = "for good" if final else "until the task ends"
            template = "task %s: push delivery to %s is stopped %s: %s; see dhp-sidecar tasks --untold"
            log.error(
                template, self._task, self.receiver.host, until, posted.problem,
                extra=self._extra(),
            )  # fmt: skip

    def _extra(self) -> dict[str, object]:
        return {"task": self._task, "fence": self.fence}


# -----------------------------------------------------------------------------------------------------------------
# Webhook deliveries for the tasks that this session owns.
#
# The owner of a task delivers its events, even after the task has ended. Progress is recorded in the journal, so a
# sweep finds undelivered events and the next owner continues from there (``bridge.lifecycle.push``). A session
# runs at most one delivery per receiver, and only while that receiver has pending events.


Running = dict[str, tuple[WebhookDelivery, asyncio.Task[None]]]


class Outboxes:
    """Starts and stops this session's deliveries.

    Args:
        own: ``OwnerRegistry.own``, which loads or claims a task's owner.

    Attributes:
        children: reaches the tasks' children.
    """

    def __init__(  # noqa: PLR0913, PLR0917
        self, env: Environment, lease: OwnLease, store: EntryReader, hub: StreamHub, push_sender: PushSender,
        owners: OwnerTable, own: Callable[[str, str], Awaitable[Owner | None]],
    ) -> None:  # fmt: skip
        self._env, self._lease, self._store = env, lease, store
        self._hub, self._push_sender = hub, push_sender
        self._owners, self._own = owners, own
        self._running: dict[str, Running] = {}
        self.children = RemoteChildren(env, store, push_sender)
        self._cancelling: dict[str, asyncio.Task[None]] = {}

    def follow(self, journal: OwnedJournal) -> None:
        """Delivers a newly owned task's pending events, now and after every commit."""
        journal.on_commit = self.sync_deliveries
        self.sync_deliveries(journal)

    def sync_deliveries(self, journal: OwnedJournal) -> None:
        """Starts and cancels deliveries to match the journal's receivers."""
        outbox = journal.handoff.push
        if outbox is None or journal.lost.is_set():
            return
        running = self._running.setdefault(journal.task_id, {})
        for delivery, work in list(running.values()):
            receiver = outbox.receivers.get(delivery.receiver.id)
            if receiver is None or receiver.sealed != delivery.receiver.sealed:
                work.cancel()  # the client deleted or replaced the receiver: abort a post in flight too
                del running[delivery.receiver.id]
            delivery.has_new_events = True
        for receiver in outbox.pending_receivers:
            if receiver.id not in running:
                delivery = WebhookDelivery(
                    self._env, self._store, self._hub, self._push_sender, self, journal.task_id, receiver
                )
                work = spawn(self._deliver(journal.task_id, delivery))
                running[receiver.id] = delivery, work
            running[receiver.id][0].fence = journal.fence.n
        if not running:
            del self._running[journal.task_id]
        if outbox.cancels_children and journal.settled and journal.task_id not in self._cancelling:
            self._cancelling[journal.task_id] = spawn(self._cancel_children(journal.task_id, journal.fence.n))
        if not outbox.is_pending and outbox.standing is DeliveryStatus.PENDING:
            # All events were delivered before the task came to rest. Record that for sweeps.
            journal.write([outbox.draft(journal.handoff.tip.seq + 1, {})])

    def busy(self, task: str) -> bool:
        """Returns whether a delivery for the task is running or waiting to retry."""
        return task in self._running or task in self._cancelling

    def needs(self, task: str) -> bool:
        """Returns whether a delivery is actively posting, so that the task's owner should stay in memory."""
        return any(not delivery.pausing for delivery, _ in self._running.get(task, {}).values())

    async def ownership_status(self, task: str) -> OwnershipStatus:
        """Returns whether this session owns the task, and whether the task has ended."""
        if (owner := self._owners.live(task)) is not None:
            return OwnershipStatus(owned=True, ended=owner.is_terminal)
        row = await self._store.handoff_row(task)
        if row is None or row.released or row.owner != self._lease.session:
            return OwnershipStatus(owned=False, ended=False)
        return OwnershipStatus(owned=True, ended=row.terminal)

    async def commit_change(self, task: str, body: PushBody) -> bool:
        """Commits a change to a webhook's state. Returns False if another session owns the task."""
        owner = await self._own(task, "")
        if owner is None and (await self.ownership_status(task)).owned:
            owner = await self._own(task, "push")  # with several voters, an unloaded handoff must be claimed again
        if owner is None:
            return False
        return await owner.journal.written(self.change(owner.journal, body))

    def change(self, journal: OwnedJournal, body: PushBody, inbox: Sequence[int] = ()) -> int:
        """Writes a change to a task's receivers.

        Args:
            journal: the task's journal, owned by this session.
            body: see ``bridge.lifecycle.push``. A receiver over the limit is dropped; the requester detects that
                from the count.
            inbox: ids of the inbox rows that carried the change.

        Returns:
            The entry's position.
        """
        outbox = journal.handoff.push or Outbox()
        fits = outbox.takes(body, self._env.config.push.receivers_max)
        draft = outbox.draft(journal.handoff.tip.seq + 1, body if fits else {})
        return journal.write([draft], None, (), inbox, may_wait="set" not in body)

    async def close(self) -> None:
        """Stops all deliveries. The tasks' next owners continue them."""
        work = [each for running in self._running.values() for _, each in running.values()]
        work += self._cancelling.values()
        await cancel_all(work)

    async def _cancel_children(self, task: str, fence: int) -> None:
        """Cancels a task's children and records that. After a store error, the next sweep begins again."""
        try:
            await self.children.cancel_all(task, fence)
            await self.commit_change(task, PushBody(children=False))
        except StoreError as error:
            template = "task %s: canceling its children is paused: %s"
            log.warning(template, task, error, extra={"task": task, "fence": fence})
            if (owner := self._owners.get(task)) is not None:
                owner.journal.abandon()
        finally:
            del self._cancelling[task]

    async def _deliver(self, task: str, delivery: WebhookDelivery) -> None:
        try:
            await delivery.run()
        except Exception:
            log.exception("task %s: push delivery failed", task, extra={"task": task, "fence": delivery.fence})
            self._env.observer.count("owner_failures")
        finally:
            running = self._running.get(task, {})
            current = running.get(delivery.receiver.id)
            if current is not None and current[0] is delivery:
                del running[delivery.receiver.id]
                if not running:
                    del self._running[task]
