"""Reachability of the configured peers: their identities, and why any of them is unreachable.

This is the single source for the log, the readiness page, the metrics and ``dhp-sidecar cluster show``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

from bridge.errors import BridgeError
from bridge.journal import Entry
from bridge.placement import MEMBERS, MemberList, member_list
from sidecar.errors import PeerUnavailable
from sidecar.peers.link import PeerLink

ID_SHOWN = 8
NO_VOTE = "has no vote: it was started with --join"
ASK_S = 1.0
"""Timeout for fetching a peer's member list; short because a caller is waiting."""

LIST_ENTRIES = 1000
CLUSTER_ID = 32
"""Length of a cluster id, which is a prefix of the hash of the member list's first entry."""


class Held(NamedTuple):
    """The member list that a peer holds.

    Attributes:
        list: the list; version 0 if the peer has none, None if it could not be fetched.
        cluster: the cluster id; "" if the peer has no list.
        why: why the list could not be fetched.
        entries: the list's journal.
    """

    list: MemberList | None
    cluster: str = ""
    why: str = ""
    entries: Sequence[Entry] = ()


class Reach:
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
        self._named = tuple(links)

    @property
    def configured(self) -> list[PeerLink]:
        """The configured links, excluding any that lead to this sidecar itself."""
        return [link for link in self._named if not link.itself]

    @property
    def others(self) -> list[PeerLink]:
        """The links to all other configured peers and members, and to guests that have a voter."""
        return [*(each for each in self.links if not each.itself), *(each for each in self.guests if each.voter)]

    @property
    def alone(self) -> bool:
        """Whether every configured address leads to this sidecar itself."""
        return not self.configured

    def met(self) -> tuple[str, ...] | None:
        """Returns the ids of this voter and all configured ones, or None while one has never been met."""
        ids = {self.voter: None} if self.voter else {}
        for link in self.configured:
            if not link.voter:
                return None
            ids[link.voter] = None
        return tuple(ids)

    def unmet(self) -> str:
        """Describes the configured voters that were never met and why; "" if all were."""
        return "; ".join(f"{link.name} {link.problem or NO_VOTE}" for link in self.configured if not link.voter)

    def missing(self) -> str:
        """Describes the peers that are disconnected now and why; "" if all are connected."""
        return "; ".join(f"{link.name} {link.problem}" for link in self.others if not link.connected)

    async def lists(self) -> list[tuple[PeerLink, Held]]:
        """Fetches every other peer's member list, concurrently."""
        links = self.others
        return [*zip(links, await asyncio.gather(*map(_held, links)), strict=True)]

    def reached(self) -> set[str]:
        """Returns the ids of the connected voters, including the local one."""
        return {self.voter, *(link.voter for link in self.others if link.connected)} - {""}

    def called(self, voter: str) -> str:
        """Returns a human-readable label for a voter: its sidecar's name and address."""
        if voter == self.voter:
            return f"{self.name} (this sidecar)"
        for link in self.others:
            if link.peer is not None and link.voter == voter:
                return f"{link.peer.identity.member} at {link.url}"
        return f"the unknown voter {voter[:ID_SHOWN]}"

    def all_called(self, voters: Sequence[str]) -> str:
        """Returns the labels of several voters, separated by commas."""
        return ", ".join(self.called(voter) for voter in voters)


async def _held(link: PeerLink) -> Held:
    if not link.connected:
        return Held(None, why=link.problem)
    try:
        async with asyncio.timeout(ASK_S):
            entries = await link.entries(MEMBERS, 0, LIST_ENTRIES)
        if not entries:
            return Held(MemberList(0, ()))
        return Held(member_list(entries, entries[-1].seq), entries[0].hash[:CLUSTER_ID], "", entries)
    except TimeoutError:
        return Held(None, why=f"is connected and has not answered within {ASK_S:g} s")
    except PeerUnavailable as error:
        return Held(None, why=f"is connected and does not answer: {error}")
    except BridgeError as error:
        return Held(None, why=f"has an invalid member list: {error}")
