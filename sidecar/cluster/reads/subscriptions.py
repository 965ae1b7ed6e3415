"""Subscriptions to journals that other hosts store."""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import aclosing, contextmanager
from itertools import islice
from typing import Any, cast

from bridge.journal import Entry
from sidecar.base.errors import PeerUnavailable
from sidecar.base.util.background import spawn
from sidecar.cluster.reads.routing import ReplicaSelector
from sidecar.cluster.rpc.messages import BEHIND_MAX, TaskPosition
from sidecar.cluster.rpc.stub import PeerLink

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Subscriptions to tasks that are stored elsewhere: one per task, at one of its voters.
#
# Entries arrive once, however many clients follow the task, and the latest are cached for all of them. Entries are
# consumed only while a reader waits, so a slow client applies backpressure to the voter instead of filling memory.
# After a disconnect the subscription resumes at another voter, without gaps or duplicates. A voter that is
# reachable but cut off from the owner is detected by comparing positions with the other voters.


MEMORY_BYTES = 1 << 20
LINGER_S = 2.0
RETRY_S = 0.05
COMPARE_S = 1.0


class _Tail:
    """One task's subscription. The entries after ``base``, up to ``head``, are cached."""

    def __init__(self, task: str, after: int) -> None:
        self.task, self.base, self.head = task, after, after
        self.waiting = 0
        self.has_readers = asyncio.Event()
        self.link: PeerLink | None = None
        self.behind_at = -1
        self.stalls = 0
        self.pump: asyncio.Task[None] | None = None
        self.close_timer: asyncio.TimerHandle | None = None
        self._entries: deque[Entry] = deque()
        self._size = 0

    def append(self, piece: Sequence[Entry]) -> None:
        """Caches committed entries, skipping duplicates and evicting the oldest.

        Raises:
            PeerUnavailable: the entries leave a gap after ``head``.
        """
        for entry in piece:
            if entry.seq <= self.head:
                continue
            if entry.seq != self.head + 1:
                raise PeerUnavailable(f"task {self.task}: entry {entry.seq} came after {self.head}, leaving a gap")
            self._entries.append(entry)
            self._size += len(entry.body or b"") + 256
            self.head = entry.seq
        while self._size > MEMORY_BYTES and len(self._entries) > 1:
            dropped = self._entries.popleft()
            self.base = dropped.seq
            self._size -= len(dropped.body or b"") + 256

    def since(self, after: int, limit: int) -> list[Entry] | None:
        """Returns the cached entries after a position, or None if the cache does not cover it."""
        if not self.base <= after <= self.head:
            return None
        return list(islice(self._entries, after - self.base, after - self.base + limit))


