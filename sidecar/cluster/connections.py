"""The connections to other sidecars, outgoing and incoming, and the identity presented on them."""

from __future__ import annotations

import asyncio
import ipaddress
import socket
import time
from collections.abc import Awaitable, Callable, Iterable, Sequence
from typing import NamedTuple

from bridge.consensus.placement import MEMBERS, MemberList, member_list
from bridge.consensus.voterset import Voters
from bridge.errors import BridgeError
from bridge.journal import Entry
from sidecar.base.config.options import authority
from sidecar.base.errors import PeerUnavailable
from sidecar.base.records import SessionRow
from sidecar.base.util.background import spawn, wait_for_event
from sidecar.cluster.rpc.stub import PeerLink

# -----------------------------------------------------------------------------------------------------------------
# Reachability of the configured peers: their identities, and why any of them is unreachable.
#
# This is the single source for the log, the readiness page, the metrics and ``dhp-sidecar cluster show``.


ID_SHOWN = 8
NO_VOTE = "has no vote: it was started with --join"
REQUEST_TIMEOUT_S = 1.0
"""Timeout for fetching a peer's member list; short because a caller is waiting."""

LIST_ENTRIES = 1000
UNCUT_BYTES = 256 << 10
"""A peer cuts its reply at 1 MiB, so a page of the list's small entries that is below this size was not cut."""
CLUSTER_ID = 32
"""Length of a cluster id, which is a prefix of the hash of the member list's first entry."""


class PeerMemberList(NamedTuple):
    """The member list that a peer holds.

    Attributes:
        list: the list; version 0 if the peer has none, None if it could not be fetched.
        cluster: the cluster id; "" if the peer has no list.
        problem: why the list could not be fetched.
        entries: the list's journal.
    """

    list: MemberList | None
    cluster: str = ""
    problem: str = ""
    entries: Sequence[Entry] = ()


class PeerConnections:
    """One sidecar's view of which peers are reachable.

    Args:
        voter: id of this sidecar's voter, or "" if it has none.
        name: this sidecar's name.
        links: one link to each configured peer, possibly including this sidecar. Links to members that join later
            are added to it.

    Attributes:
        voter: as given.
        name: as given.
        links: as given.
        guests: links to sidecars that are not configured, such as a host that is about to be added.
    """

    guests: Sequence[PeerLink] = ()

    def __init__(self, voter: str, name: str, links: Sequence[PeerLink]) -> None:
        self.voter, self.name, self.links = voter, name, links
        self._configured = tuple(links)

    @property
    def configured(self) -> list[PeerLink]:
        """The configured links, excluding any that lead to this sidecar itself."""
        return [link for link in self._configured if not link.is_self]

    @property
    def others(self) -> list[PeerLink]:
        """The links to all other configured peers and members, and to guests that have a voter."""
        return [*(each for each in self.links if not each.is_self), *(each for each in self.guests if each.voter)]

    @property
    def is_alone(self) -> bool:
        """Whether every configured address leads to this sidecar itself."""
        return not self.configured

    def contacted_voters(self) -> tuple[str, ...] | None:
        """Returns the ids of the local and all configured voters, or None until each has been contacted once."""
        ids = {self.voter: None} if self.voter else {}
        for link in self.configured:
            if not link.voter:
                return None
            ids[link.voter] = None
        return tuple(ids)

    def describe_uncontacted(self) -> str:
        """Describes the configured voters that were never contacted and why; "" if all were."""
        return "; ".join(f"{link.name} {link.problem or NO_VOTE}" for link in self.configured if not link.voter)

    def describe_disconnected(self) -> str:
        """Describes the peers that are disconnected now and why; "" if all are connected."""
        return "; ".join(f"{link.name} {link.problem}" for link in self.others if not link.connected)

    def remedies(self) -> str:
        """Returns what an operator can do about the peers that are disconnected now; "" if all are connected."""
        start = "start the hosts that cannot be reached, and check the network and the peers' addresses"
        return "; ".join(dict.fromkeys(link.remedy or start for link in self.others if not link.connected))

    async def lists(self) -> list[tuple[PeerLink, PeerMemberList]]:
        """Fetches every other peer's member list, concurrently."""
        links = self.others
        return [*zip(links, await asyncio.gather(*map(_fetch_member_list, links)), strict=True)]

    def connected_voters(self) -> set[str]:
        """Returns the ids of the connected voters, including the local one."""
        return {self.voter, *(link.voter for link in self.others if link.connected)} - {""}

    def label_of(self, voter: str) -> str:
        """Returns a human-readable label for a voter: its sidecar's name and address."""
        if voter == self.voter:
            return f"{self.name} (this sidecar)"
        for link in self.others:
            if link.peer is not None and link.voter == voter:
                return f"{link.peer.identity.member} at {link.url}"
        return f"the unknown voter {voter[:ID_SHOWN]}"

    def labels_of(self, voters: Sequence[str]) -> str:
        """Returns the labels of several voters, separated by commas."""
        return ", ".join(self.label_of(voter) for voter in voters)


