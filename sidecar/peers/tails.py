"""Subscriptions at a peer to journals that this host does not store, held while a local reader waits.

A subscription only signals that there are new entries; readers fetch them through the normal read path. It lingers
briefly after its last reader, because a notified reader usually reads and then waits again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Mapping
from contextlib import aclosing, contextmanager
from typing import Any, cast

from sidecar.errors import PeerUnavailable
from sidecar.peers.link import PeerLink

LINGER_S = 2.0
AGAIN_S = 0.1


class _Tail:
    def __init__(self) -> None:
        self.watchers = 0
        self.following: asyncio.Task[None] | None = None
        self.stopping: asyncio.TimerHandle | None = None


class Tails:
    """The tail subscriptions at a peer. Bound to the running event loop.

    Args:
        links: links to peers by voter id, updated as peers are met.
        tell: called with the id of a task that has new entries.
    """

    def __init__(self, links: Mapping[str, PeerLink], tell: Callable[[str], None]) -> None:
        self._links, self._tell = links, tell
        self._tails: dict[str, _Tail] = {}

    def __len__(self) -> int:
        return len(self._tails)

    @contextmanager
    def watch(self, task: str, after: int) -> Iterator[None]:
        """Keeps a subscription to a task's entries after a position for the duration of the block."""
        tail = self._tails.get(task)
        if tail is None:
            tail = self._tails[task] = _Tail()
            tail.following = asyncio.get_running_loop().create_task(self._follow(task, after))
        elif tail.stopping is not None:
            tail.stopping.cancel()
            tail.stopping = None
        tail.watchers += 1
        try:
            yield
        finally:
            tail.watchers -= 1
            if not tail.watchers:
                tail.stopping = asyncio.get_running_loop().call_later(LINGER_S, self._stop, task)

    def close(self) -> None:
        """Cancels all subscriptions."""
        for task in list(self._tails):
            self._stop(task)

    def _stop(self, task: str) -> None:
        tail = self._tails.pop(task, None)
        if tail is not None and tail.following is not None:
            tail.following.cancel()

    async def _follow(self, task: str, after: int) -> None:
        while True:
            for link in list(self._links.values()):
                try:
                    async with aclosing(cast("Any", link.tail(task, after))) as pieces:
                        async for entries in pieces:
                            after = entries[-1].seq
                            self._tell(task)
                except PeerUnavailable:
                    continue  # the link redials by itself, and the reader's own reads report the outage
            await asyncio.sleep(AGAIN_S)
