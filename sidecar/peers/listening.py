"""A non-voter's subscriptions to change notifications, one at each connected voter.

A voter of an older version sends none and is polled instead. A subscription starts by reporting every topic, so no
change is lost between a poll and the subscription. The other end is ``listeners``.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, cast

from sidecar.errors import PeerUnavailable
from sidecar.peers.link import PeerLink
from sidecar.peers.listeners import WHO

log = logging.getLogger(__name__)


class Listening:
    """Maintains a notification subscription at each voter.

    Args:
        links: links to the voters.
        news: called with each notified topic (``listeners.TOPICS``).

    Attributes:
        voters: ids of the voters with a working subscription.
    """

    def __init__(self, links: Sequence[PeerLink], news: Callable[[str], None]) -> None:
        self.voters: set[str] = set()
        self._links, self._news = links, news
        self._hearing: dict[PeerLink, asyncio.Task[None]] = {}
        self._changed = asyncio.Event()

    @property
    def everywhere(self) -> bool:
        """Whether at least one voter is connected and every connected voter has a working subscription."""
        reached = [link.voter for link in self._links if link.connected and link.voter]
        return bool(reached) and self.voters.issuperset(reached)

    def look(self) -> None:
        """Re-checks the subscriptions after a link has connected or disconnected."""
        self._changed.set()

    async def run_forever(self) -> None:
        """Subscribes at every connected voter, until cancelled."""
        try:
            while True:
                self._changed.clear()
                for link in self._links:
                    if link.connected and link.voter and link not in self._hearing:
                        hearing = asyncio.get_running_loop().create_task(self._hear(link.voter, link))
                        self._hearing[link] = hearing
                        hearing.add_done_callback(partial(self._ended, link))
                await self._changed.wait()
        finally:
            for hearing in self._hearing.values():
                hearing.cancel()

    def _ended(self, link: PeerLink, _: object) -> None:
        del self._hearing[link]

    async def _hear(self, voter: str, link: PeerLink) -> None:
        try:
            async with aclosing(cast("Any", link.news())) as topics:
                async for topic in topics:
                    self.voters.add(voter)
                    self._news(topic)
        except PeerUnavailable as error:
            log.debug("the change feed from %s failed: %s", link.name, error)
        finally:
            self.voters.discard(voter)
            self._news(WHO)