async def read_member_journal(read: Callable[[str, int, int], Awaitable[Sequence[Entry]]]) -> list[Entry]:
    """Returns the whole journal of the member list. A short one takes a single read."""
    entries: list[Entry] = []
    while True:
        page = await read(MEMBERS, entries[-1].seq if entries else 0, LIST_ENTRIES)
        entries += page
        if len(page) < LIST_ENTRIES and sum(len(each.body or b"") for each in page) < UNCUT_BYTES:
            return entries


async def _fetch_member_list(link: PeerLink) -> PeerMemberList:
    if not link.connected:
        return PeerMemberList(None, problem=link.problem)
    try:
        async with asyncio.timeout(REQUEST_TIMEOUT_S):
            entries = await read_member_journal(link.entries)
        if not entries:
            return PeerMemberList(MemberList(0, ()))
        return PeerMemberList(member_list(entries, entries[-1].seq), entries[0].hash[:CLUSTER_ID], "", entries)
    except TimeoutError:
        return PeerMemberList(None, problem=f"is connected and has not answered within {REQUEST_TIMEOUT_S:g} s")
    except PeerUnavailable as error:
        return PeerMemberList(None, problem=f"is connected and does not answer: {error}")
    except BridgeError as error:
        return PeerMemberList(None, problem=f"has an invalid member list: {error}")


# -----------------------------------------------------------------------------------------------------------------
# Links to sidecars that are not configured here: non-voters, and hosts that joined the cluster later.
#
# Each sidecar advertises its address in its lease renewals. These guest links carry input to the handoffs that a
# guest owns; a guest's vote does not count until it is a member. From then on its link is kept like a configured
# one, so adding a host requires no restart of the others.
#
# A member keeps a link to every guest. Non-voters dial each other only on demand and close idle links, which
# avoids a full mesh.


POLL_S = 0.25
GUESTS_MAX = 128
IDLE_S = 10.0
ARRIVES_S = 1.0