class VoterTails:
    """All of this sidecar's tail subscriptions at voters.

    Args:
        replicas: chooses the voter to subscribe at.
        on_entries: called with the id of a task that has new entries.
    """

    def __init__(self, replicas: ReplicaSelector, on_entries: Callable[[str], None]) -> None:
        self._replicas, self._on_entries = replicas, on_entries
        self._tails: dict[str, _Tail] = {}

    def since(self, task: str, after: int, limit: int) -> list[Entry] | None:
        """Returns a task's cached entries after a position, or None if the cache does not cover it."""
        tail = self._tails.get(task)
        return None if tail is None else tail.since(after, limit)

    @contextmanager
    def register_reader(self, task: str, after: int) -> Iterator[None]:
        """Registers a reader that has consumed a task's entries up to ``after`` and waits for more."""
        loop = asyncio.get_running_loop()
        tail = self._tails.get(task)
        if tail is None:
            tail = self._tails[task] = _Tail(task, after)
            tail.pump = spawn(self._pump(tail))
        elif tail.head > after:  # the reader used a lagging voter; the entries are here, so wake it
            loop.call_later(RETRY_S, self._on_entries, task)
        if tail.close_timer is not None:
            tail.close_timer.cancel()
            tail.close_timer = None
        tail.waiting += 1
        tail.has_readers.set()
        try:
            yield
        finally:
            tail.waiting -= 1
            if not tail.waiting:
                tail.has_readers.clear()
                tail.close_timer = loop.call_later(LINGER_S, self._end, tail)

    async def compare_forever(self) -> None:
        """Periodically checks whether other voters are ahead of the awaited subscriptions, until cancelled."""
        while True:
            await asyncio.sleep(COMPARE_S)
            waited_for = [tail for tail in self._tails.values() if tail.waiting][:BEHIND_MAX]
            by_link: dict[PeerLink, list[TaskPosition]] = {}
            for tail in waited_for:
                for link in self._replicas.connected_links(tail.task):
                    by_link.setdefault(link, []).append((tail.task, tail.head))
            for link, positions in by_link.items():
                try:
                    self._on_lagging(link, await link.tasks_ahead(positions))
                except PeerUnavailable as error:
                    log.debug("could not get the journal positions of %s: %s", link.name, error)

    def close(self) -> None:
        """Cancels all subscriptions."""
        for tail in list(self._tails.values()):
            self._end(tail)

    def _on_lagging(self, link: PeerLink, tasks: Sequence[str]) -> None:
        for tail in filter(None, map(self._tails.get, tasks)):
            if tail.link in (None, link) or not tail.waiting:
                continue
            # Lagging once may be a matter of milliseconds. The same position a second later means a stall.
            tail.stalls = tail.stalls + 1 if tail.behind_at == tail.head else 0
            # A large entry takes long to arrive, so each further change of voter waits twice as long.
            if tail.stalls.bit_count() == 1 and tail.pump is not None and tail.link is not None:
                log.warning(
                    "%s lags behind %s on task %s; following the task on the latter from now on",
                    tail.link.name, link.name, tail.task, extra={"task": tail.task, "fence": 0},
                )  # fmt: skip
                self._replicas.demote(tail.link, link)
                tail.pump.cancel()
                tail.pump = spawn(self._pump(tail))
            tail.behind_at = tail.head

    def _end(self, tail: _Tail) -> None:
        if tail.close_timer is not None:
            tail.close_timer.cancel()
        if tail.pump is not None:
            tail.pump.cancel()
            tail.pump = None  # breaks a cycle: the task's exception holds frames that hold the tail
        if self._tails.get(tail.task) is tail:
            del self._tails[tail.task]

    async def _pump(self, tail: _Tail) -> None:
        while True:
            tail.link = link = self._replicas.link(tail.task)
            try:
                if link is not None:
                    await self._follow(tail, link)
            except PeerUnavailable as error:
                log.debug("the subscription to task %s moves to another voter: %s", tail.task, error)
            except Exception:
                log.exception("the subscription to task %s failed; will retry", tail.task)
            tail.link = None
            await asyncio.sleep(RETRY_S)

    async def _follow(self, tail: _Tail, link: PeerLink) -> None:
        async with aclosing(cast("Any", link.tail(tail.task, tail.head))) as pieces:
            async for piece in pieces:
                tail.append(piece)
                self._on_entries(tail.task)
                await tail.has_readers.wait()


# -----------------------------------------------------------------------------------------------------------------
# Subscriptions at a peer to journals that this host does not store, held while a local reader waits.
#
# A subscription only signals that there are new entries; readers fetch them through the normal read path. It
# lingers briefly after its last reader, because a notified reader usually reads and then waits again.


PAIR_LINGER_S = 2.0
PAIR_RETRY_S = 0.1


class _PairTail:
    def __init__(self) -> None:
        self.watchers = 0
        self.follower: asyncio.Task[None] | None = None
        self.stopping: asyncio.TimerHandle | None = None


class PeerTails:
    """The tail subscriptions at a peer. Bound to the running event loop.

    Args:
        links: links to peers by voter id, updated as peers are met.
        on_entries: called with the id of a task that has new entries.
    """

    def __init__(self, links: Mapping[str, PeerLink], on_entries: Callable[[str], None]) -> None:
        self._links, self._on_entries = links, on_entries
        self._tails: dict[str, _PairTail] = {}

    def __len__(self) -> int:
        return len(self._tails)

    @contextmanager
    def watch(self, task: str, after: int) -> Iterator[None]:
        """Keeps a subscription to a task's entries after a position for the duration of the block."""
        tail = self._tails.get(task)
        if tail is None:
            tail = self._tails[task] = _PairTail()
            tail.follower = spawn(self._follow(task, after))
        elif tail.stopping is not None:
            tail.stopping.cancel()
            tail.stopping = None
        tail.watchers += 1
        try:
            yield
        finally:
            tail.watchers -= 1
            if not tail.watchers:
                tail.stopping = asyncio.get_running_loop().call_later(PAIR_LINGER_S, self._stop, task)

    def close(self) -> None:
        """Cancels all subscriptions."""
        for task in list(self._tails):
            self._stop(task)

    def _stop(self, task: str) -> None:
        tail = self._tails.pop(task, None)
        if tail is not None and tail.follower is not None:
            tail.follower.cancel()

    async def _follow(self, task: str, after: int) -> None:
        while True:
            for link in list(self._links.values()):
                try:
                    async with aclosing(cast("Any", link.tail(task, after))) as pieces:
                        async for entries in pieces:
                            after = entries[-1].seq
                            self._on_entries(task)
                except PeerUnavailable:
                    continue  # the link redials by itself, and the reader's own reads report the outage
            await asyncio.sleep(PAIR_RETRY_S)
