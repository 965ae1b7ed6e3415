"""Holds clients' requests while a sidecar that has just started does not reach its cluster yet.

Hosts that start together serve their cards before they have met. Start-up ends once and for all when a majority
is reached: a later outage is reported at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import TypeVar

from bridge.consensus.placement import VOTERS_PER_HANDOFF
from bridge.consensus.voterset import has_majority
from sidecar.base.errors import StoreUnavailable
from sidecar.cluster.connections import PeerConnections
from sidecar.cluster.leases import ClusterSessions
from sidecar.cluster.membership.pair import AnyMembers

T = TypeVar("T")

POLL_S = 0.05


class Startup:
    """Tracks start-up: the time between a sidecar's start and its first contact with a majority.

    Args:
        members: which voters there are.
        peers: which of them are connected.
        sessions: this sidecar's session at the voters.
        timeout_s: how long one request waits.
        description: "cluster" or "pair", for messages.
    """

    def __init__(
        self,
        members: AnyMembers,
        peers: PeerConnections,
        sessions: ClusterSessions,
        timeout_s: float,
        description: str,
    ) -> None:
        self._members, self._peers, self._sessions = members, peers, sessions
        self._timeout_s, self._description = timeout_s, description
        self._majority = False
        self._finished = asyncio.Event()

    @property
    def has_ended(self) -> bool:
        """Whether start-up is over."""
        return self._finished.is_set()

    async def run(self) -> None:
        """Watch the cluster come up; returns when start-up is over."""
        while not await self._has_majority():  # noqa: ASYNC110 - connections, list and session have no common event
            await asyncio.sleep(POLL_S)
        self._majority = True
        # With more members than voters of a task, a majority of the members may be a minority of a task's voters.
        members = self._members.list.members
        with suppress(TimeoutError):
            async with asyncio.timeout(self._timeout_s):
                while len(members) > VOTERS_PER_HANDOFF and not self._peers.connected_voters().issuperset(members):  # noqa: ASYNC110
                    await asyncio.sleep(POLL_S)
        self._finished.set()

    async def wait(self) -> None:
        """Wait until start-up is over.

        Raises:
            StoreUnavailable: no majority was reached in time.
        """
        if not self._finished.is_set():
            await self._wait_until(self._deadline())

    async def run_with_retry(self, operation: Callable[[], Awaitable[T]]) -> T:
        """Run an idempotent operation; if it finds too few voters during start-up, run it again afterwards.

        It is tried first because a host can answer much from its own store, even if the others never come back.

        Raises:
            StoreUnavailable: no majority was reached in time, or the operation failed for another reason.
        """
        if not self._finished.is_set():
            deadline = self._deadline()
            with suppress(StoreUnavailable):
                return await operation()
            await self._wait_until(deadline)
        return await operation()

    def _deadline(self) -> float:
        return asyncio.get_running_loop().time() + self._timeout_s

    async def _wait_until(self, deadline: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout_at(deadline):
                while not self._finished.is_set():
                    for link in self._peers.others:
                        if not link.connected:
                            link.shorten_backoff()
                    await asyncio.sleep(POLL_S)
        if not self._majority:
            # Clients read this, so it names no hosts.
            known = bool(self._members.list.members)
            reason = "no majority of its voters is reachable" if known else "its hosts have not connected"
            text = (
                f"This {self._description} takes no work yet: it has not formed within "
                f"{self._timeout_s:g} s ({reason})"
            )
            raise StoreUnavailable(text, "ask again in a moment; /readyz names the missing hosts")

    async def _has_majority(self) -> bool:
        members = self._members.list.members
        reached = bool(members) and has_majority([members], [*self._peers.connected_voters()])
        return reached and await self._sessions.ensure_valid([members])
