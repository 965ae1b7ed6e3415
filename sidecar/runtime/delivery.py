"""Delivery of one task's events to one webhook receiver, in order and with retries.

Each event is posted and then recorded in the journal before the next one is posted. The next owner therefore
repeats at most one event, under the same id. A receiver that keeps failing is given up, and it delays no other
receiver.
"""

from __future__ import annotations

import asyncio
import logging
import random
from functools import partial
from typing import NamedTuple, Protocol

from bridge import push
from bridge.push import Body, Receiver
from sidecar.errors import StoreError
from sidecar.failpoints import reach
from sidecar.posting import Notice, Posted
from sidecar.runtime.node import Node
from sidecar.runtime.past import Past

log = logging.getLogger(__name__)

PAUSE_FIRST_S = 0.5
PAUSE_MOST_S = 300.0
SPREAD = 0.2


class Stands(NamedTuple):
    """This session's relation to a task.

    Attributes:
        owned: this session owns the task, as far as it knows.
        over: the task has ended.
    """

    owned: bool
    over: bool


class Owning(Protocol):
    """The operations that a delivery needs on the task's journal."""

    async def stands(self, task: str) -> Stands:
        """Returns whether this session owns the task, and whether the task has ended."""
        ...

    async def note(self, task: str, body: Body) -> bool:
        """Commits a change to a receiver. Returns False if another session owns the task."""
        ...


class Delivery:
    """Posts all pending events of a task to one receiver.

    Args:
        node: the sidecar's shared state.
        owning: gives access to the journal.
        task: the public task id.
        receiver: the receiver as recorded in the journal.

    Attributes:
        fence: the fence number under which this session owns the task.
        again: new events may have been committed since the last read.
        pausing: the delivery is waiting to retry.
    """

    def __init__(self, node: Node, owning: Owning, task: str, receiver: Receiver) -> None:
        self.receiver = receiver
        self.fence = 0
        self.again = self.pausing = False
        self._node, self._owning, self._task = node, owning, task
        self._after, self._past = receiver.after, Past(node.store, task)
        self._failing_since: float | None = None
        self._pause_s = PAUSE_FIRST_S

    async def run(self) -> None:
        """Posts until no event is pending, the receiver is given up, or another session owns the task."""
        going = True
        while going:
            self.again = False
            try:
                going, refused = await self._post_some()
                if refused is not None:  # the retry rereads the events: a backoff can last minutes
                    going = await self._failed(refused)
            except StoreError as error:
                # A store error does not count against the receiver.
                told = "task %s: push delivery is paused until the journal is available: %s"
                log.warning(told, self._task, error, extra=self._extra())
                await self._pause()

    async def _post_some(self) -> tuple[bool, Posted | None]:
        """Posts the next events. Returns whether more may be pending, and the failed post if there was one."""
        frames, head = await self._node.hub.shown(self._task, self._after)
        if not frames and head > self._after:
            self._after = head
            return True, None
        for frame in frames:
            if not (await self._owning.stands(self._task)).owned:
                return False, None
            began = self._node.clock.monotonic()
            notice = Notice(f"{self._task}/{frame.seq}", frame.event, partial(self._past.task, frame.seq))
            posted = await self._node.courier.post(self.receiver.sealed, notice)
            if posted.problem:
                return True, posted
            reach("push.after_post")
            self._node.observer.count("push.delivered")
            self._node.observer.observe("push", self._node.clock.monotonic() - began)
            if not await self._owning.note(self._task, push.delivery(self.receiver.id, frame.seq)):
                return False, None
            self._after, self._failing_since, self._pause_s = frame.seq, None, PAUSE_FIRST_S
        return bool(frames) or self.again, None

    async def _failed(self, posted: Posted) -> bool:
        """Waits for the next attempt or gives the receiver up. Returns whether to try again."""
        node, options = self._node, self._node.config.push
        node.observer.count("push.failed")
        now = node.clock.monotonic()
        if self._failing_since is None:
            self._failing_since = now
            told = "task %s: push delivery to %s failed; will retry: %s"
            log.warning(told, self._task, self.receiver.host, posted.problem, extra=self._extra())
        owned, over = await self._owning.stands(self._task)
        if not owned:
            return False
        patience_s = options.end_patience_s if over else options.patience_s
        if posted.final or now - self._failing_since >= patience_s:
            final = over or posted.final
            await self._give_up(posted, final=final)
            # If the task ended during that write, the receiver must still be sent the end.
            return not final and (await self._owning.stands(self._task)).over
        await self._pause()
        return True

    async def _pause(self) -> None:
        self.pausing = True
        self._past = Past(self._node.store, self._task)  # frees the folded task during the pause
        # Jitter spreads out the retries of receivers that failed together.
        await asyncio.sleep(self._pause_s * random.uniform(1 - SPREAD, 1 + SPREAD))  # noqa: S311
        self.pausing = False
        self._pause_s = min(self._pause_s * 2, PAUSE_MOST_S)

    async def _give_up(self, posted: Posted, *, final: bool) -> None:
        if await self._owning.note(self._task, push.loss(self.receiver.id, posted.problem, final=final)):
            self._node.observer.count("push.given_up")
            until = "for good" if final else "until the task ends"
            told = "task %s: push delivery to %s is stopped %s: %s; see dhp-sidecar tasks --untold"
            log.error(
                told, self._task, self.receiver.host, until, posted.problem,
                extra=self._extra(),
            )  # fmt: skip

    def _extra(self) -> dict[str, object]:
        return {"task": self._task, "fence": self.fence}
