"""Operator-requested changes of the member list, run by the sidecar that received the order.

An impossible or unsafe change is refused with a stable code before anything is written: a change that a majority
of either list cannot commit would block all later ones. A change applies only to the list version that it was
decided for, a new member must be reachable, and only one change runs at a time. ``bridge.voterset`` has the rules
and ``listing`` writes the journal.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence

from bridge.placement import MEMBERS
from bridge.voterset import Voters, has_majority
from sidecar.errors import MembersUnchanged
from sidecar.peers.forcing import FORCE, PLAN, Means, forced
from sidecar.peers.guests import Guests
from sidecar.peers.link import PeerLink
from sidecar.peers.reach import ID_SHOWN
from sidecar.records import Json, Order

log = logging.getLogger(__name__)

DIALLED_S = 5.0
SETTLED_S = 5.0
LOOK_S = 0.05
PREFIX_LEAST = 4


Change = Callable[[Order], Awaitable[Json]]


async def no_list(order: Order) -> Json:  # noqa: ARG001
    """Refuses a change on a sidecar that was started with --join and so has no vote.

    Raises:
        MembersUnchanged: always.
    """
    raise MembersUnchanged(
        "no_vote_here", "this sidecar has no vote in a member list", "run the command on a member's host"
    )


async def of_a_pair(order: Order) -> Json:  # noqa: ARG001
    """Refuses a change on a host of a pair, which has no member list.

    Raises:
        MembersUnchanged: always.
    """
    raise MembersUnchanged(
        "pair", "a pair has no member list: its other host is the sidecar at the other address of --pair",
        "if that host and its disk are lost, start a new sidecar there with an empty store; to use another "
        "address, restart this sidecar with that address in --pair",
    )  # fmt: skip


class Changing:
    """Validates and carries out changes of the member list.

    Args:
        means: the member list and the objects needed to change it.
        guests: dials hosts that are not configured as peers.
    """

    def __init__(self, means: Means, guests: Guests) -> None:
        self._means, self._guests = means, guests
        self._members, self._reach = means.members, means.reach
        self._busy = False

    async def carry_out(self, order: Order) -> Json:
        """Changes the member list as ordered.

        Args:
            order: identifies the voter by its id, an id prefix, its sidecar's name or its address.

        Returns:
            The resulting ``list`` version, its ``members``, and whether it is in force everywhere (``settled``).
            For a forced change, also what was given up.

        Raises:
            MembersUnchanged: the list was not changed.
            StoreError: the outcome is unknown.
        """
        if self._busy:
            raise MembersUnchanged("change_under_way", "this sidecar is changing the member list right now", _LOOK)
        self._busy = True
        try:
            await self._check(order.cluster, order.list)
            if order.action in (PLAN, FORCE):
                lost = tuple(dict.fromkeys(self._known(each) for each in order.what.split(",")))
                told = await forced(self._means, order, lost)
                return told if order.action == PLAN else {**told, **await self._settled(order.list)}
            await self._check_last()
            return await self._changed(order)
        finally:
            self._busy = False

    async def _changed(self, order: Order) -> Json:
        action, what, means = order.action, order.what, self._means
        wanted = await self._added(what) if action == "add" else self._without(what)
        self._check_majorities(wanted)
        body: Json = {"voters": [*wanted]}
        await self._members.listing.change(means.voter, order.list, body, means.reads.entries)
        log.warning("an operator is changing the member list (%s %s): %s", action, what, ", ".join(wanted))
        return await self._settled(order.list)

    async def _check(self, cluster: str, version: int) -> None:
        members = self._members
        await members.look()
        if not members.list.members:
            raise MembersUnchanged("not_formed", f"there is no member list yet: {members.problem}")
        if cluster != members.cluster:
            raise MembersUnchanged(
                "other_cluster", f"this sidecar belongs to cluster {members.cluster[:ID_SHOWN]}"
            )
        if not members.formed:
            raise MembersUnchanged("no_vote_here", members.problem, "run the command on a member's host")
        if version != members.list.version:
            seen = f"the member list is now at version {members.list.version}, not {version}"
            raise MembersUnchanged("list_changed", f"{seen}; nothing was changed", _LOOK)

    async def _check_last(self) -> None:
        members = self._members
        row = await self._means.reads.handoff_row(MEMBERS)
        if not members.used.settled or row is None or row.voter.committed < row.voter.tip.seq:
            lacking = self._reach.all_called(members.used.lacking)
            why = f": {lacking} have not confirmed it" if lacking else ""
            raise MembersUnchanged(
                "change_under_way", f"the last change of the member list is still in progress{why}", _LATER
            )

    async def _added(self, what: str) -> Voters:
        members = self._members.list
        link = await self._met(what)
        voter = "" if link is None else link.voter
        if voter in members.members or self._member(what):
            raise MembersUnchanged("already_a_member", f"{what} is a member already")
        if link is None or not link.connected:
            problem = f": it {link.problem}" if link is not None else ""
            raise MembersUnchanged("not_reached", f"{what} is unreachable{problem}", _START_IT)
        if not voter:
            raise MembersUnchanged("no_vote", f"{what} has no voter: it was started with --join", _START_IT)
        if voter in members.lost:
            lost = f"voter {voter[:ID_SHOWN]} was declared lost and cannot rejoin with its old store"
            raise MembersUnchanged("lost", lost, "start that sidecar with an empty store, then add it")
        return (*members.members, voter)

    def _without(self, what: str) -> Voters:
        members = self._members.list.members
        voter = self._known(what)
        if len(members) == 1:
            raise MembersUnchanged("last_member", f"cannot remove {what}: it is the last member")
        return tuple(each for each in members if each != voter)

    def _check_majorities(self, wanted: Voters) -> None:
        reached = self._reach.reached()
        for voters in (self._members.list.members, wanted):
            if not has_majority((voters,), [*reached]):
                there = sum(voter in reached for voter in voters)
                text = f"only {there} of {self._reach.all_called(voters)} are reachable, and a majority is needed"
                raise MembersUnchanged(
                    "no_majority", f"{text}; nothing was changed", "start the other members first"
                )

    async def _settled(self, before: int) -> Json:
        """Waits briefly for the new list to come into force, and returns its state for the operator."""
        members, loop = self._members, asyncio.get_running_loop()
        end = loop.time() + SETTLED_S
        while (members.list.version == before or not members.used.settled) and loop.time() < end:
            members.news()
            await asyncio.sleep(LOOK_S)
        return {
            "list": members.list.version, "members": [*members.list.members], "settled": members.used.settled
        }  # fmt: skip

    # --- resolving the operator's argument --------------------------------------------------------------------

    def _known(self, what: str) -> str:
        voter = self._member(what)
        if not voter:
            raise MembersUnchanged("not_a_member", f"{what} is not a member", _LOOK)
        return voter

    def _member(self, what: str) -> str:
        """Returns the id of the member that ``what`` identifies, or "" if there is none."""
        members = self._members.list.members
        begun = [each for each in members if len(what) >= PREFIX_LEAST and each.startswith(what)]
        named = {link.voter for link in self._reach.others if _is(link, what)}
        if what in (self._reach.name, self._reach.voter):
            named.add(self._reach.voter)
        found = {*begun, *named} & {*members}
        if len(found) > 1:
            raise MembersUnchanged(
                "ambiguous", f"{what} is ambiguous: it matches {self._reach.all_called([*sorted(found)])}"
            )
        return found.pop() if found else ""

    async def _met(self, what: str) -> PeerLink | None:
        """Returns the link to the host that ``what`` identifies, dialling it first if ``what`` is an address."""
        address = what.startswith(("http://", "https://"))
        loop = asyncio.get_running_loop()
        end = loop.time() + (DIALLED_S if address else 0)
        if address:
            self._guests.wanted.add(what.rstrip("/"))
        try:
            while True:
                known = [*self._reach.links, *self._guests.links]
                found = [link for link in known if _is(link, what)]
                found.sort(key=lambda link: not link.connected)
                if loop.time() >= end or (found and (found[0].connected or found[0].itself)):
                    return self._one(what, found)
                await asyncio.sleep(LOOK_S)
        finally:
            self._guests.wanted.discard(what.rstrip("/"))

    def _one(self, what: str, found: Sequence[PeerLink]) -> PeerLink | None:
        if len({link.voter for link in found if link.connected}) > 1:
            raise MembersUnchanged(
                "ambiguous", f"{what} is ambiguous: it matches {', '.join(link.name for link in found)}"
            )
        return found[0] if found else None


def _is(link: PeerLink, what: str) -> bool:
    if link.url.rstrip("/") == what.rstrip("/"):
        return True
    begun = len(what) >= PREFIX_LEAST and link.voter.startswith(what)
    return begun or (link.peer is not None and link.peer.identity.member == what)


_LOOK = "check the current state with dhp-sidecar cluster show"
_LATER = "the change resumes when enough members are reachable; try again then"
_START_IT = "start it with --peers naming this cluster's members and itself, and check its log"
