"""Non-voters: how they learn the member list and the sessions, and how voters keep them informed."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from contextlib import aclosing
from functools import partial
from typing import Any, Final, Protocol, cast

from bridge.consensus.placement import MEMBERS
from sidecar.base.errors import PeerUnavailable, StoreError
from sidecar.base.ports import Voter
from sidecar.base.records import HandoffRow
from sidecar.base.util.background import spawn, wait_for_event
from sidecar.cluster.connections import ID_SHOWN, PeerMemberList
from sidecar.cluster.leases import LeaseTable
from sidecar.cluster.membership.members import POLL_S, Members
from sidecar.cluster.rpc.stub import PeerLink

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# A non-voter's copy of the member list: the newest one that a member reports, kept in memory.
#
# A non-voter never forms a list and is on none. It reports a problem if --join leads to no voter or too few.


POLL_HEALTHY_S, POLL_SUBSCRIBED_S = 5.0, 60.0
"""Polling intervals for the member list, without and with change notifications.

They are long because each poll fetches the whole list from every peer.
"""


class NonVoterMembers(Members):
    """A non-voter's view of the member list, fetched from the voters. It has the interface of ``Members``.

    Attributes:
        is_subscribed: returns whether the voters push notifications of list changes (``NotificationSubscriber``).
    """

    is_subscribed: Callable[[], bool]

    @property
    def is_formed(self) -> bool:
        """Whether a member list is known."""
        return bool(self.list.members)

    async def run_forever(self, voter: Voter) -> None:  # noqa: ARG002 - a non-voter never writes the list
        """Polls for the list until cancelled; more often while it is missing or changing."""
        while True:
            self._wakeup.clear()
            try:
                await self.refresh()
                self._log_state()
            except StoreError as error:
                log.debug("could not fetch the member list; will retry: %s", error)
            healthy = self.is_formed and self.active_lists.is_in_force and not self.problem
            pause_s = (POLL_SUBSCRIBED_S if self.is_subscribed() else POLL_HEALTHY_S) if healthy else POLL_S
            await wait_for_event(self._wakeup, pause_s)

    async def on_misplaced(self) -> None:
        """Refreshes the member list after a voter refused a dispatch as placed by another list version."""
        await self.refresh()

    async def refresh(self) -> None:
        """Fetches the member list from the configured peers."""
        peer_lists = [(link.name, link.voter, peer_list) for link, peer_list in await self._peers.lists()]
        member_lists = [
            peer_list
            for _, voter, peer_list in peer_lists
            if peer_list.list is not None and voter in peer_list.list.members
        ]
        clusters = {peer_list.cluster for peer_list in member_lists} | ({self.cluster} if self.cluster else set())
        if len(clusters) == 1:
            for _, voter, peer_list in peer_lists:
                if peer_list.list is not None and peer_list.cluster in clusters:
                    self.active_lists.holds(voter, peer_list.list.version)
            newest = max(member_lists, key=lambda peer_list: peer_list.entries[-1].seq, default=None)
            if newest is not None and newest.entries[-1].seq >= self.list.version:
                self._apply_entries(newest.entries)
            await self._use()
        self._update_join_problem(len(clusters) > 1, peer_lists)

    def _update_join_problem(self, several: bool, peer_lists: list[tuple[str, str, PeerMemberList]]) -> None:
        peers, members = self._peers, self.list.members
        member_voters = [voter for _, voter, _ in peer_lists if voter in members]
        non_members = [voter for _, voter, _ in peer_lists if voter and voter not in members]
        self.problem = self.warning = ""
        if several:
            details = "; ".join(
                f"{name} belongs to {peer_list.cluster[:ID_SHOWN]}"
                for name, _, peer_list in peer_lists
                if peer_list.cluster
            )
            self.problem = (
                f"--join names members of different clusters: {details}: give the addresses of only one cluster"
            )
        elif not members:
            self.problem = self._describe_failure(peer_lists)
        elif 2 * len(member_voters) <= len(members):
            self.problem = (
                f"{len(member_voters)} of the cluster's {len(members)} members have been "
                "contacted through --join, and a "
                f"majority is needed: give the addresses of all members; {peers.describe_uncontacted()}"
            ).rstrip("; ")
        elif non_members:
            self.warning = (
                f"--join names sidecars that are not members of this cluster: {peers.labels_of(non_members)}"
            )
        elif not peers.describe_uncontacted() and len(member_voters) < len(members):
            self.warning = (
                f"--join names {len(member_voters)} of the cluster's {len(members)} members: "
                "give the addresses of all "
                "members"
            )

    def _describe_failure(self, peer_lists: list[tuple[str, str, PeerMemberList]]) -> str:
        peers = self._peers
        if peers.is_alone:
            return "--join names no voter, only this sidecar itself: give the addresses of the cluster's members"
        if any(voter for _, voter, _ in peer_lists):
            return (
                f"the voters named by --join have not formed their cluster yet; {peers.describe_uncontacted()}"
            ).rstrip("; ")
        return (
            f"no voter was found through --join: {peers.describe_uncontacted()}; give the "
            "addresses of the cluster's members"
        )


# -----------------------------------------------------------------------------------------------------------------
# Change notifications from a voter to non-voters, which would otherwise have to poll.
#
# A notification names only a topic; the subscriber then fetches the data. Repeated changes are coalesced while the
# link is busy. An idle subscriber's open subscription replaces its lease renewals (``LeaseTable.listening``). The
# other end is ``NotificationSubscriber``.


SESSIONS: Final = "who"
"""Topic: a session has started, ended or changed."""

WORK: Final = "work"
"""Topic: an active handoff has no live owner."""

LIST: Final = "list"
"""Topic: the member list has changed."""

TOPICS: Final = (SESSIONS, WORK, LIST)


class SweepSource(Protocol):
    """The part of ``ClusterStore`` that reports sweeps and writes."""

    swept: Callable[[Collection[str], Sequence[HandoffRow]], None]

    def on_change(self, listener: Callable[[frozenset[str] | None, bool], None]) -> None:
        """Registers a callback that receives the ids of changed tasks."""
        ...


class NotificationPublisher:
    """Publishes one voter's change notifications to subscribed non-voters. Bound to one event loop.

    Args:
        table: this host's session table.
        store: the local store.
    """

    def __init__(self, table: LeaseTable, store: SweepSource) -> None:
        self._table = table
        self._pending_topics: dict[asyncio.Event, set[str]] = {}
        self._live_sessions: frozenset[str] = frozenset()
        self._orphans: frozenset[object] = frozenset()
        table.on_session_change(partial(self._publish, SESSIONS))
        store.on_change(self._on_commit)
        store.swept = self._swept

    async def changes(self, session: str) -> AsyncIterator[str]:
        """Yields every topic once, then each topic again whenever it changes."""
        changed, due = asyncio.Event(), {*TOPICS}
        self._pending_topics[changed] = due
        try:
            with self._table.listening(session):
                while True:
                    while due:
                        yield due.pop()
                    changed.clear()
                    await changed.wait()
        finally:
            del self._pending_topics[changed]

    def _publish(self, topic: str) -> None:
        for changed, due in self._pending_topics.items():
            due.add(topic)
            changed.set()

    def _on_commit(self, tasks: frozenset[str] | None, _: bool) -> None:
        if tasks is None or MEMBERS in tasks:
            self._publish(LIST)

    def _swept(self, live: Collection[str], rows: Sequence[HandoffRow]) -> None:
        """Notifies subscribers of expired sessions and new orphans, which only a sweep detects."""
        before, orphans = self._live_sessions, self._orphans
        self._live_sessions = frozenset(live)
        self._orphans = frozenset(
            (row.task, row.voter.tip, row.voter.committed > 0)
            for row in rows
            if row.released or row.owner not in self._live_sessions
        )
        if before != self._live_sessions:
            self._publish(SESSIONS)
        if self._orphans - orphans:
            self._publish(WORK)


# -----------------------------------------------------------------------------------------------------------------
# A non-voter's subscriptions to change notifications, one at each connected voter.
#
# A voter without a subscription is polled instead. A subscription starts by reporting every topic, so no change is
# lost between a poll and the subscription. The other end is ``NotificationPublisher``.


class NotificationSubscriber:
    """Maintains a notification subscription at each voter.

    Args:
        links: links to the voters.
        on_topic: called with each notified topic (``TOPICS``).

    Attributes:
        voters: ids of the voters with a working subscription.
    """

    def __init__(self, links: Sequence[PeerLink], on_topic: Callable[[str], None]) -> None:
        self.voters: set[str] = set()
        self._links, self._on_topic = links, on_topic
        self._subscriptions: dict[PeerLink, asyncio.Task[None]] = {}
        self._changed = asyncio.Event()

    @property
    def is_subscribed(self) -> bool:
        """Whether at least one voter is connected and every connected voter has a working subscription."""
        reached = [link.voter for link in self._links if link.connected and link.voter]
        return bool(reached) and self.voters.issuperset(reached)

    def refresh(self) -> None:
        """Re-checks the subscriptions after a link has connected or disconnected."""
        self._changed.set()

    async def run_forever(self) -> None:
        """Subscribes at every connected voter, until cancelled."""
        try:
            while True:
                self._changed.clear()
                for link in self._links:
                    if link.connected and link.voter and link not in self._subscriptions:
                        subscription = spawn(self._subscribe(link.voter, link))
                        self._subscriptions[link] = subscription
                        subscription.add_done_callback(partial(self._subscriptions.pop, link))
                await self._changed.wait()
        finally:
            for subscription in self._subscriptions.values():
                subscription.cancel()

    async def _subscribe(self, voter: str, link: PeerLink) -> None:
        try:
            async with aclosing(cast("Any", link.changes())) as topics:
                async for topic in topics:
                    self.voters.add(voter)
                    self._on_topic(topic)
        except PeerUnavailable as error:
            log.debug("the change feed from %s failed: %s", link.name, error)
        finally:
            self.voters.discard(voter)
            self._on_topic(SESSIONS)
