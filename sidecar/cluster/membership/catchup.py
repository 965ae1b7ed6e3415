"""Catch-up for journals that a peer has committed further than this host.

A live owner keeps every voter up to date. If the owner died while this host was away, no sidecar resends the
missed entries, and a suspended or finished task is never claimed again, so this host would serve stale state for
ever. Therefore, whenever a connection is made or lost, this host compares its commit positions with its peers' and
claims the handoffs on which it is behind.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager

from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.records import HandoffRow
from sidecar.base.util.background import backoff
from sidecar.cluster.membership.members import Members
from sidecar.cluster.rpc.messages import BEHIND_MAX, TaskPosition
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.store.sqlite.queries import committed_positions
from sidecar.store.sqlite.store import SqliteStore

log = logging.getLogger(__name__)

GATHER_S = 0.5
RETRY_S, RETRY_MAX_S = 1.0, 60.0


CURSOR_PREFIX = "seen "
"""Prefix of the store key that records how far a peer's list of handoffs has been compared."""


class CatchUp:
    """Finds and catches up the handoffs on which this host is behind its peers.

    Args:
        links: links to the peers.
        local: this host's store.
        open_handoffs: returns the handoffs that have no committed terminal entry.
        session: this sidecar's session; the handoffs that it owns are not compared.
        members: the member list. A new version restarts the scan, because this host may have become a voter of
            handoffs that it skipped.
        learn: claims a handoff to fetch its journal, unless it has a live owner.
    """

    def __init__(
        self,
        links: Sequence[PeerLink],
        local: SqliteStore,
        open_handoffs: Callable[[], Awaitable[list[HandoffRow]]],
        session: str,
        members: Members,
        learn: Callable[[str], Awaitable[None]],
    ) -> None:
        self._links, self._local, self._open_handoffs = links, local, open_handoffs
        self._session, self._members, self._learn = session, members, learn
        self._wakeup = asyncio.Event()
        self._missing: set[str] = set()

    def schedule(self, in_s: float = 0.0) -> None:
        """Schedules a comparison of this host's journal positions with its peers' in ``in_s`` seconds."""
        asyncio.get_running_loop().call_later(in_s, self._wakeup.set)

    async def run_forever(self) -> None:
        """Runs catch-up on request and repeats it with backoff while any handoff is behind, until cancelled."""
        while True:
            await self._wakeup.wait()
            await asyncio.sleep(GATHER_S)  # several connections are made at once, and several sessions end
            self._wakeup.clear()
            for pause_s in backoff(RETRY_S, RETRY_MAX_S):
                if self._wakeup.is_set() or not await self._run_round():
                    break
                await asyncio.sleep(pause_s)

    def _version(self) -> int:
        """Returns the member list's version, or 0 if this host's voter is not on it."""
        return self._members.list.version if self._members.is_formed else 0

    async def _run_round(self) -> bool:
        """Runs one catch-up round and returns whether another is needed."""
        if not self._version():
            return False
        try:
            behind = await self._open_ones() | await self._unknown_tasks()
        except StoreError as error:
            log.warning("could not check for entries that this host has missed: %s", error)
            return True
        # Claim only what was also behind in the last round. Entries in flight are no gap, and a claim would take
        # the handoff from its rightful owner.
        for task in sorted(behind & self._missing):
            await self._learn(task)
        self._missing = behind
        return bool(behind)

    async def _open_ones(self) -> set[str]:
        rows = await self._open_handoffs()
        positions = [(row.task, row.voter.committed) for row in rows if row.owner != self._session]
        found: set[str] = set()
        for link in self._links:
            with _ignore_unavailable(link):
                for part in _parts(positions) if link.connected else ():
                    found.update(await link.tasks_ahead(part))
        return found

    async def _unknown_tasks(self) -> set[str]:
        found: set[str] = set()
        for link in self._links:
            with _ignore_unavailable(link):
                if link.connected and not link.is_self:
                    found |= await self._unknown_tasks_at(link)
        return found

    async def _unknown_tasks_at(self, link: PeerLink) -> set[str]:
        """Returns the peer's handoffs that this host votes on but has no committed entry of.

        The scan position is stored, so a handoff is not scanned again once this host has part of it; from then on
        ``_open_ones`` covers it.
        """
        name, found = f"{CURSOR_PREFIX}{link.voter} {self._version()}", set[str]()
        at = stored = seen = int(await self._local.get_value(name) or 0)
        while page := await link.tasks_after(at):
            known = await committed_positions(self._local, [task for _, task, _ in page])
            for number, task, _ in page:
                if not known.get(task) and await self._members.votes_for(link, task):
                    found.add(task)
                seen = number if not found else seen
            at = page[-1][0]
            if len(found) >= BEHIND_MAX:
                break
        if seen != stored:
            await self._local.put_value(name, str(seen))
        return found


@contextmanager
def _ignore_unavailable(link: PeerLink) -> Iterator[None]:
    try:
        yield
    except PeerUnavailable as error:  # a reconnect starts a new round
        log.debug("could not ask the peer at %s for entries that this host lacks: %s", link.url, error)


def _parts(positions: Sequence[TaskPosition]) -> Iterator[Sequence[TaskPosition]]:
    return (positions[begin : begin + BEHIND_MAX] for begin in range(0, len(positions), BEHIND_MAX))
