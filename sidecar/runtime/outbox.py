"""Webhook deliveries for the tasks that this session owns.

The owner of a task delivers its events, even after the task has ended. Progress is recorded in the journal, so a
sweep finds undelivered events and the next owner continues from there (``bridge.push``). A session runs at most
one delivery per receiver, and only while that receiver has pending events.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping, Sequence

from bridge.push import Body, Outbox, Standing
from sidecar.runtime.delivery import Delivery, Stands
from sidecar.runtime.node import Node
from sidecar.runtime.owned import OwnedJournal
from sidecar.runtime.owner import Owner

log = logging.getLogger(__name__)

Running = dict[str, tuple[Delivery, asyncio.Task[None]]]


class Outboxes:
    """Starts and stops this session's deliveries.

    Args:
        node: the sidecar's shared state.
        owners: the owners in memory, by task id.
        own: ``Ownership.own``, which loads or claims a task's owner.
    """

    def __init__(
        self, node: Node, owners: Mapping[str, Owner], own: Callable[[str, str], Awaitable[Owner | None]]
    ) -> None:
        self._node, self._owners, self._own = node, owners, own
        self._running: dict[str, Running] = {}

    def follow(self, journal: OwnedJournal) -> None:
        """Delivers a newly owned task's pending events, now and after every commit."""
        journal.on_commit = self.look
        self.look(journal)

    def look(self, journal: OwnedJournal) -> None:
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
            delivery.again = True
        for receiver in outbox.owed:
            if receiver.id not in running:
                delivery = Delivery(self._node, self, journal.task_id, receiver)
                work = asyncio.get_running_loop().create_task(self._deliver(journal.task_id, delivery))
                running[receiver.id] = delivery, work
            running[receiver.id][0].fence = journal.fence.n
        if not running:
            del self._running[journal.task_id]
        if not outbox.owed and outbox.standing is Standing.OWED:
            # All events were delivered before the task came to rest. Record that for sweeps.
            journal.write([outbox.draft(journal.handoff.tip.seq + 1, {})])

    def busy(self, task: str) -> bool:
        """Returns whether a delivery for the task is running or waiting to retry."""
        return task in self._running

    def needs(self, task: str) -> bool:
        """Returns whether a delivery is actively posting, so that the task's owner should stay in memory."""
        return any(not delivery.pausing for delivery, _ in self._running.get(task, {}).values())

    async def stands(self, task: str) -> Stands:
        """See ``delivery.Owning``."""
        owner = self._owners.get(task)
        if owner is not None and not owner.journal.lost.is_set():
            return Stands(owned=True, over=owner.over)
        row = await self._node.store.handoff_row(task)
        if row is None or row.released or row.owner != self._node.session:
            return Stands(owned=False, over=False)
        return Stands(owned=True, over=row.terminal)

    async def note(self, task: str, body: Body) -> bool:
        """See ``delivery.Owning``."""
        owner = await self._own(task, "")
        if owner is None and (await self.stands(task)).owned:
            owner = await self._own(task, "push")  # with several voters, an unloaded handoff must be claimed again
        if owner is None:
            return False
        return await owner.journal.written(self.change(owner.journal, body))

    def change(self, journal: OwnedJournal, body: Body, inbox: Sequence[int] = ()) -> int:
        """Writes a change to a task's receivers.

        Args:
            journal: the task's journal, owned by this session.
            body: see ``bridge.push``. A receiver over the limit is dropped; the requester detects that from the
                count.
            inbox: ids of the inbox rows that carried the change.

        Returns:
            The entry's position.
        """
        outbox = journal.handoff.push or Outbox()
        fits = outbox.takes(body, self._node.config.push.receivers_max)
        draft = outbox.draft(journal.handoff.tip.seq + 1, body if fits else {})
        return journal.write([draft], None, (), inbox, may_wait="set" not in body)

    async def close(self) -> None:
        """Stops all deliveries. The tasks' next owners continue them."""
        work = [each for running in self._running.values() for _, each in running.values()]
        for each in work:
            each.cancel()
        await asyncio.gather(*work, return_exceptions=True)

    async def _deliver(self, task: str, delivery: Delivery) -> None:
        try:
            await delivery.run()
        except Exception:
            log.exception("task %s: push delivery failed", task, extra={"task": task, "fence": delivery.fence})
            self._node.observer.count("owner_failures")
        finally:
            running = self._running.get(task, {})
            mine = running.get(delivery.receiver.id)
            if mine is not None and mine[0] is delivery:
                del running[delivery.receiver.id]
                if not running:
                    del self._running[task]