class GuestLinks:
    """Manages one sidecar's links to guests.

    Args:
        configured: links to the voters; a guest's link is added when it becomes a member.
        rows: returns the live sessions.
        own: this sidecar's session.
        dial: creates a link to a URL.
        members: returns the ids of the voters.

    Attributes:
        links: the current guest links.
        extra_addresses: addresses to dial although no known session advertises them.
        keeps: returns whether to keep a permanent link to a session; the others are dialled on demand.
    """

    def __init__(
        self,
        configured: list[PeerLink],
        rows: Callable[[], Iterable[SessionRow]],
        own: str,
        dial: Callable[[str], PeerLink],
        members: Callable[[], Voters] = tuple,
    ) -> None:
        self.links: list[PeerLink] = []
        self.extra_addresses: set[str] = set()
        self._configured, self._rows, self._own, self._dial = configured, rows, own, dial
        self._members = members
        self.keeps: Callable[[SessionRow], bool] = lambda _row: True
        self._requested_at: dict[str, float] = {}
        self._wakeup = asyncio.Event()
        self._dialling: dict[str, asyncio.Task[None]] = {}
        self._link_tasks: dict[PeerLink, asyncio.Task[None]] = {}

    async def run_forever(self) -> None:
        """Opens and closes guest links as sessions come and go, until cancelled."""
        try:
            while True:
                self._wakeup.clear()
                self._update_links()
                await wait_for_event(self._wakeup, POLL_S)
        finally:
            for each in (*self._dialling.values(), *self._link_tasks.values()):
                each.cancel()

    @property
    def all_links(self) -> Sequence[PeerLink]:
        """All of this sidecar's links, to configured peers and to guests (sidecars that are not configured)."""
        return (*self._configured, *self.links)

    def leading_to(self, session: str) -> PeerLink | None:
        """Returns the link to a session, or None if there is none or the session is this sidecar's."""
        return next((each for each in self.all_links if each.leads_to(session)), None)

    def request_link(self, session: str) -> bool:
        """Dials a session on demand, if no link leads to it.

        Returns:
            Whether a link may be available shortly.
        """
        url = next((row.address for row in self._unlinked_sessions() if row.session == session), "")
        if not url or (url in self._dialling and url not in self._requested_at):
            return False
        now = time.monotonic()
        if url not in self._requested_at:
            self._requested_at[url] = now
            self._wakeup.set()
        link = next((link for link in self.links if link.url == url), None)
        dial_is_pointless = link is not None and (link.connected or link.dial_refused)
        return not dial_is_pointless and now - self._requested_at[url] < ARRIVES_S

    def promote_guests(self) -> None:
        """Moves the links of guests that have become members to the configured links."""
        members = self._members()
        for link in [each for each in self.links if each.voter in members]:
            self.links.remove(link)
            self._link_tasks[link] = self._dialling.pop(link.url)
            self._configured.append(link)
        own = [link.voter for link in self._configured if link not in self._link_tasks and link.voter]
        for link in [
            each for each in self._link_tasks if each.voter in own
        ]:  # the same host under another address
            self._configured.remove(link)
            self._link_tasks.pop(link).cancel()

    def _unlinked_sessions(self) -> list[SessionRow]:
        """Returns the live sessions that no configured link leads to."""
        addresses = {link.url for link in self._configured}
        sessions = {link.peer.identity.session for link in self._configured if link.peer is not None}
        known = (*sessions, self._own)
        return [
            row
            for row in self._rows()
            if row.session not in known and row.address and row.address not in addresses
        ]

    def _update_links(self) -> None:
        self.promote_guests()
        rows = self._unlinked_sessions()
        self._leave_idle({row.address for row in rows})
        addresses = {row.address for row in rows if self.keeps(row)}
        addresses |= self.extra_addresses - {link.url for link in self._configured}
        for url in self._dialling.keys() - addresses - self._requested_at.keys():
            self._dialling.pop(url).cancel()
        more = sorted(addresses - self._dialling.keys())[: max(0, GUESTS_MAX - len(self._dialling))]
        for url in dict.fromkeys([*more, *(self._requested_at.keys() - self._dialling.keys())]):
            link = self._dial(url)
            self.links.append(link)
            self._dialling[url] = spawn(link.run_forever())
        self.links[:] = [link for link in self.links if link.url in self._dialling]

    def _leave_idle(self, live: set[str]) -> None:
        """Forgets on-demand links whose peer is gone or that have been idle for ``IDLE_S``."""
        since, used_at = time.monotonic() - IDLE_S, {link.url: link.used_at for link in self.links}
        self._requested_at = {
            url: requested_at
            for url, requested_at in self._requested_at.items()
            if url in live and max(requested_at, used_at.get(url, requested_at)) > since
        }


# -----------------------------------------------------------------------------------------------------------------
# The role and the peer URL that a sidecar advertises. A wildcard listen address is never advertised.


def url_of(listener: socket.socket, seen_as: str = "", scheme: str = "http") -> str:
    """Returns a listening socket's URL, or "" for a wildcard address if ``seen_as`` is unknown.

    Args:
        listener: the peer port's socket.
        seen_as: this machine's address as peers see it; "" if unknown.
        scheme: https if the port accepts only TLS.
    """
    host, port = listener.getsockname()[:2]
    if ipaddress.ip_address(host).is_unspecified:
        host = seen_as
    return f"{scheme}://{authority(host, port)}" if host else ""
