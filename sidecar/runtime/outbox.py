"""Who is owed news of the tasks that this session owns, and a delivery for each of them.

Whoever owns a task delivers, also after its end: what is owed stands in the journal, so a sweep finds it, and the
next owner goes on from there (``bridge.push``). A receiver has a delivery only while it is owed something: one
that has everything costs nothing, whatever the task waits for. This file must not know how something is posted.
The failures it prevents: the end of a task that nobody tells, and two deliveries of one session to one receiver.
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
    """The deliveries of this session.

    Args:
        node: what this sidecar holds in common.
        owners: those in memory, by task id.
        own: ``Ownership.own``: the owner of a task, loaded where it is not in memory, or claimed for a reason.
    """

    def __init__(
        self, node: Node, owners: Mapping[str, Owner], own: Callable[[str, str], Awaitable[Owner | None]]
    ) -> None:
        self._node, self._owners, self._own = node, owners, own
        self._running: dict[str, Running] = {}

    def follow(self, journal: OwnedJournal) -> None:
        """A task has become this session's: deliver what is owed, now and whenever something is committed."""
        journal.on_commit = self.look
        self.look(journal)

    def look(self, journal: OwnedJournal) -> None:
        """Deliver what is owed, as the journal stands."""
        outbox = journal.handoff.push
        if outbox is None or journal.lost.is_set():
            return
        running = self._running.setdefault(journal.task_id, {})
        for delivery, work in list(running.values()):
            receiver = outbox.receivers.get(delivery.receiver.id)
            if receiver is None or receiver.sealed != delivery.receiver.sealed:
                work.cancel()  # also what is on its way: its client wants no more of it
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
            # Every event had been told before the task came to rest: a sweep is to know that.
            journal.write([outbox.draft(journal.handoff.tip.seq + 1, {})])

    def busy(self, task: str) -> bool:
        """Whether something is being delivered, or will be tried again."""
        return task in self._running

    def needs(self, task: str) -> bool:
        """Whether its journal is written to again and again, so that it is worth keeping in memory."""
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
            owner = await self._own(task, "push")  # among several voters what has rested is claimed anew
        if owner is None:
            return False
        return await owner.journal.written(self.change(owner.journal, body))

    def change(self, journal: OwnedJournal, body: Body, inbox: Sequence[int] = ()) -> int:
        """Write a change of a task's receivers.

        Args:
            journal: the task's, owned by this session.
            body: see ``bridge.push``. One receiver too many is left out: whoever asked for it sees how many there
                are.
            inbox: ids of inbox rows that brought it.

        Returns:
            Its position.
        """
        outbox = journal.handoff.push or Outbox()
        fits = outbox.takes(body, self._node.config.push.receivers_max)
        draft = outbox.draft(journal.handoff.tip.seq + 1, body if fits else {})
        return journal.write([draft], None, (), inbox, may_wait="set" not in body)

    async def close(self) -> None:
        """Stop; whoever owns the tasks next goes on."""
        work = [each for running in self._running.values() for _, each in running.values()]
        for each in work:
            each.cancel()
        await asyncio.gather(*work, return_exceptions=True)

    async def _deliver(self, task: str, delivery: Delivery) -> None:
        try:
            await delivery.run()
        except Exception:
            log.exception(
                "task %s: telling a receiver failed", task, extra={"task": task, "fence": delivery.fence}
            )
            self._node.observer.count("owner_failures")
        finally:
            running = self._running.get(task, {})
            mine = running.get(delivery.receiver.id)
            if mine is not None and mine[0] is delivery:
                del running[delivery.receiver.id]
                if not running:
                    del self._running[task]
