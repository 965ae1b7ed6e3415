"""Waiting and backoff for an agent that is down or still starting.

The total wait is shorter than a client's timeout, and ends as soon as another sidecar of the group has an agent.
Waiting keeps a task from using up its attempts while the agent starts.
"""

from __future__ import annotations

import asyncio

from sidecar.ports import RunEnd
from sidecar.runtime.node import Node
from sidecar.runtime.owned import OwnedJournal

LOOK_S = 0.02
AGAIN_FIRST_S = 0.1
AGAIN_MOST_S = 2.0


class Patience:
    """The wait deadline and backoff of one handoff."""

    def __init__(self, node: Node, journal: OwnedJournal) -> None:
        self._node, self._journal = node, journal
        self._due: float | None = None

    def renew(self) -> None:
        """Resets the deadline for a new request."""
        self._due = None

    async def agent(self) -> bool:
        """Waits for an absent agent and returns whether it is ready."""
        now, link = self._node.clock.monotonic, self._node.link
        self._due = self._due or now() + self._node.config.agent.absent_timeout_s
        while not link.ready and now() < self._due and not self._journal.lost.is_set():
            if await self._node.others_ready():
                break
            await asyncio.sleep(LOOK_S)
        return link.ready

    async def before_again(self, end: RunEnd) -> None:
        """Backs off after the agent refused a request. Other sidecars may try at once."""
        # Refusals of a busy agent use no attempts; each claim raises the fence, which counts them instead.
        tries = self._journal.fence.n if end.busy else self._journal.handoff.charged
        await asyncio.sleep(max(min(AGAIN_FIRST_S * 2 ** min(tries, 10), AGAIN_MOST_S), end.retry_after_s))
