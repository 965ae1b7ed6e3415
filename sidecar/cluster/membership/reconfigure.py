"""Changes of the member list: adding and removing voters, and forcing a list after a majority is lost."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from bridge.consensus.forced_reconfiguration import Objection, objection
from bridge.consensus.placement import MEMBERS, VOTERS_PER_HANDOFF
from bridge.consensus.voterset import Voters, has_majority
from sidecar.base.errors import DeclaredLost, MembersUnchanged, PeerUnavailable
from sidecar.base.ports import Voter
from sidecar.base.records import Json, MemberOrder
from sidecar.cluster.connections import ID_SHOWN, GuestLinks, PeerConnections
from sidecar.cluster.leases import ClusterSessions
from sidecar.cluster.membership.members import CHECK_HINT, Members
from sidecar.cluster.rpc.server import PeerServer
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.store.sqlite.queries import handoff_voters_page
from sidecar.store.sqlite.reads import Reads

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Forced change of the member list, for when members that a majority needs are permanently gone.
#
# ``bridge.consensus.forced_reconfiguration`` defines when this is allowed and what it costs. A plan only reports
# what would be given up. Every reachable member is asked whether it has recently heard from one of the lost, so
# that a host that is merely partitioned is not given up. The remaining members then claim the list's journal and
# append an entry that records who forced the change and which voters are lost. Each handoff follows automatically
# (``rebalance``) and records the same.


PLAN, FORCE = "plan", "force"
SCAN_PAGE_ROWS = 1000
QUERY_TIMEOUT_S = 1.0


class ReconfigureDeps(NamedTuple):
    """The objects needed to change the member list.

    Attributes:
        members: the local copy of the list.
        voter: writes to a majority.
        peers: which peers are reachable.
        reads: reads the local store.
        sessions: the cluster's sessions.
    """

    members: Members
    voter: Voter
    peers: PeerConnections
    reads: Reads
    sessions: ClusterSessions


async def force_remove(deps: ReconfigureDeps, order: MemberOrder, lost: Voters) -> Json:
    """Removes lost members without a majority or, in a dry run, only reports what removing them would give up.

    Returns:
        The names of the ``lost`` and ``left`` members, the number of ``tasks`` in the local store, and how many of
        those are ``unsure``: a majority of their voters is lost, so entries that clients have seen may be missing
        here.

    Raises:
        MembersUnchanged: the list was not changed.
        StoreError: the outcome is unknown.
    """
    members, peers = deps.members, deps.peers
    member_list = members.list
    reason = objection(member_list.members, lost, await _recently_seen_voters(deps, lost))
    if reason is not None:
        raise _objection_error(reason, peers, member_list.members, lost)
    left = tuple(each for each in member_list.members if each not in lost)
    tasks, unsure = await _count_at_risk(deps.reads, lost)
    report: Json = {
        "lost": [peers.label_of(each) for each in lost], "left": [peers.label_of(each) for each in left],
        "tasks": tasks, "unsure": unsure, "scattered": len(member_list.members) > VOTERS_PER_HANDOFF,
    }  # fmt: skip
    if order.action == PLAN:
        return report
    body: Json = {"voters": [*left], "lost": [*lost], "forced": order.by}
    members.giving_up = (*member_list.lost, *lost)
    try:
        await members.listing.change(deps.voter, member_list.version, body, deps.reads.entries)
    finally:
        members.giving_up = ()
    log.warning(
        "the member list was forced by %s: %s declared lost, %s remaining; %d tasks may lack their last entries",
        order.by, ", ".join(report["lost"]), ", ".join(report["left"]), unsure, extra={"lost": [*lost]},
    )  # fmt: skip
    return report


async def _recently_seen_voters(deps: ReconfigureDeps, lost: Voters) -> set[str]:
    """Returns the voters that this host or any reachable peer has recently heard from."""
    peers = deps.peers
    recently_seen = peers.connected_voters()
    answering = [link for link in peers.others if link.connected and link.voter not in lost]
    reported = await asyncio.gather(*(_live_names_at(link, deps.sessions.dead_after_ms) for link in answering))
    names = {row.name for row in deps.sessions.live_sessions()}.union(*reported)
    return recently_seen | {
        link.voter for link in peers.others if link.peer and link.peer.identity.member in names
    }


async def _live_names_at(link: PeerLink, dead_after_ms: int) -> Sequence[str]:
    try:
        async with asyncio.timeout(QUERY_TIMEOUT_S):
            sessions = await link.sessions()
    except (PeerUnavailable, TimeoutError):
        return ()
    return [each.card.name for each in sessions if each.age_ms < dead_after_ms and not each.released]


async def _count_at_risk(reads: Reads, lost: Voters) -> tuple[int, int]:
    tasks = unsure = at = 0
    while rows := await handoff_voters_page(reads, at, SCAN_PAGE_ROWS):
        at = rows[-1].number
        known = [row for row in rows if row.task != MEMBERS and row.voters]
        tasks += len(known)
        unsure += sum(not has_majority((row.voters,), [v for v in row.voters if v not in lost]) for row in known)
    return tasks, unsure


def _objection_error(
    objection: Objection, peers: PeerConnections, members: Voters, lost: Voters
) -> MembersUnchanged:
    labels = peers.labels_of(lost)
    silent = [each for each in members if each not in lost and each not in peers.connected_voters()]
    text, hint = {
        Objection.NONE_LEFT: ("cannot declare every member lost: at least one must remain", ""),
        Objection.STILL_ANSWERS: (
            f"cannot declare {labels} lost: at least one was alive a moment ago",
            "repair the connection to it, or stop it permanently and wait until its lease has expired",
        ),
        Objection.MAJORITY_ANSWERS: (
            "a majority of the members is reachable, so there is no need to force the member list",
            "remove a dead member with dhp-sidecar cluster remove",
        ),
        Objection.NO_MAJORITY: (
            (
                f"too few reachable members would remain: {peers.labels_of(silent)} are unreachable but not "
                "declared lost"
            ),
            "start them, or add them to --lost if they are permanently gone",
        ),
    }[objection]
    return MembersUnchanged(str(objection), f"{text}; nothing was changed", hint)


# -----------------------------------------------------------------------------------------------------------------
# Operator-requested changes of the member list, run by the sidecar that received the order.
#
# An impossible or unsafe change is refused with a stable code before anything is written: a change that a majority
# of either list cannot commit would block all later ones. A change applies only to the list version that it was
# decided for, a new member must be reachable, and only one change runs at a time. ``bridge.consensus.voterset``
# has the rules and ``members`` writes the journal.


DIALLED_S = 5.0
SETTLED_S = 5.0
CHANGE_POLL_S = 0.05
PREFIX_MIN = 4


Change = Callable[[MemberOrder], Awaitable[Json]]


async def refuse_on_nonvoter(order: MemberOrder) -> Json:  # noqa: ARG001
    """Refuses a member list change on a sidecar that was started with --join and so has no vote.

    Raises:
        MembersUnchanged: always.
    """
    raise MembersUnchanged(
        "no_vote_here", "this sidecar has no vote in a member list", "run the command on a member's host"
    )


async def refuse_on_pair(order: MemberOrder) -> Json:  # noqa: ARG001
    """Refuses a member list change on a host of a pair, which has no member list.

    Raises:
        MembersUnchanged: always.
    """
    raise MembersUnchanged(
        "pair", "a pair has no member list: its other host is the sidecar at the other address of --pair",
        "if that host and its disk are lost, start a new sidecar there with an empty store; to use another "
        "address, restart this sidecar with that address in --pair",
    )  # fmt: skip


class Reconfigurer:
    """Validates and carries out changes of the member list.

    Args:
        deps: the member list and the objects needed to change it.
        guests: dials hosts that are not configured as peers.
    """

    def __init__(self, deps: ReconfigureDeps, guests: GuestLinks) -> None:
        self._deps, self._guests = deps, guests
        self._members, self._peers = deps.members, deps.peers
        self._busy = False

    async def carry_out(self, order: MemberOrder) -> Json:
        """Validates and applies an operator's change to the member list.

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
            raise MembersUnchanged(
                "change_under_way", "this sidecar is changing the member list right now", CHECK_HINT
            )
        self._busy = True
        try:
            await self._check(order.cluster, order.list)
            if order.action in (PLAN, FORCE):
                lost = tuple(dict.fromkeys(self._resolve_voter(each) for each in order.what.split(",")))
                report = await force_remove(self._deps, order, lost)
                return report if order.action == PLAN else {**report, **await self._await_in_force(order.list)}
            await self._check_last()
            return await self._apply_order(order)
        finally:
            self._busy = False

    async def _apply_order(self, order: MemberOrder) -> Json:
        action, target, deps = order.action, order.what, self._deps
        wanted = await self._members_with(target) if action == "add" else self._members_without(target)
        self._check_majorities(wanted)
        body: Json = {"voters": [*wanted]}
        await self._members.listing.change(deps.voter, order.list, body, deps.reads.entries)
        log.warning("an operator is changing the member list (%s %s): %s", action, target, ", ".join(wanted))
        return await self._await_in_force(order.list)

    async def _check(self, cluster: str, version: int) -> None:
        members = self._members
        await members.refresh()
        if not members.list.members:
            raise MembersUnchanged("not_formed", f"there is no member list yet: {members.problem}")
        if cluster != members.cluster:
            raise MembersUnchanged(
                "other_cluster", f"this sidecar belongs to cluster {members.cluster[:ID_SHOWN]}"
            )
        if not members.is_formed:
            raise MembersUnchanged("no_vote_here", members.problem, "otherwise run the command on a member's host")
        if version != members.list.version:
            seen = f"the member list is now at version {members.list.version}, not {version}"
            raise MembersUnchanged("list_changed", f"{seen}; nothing was changed", CHECK_HINT)

    async def _check_last(self) -> None:
        members = self._members
        row = await self._deps.reads.handoff_row(MEMBERS)
        if not members.active_lists.is_in_force or row is None or row.voter.committed < row.voter.tip.seq:
            lacking = self._peers.labels_of(members.active_lists.members_behind)
            reason = f": {lacking} have not confirmed it" if lacking else ""
            raise MembersUnchanged(
                "change_under_way", f"the last change of the member list is still in progress{reason}", _RETRY_HINT
            )

    async def _members_with(self, target: str) -> Voters:
        members = self._members.list
        link = await self._connect(target)
        voter = "" if link is None else link.voter
        if voter in members.members or self._member(target):
            raise MembersUnchanged("already_a_member", f"{target} is a member already")
        if link is None or not link.connected:
            problem = f": it {link.problem}" if link is not None else ""
            raise MembersUnchanged("not_reached", f"{target} is unreachable{problem}", _START_HINT)
        if not voter:
            raise MembersUnchanged("no_vote", f"{target} has no voter: it was started with --join", _START_HINT)
        if voter in members.lost:
            lost = f"voter {voter[:ID_SHOWN]} was declared lost and cannot rejoin with its old store"
            raise MembersUnchanged("lost", lost, "start that sidecar with an empty store, then add it")
        return (*members.members, voter)

    def _members_without(self, target: str) -> Voters:
        members = self._members.list.members
        voter = self._resolve_voter(target)
        if len(members) == 1:
            raise MembersUnchanged("last_member", f"cannot remove {target}: it is the last member")
        return tuple(each for each in members if each != voter)

    def _check_majorities(self, wanted: Voters) -> None:
        reached = self._peers.connected_voters()
        for voters in (self._members.list.members, wanted):
            if not has_majority((voters,), [*reached]):
                reachable = sum(voter in reached for voter in voters)
                text = (
                    f"only {reachable} of {self._peers.labels_of(voters)} are reachable, and a majority is needed"
                )
                raise MembersUnchanged(
                    "no_majority", f"{text}; nothing was changed", "start the other members first"
                )

    async def _await_in_force(self, before: int) -> Json:
        """Waits briefly for the new list to come into force, and returns its state for the operator."""
        members, loop = self._members, asyncio.get_running_loop()
        end = loop.time() + SETTLED_S
        while (members.list.version == before or not members.active_lists.is_in_force) and loop.time() < end:
            members.request_refresh()
            await asyncio.sleep(CHANGE_POLL_S)
        return {
            "list": members.list.version, "members": [*members.list.members],
            "settled": members.active_lists.is_in_force
        }  # fmt: skip

    # --- resolving the operator's argument --------------------------------------------------------------------

    def _resolve_voter(self, target: str) -> str:
        voter = self._member(target)
        if not voter:
            raise MembersUnchanged("not_a_member", f"{target} is not a member", CHECK_HINT)
        return voter

    def _member(self, target: str) -> str:
        """Returns the id of the member that ``target`` identifies, or "" if there is none."""
        members = self._members.list.members
        prefix_matches = [each for each in members if len(target) >= PREFIX_MIN and each.startswith(target)]
        link_matches = {link.voter for link in self._peers.others if _matches(link, target)}
        if target in (self._peers.name, self._peers.voter):
            link_matches.add(self._peers.voter)
        found = {*prefix_matches, *link_matches} & {*members}
        if len(found) > 1:
            raise MembersUnchanged(
                "ambiguous", f"{target} is ambiguous: it matches {self._peers.labels_of([*sorted(found)])}"
            )
        return found.pop() if found else ""

    async def _connect(self, target: str) -> PeerLink | None:
        """Returns the link to the host that ``target`` identifies, dialling it first if that is an address."""
        address = target.startswith(("http://", "https://"))
        loop = asyncio.get_running_loop()
        end = loop.time() + (DIALLED_S if address else 0)
        if address:
            self._guests.extra_addresses.add(target.rstrip("/"))
        try:
            while True:
                known = [*self._peers.links, *self._guests.links]
                found = [link for link in known if _matches(link, target)]
                found.sort(key=lambda link: not link.connected)
                if loop.time() >= end or (found and (found[0].connected or found[0].is_self)):
                    return self._only_match(target, found)
                await asyncio.sleep(CHANGE_POLL_S)
        finally:
            self._guests.extra_addresses.discard(target.rstrip("/"))

    def _only_match(self, target: str, found: Sequence[PeerLink]) -> PeerLink | None:
        if len({link.voter for link in found if link.connected}) > 1:
            raise MembersUnchanged(
                "ambiguous", f"{target} is ambiguous: it matches {', '.join(link.name for link in found)}"
            )
        return found[0] if found else None


def _matches(link: PeerLink, target: str) -> bool:
    if link.url.rstrip("/") == target.rstrip("/"):
        return True
    matches_prefix = len(target) >= PREFIX_MIN and link.voter.startswith(target)
    return matches_prefix or (link.peer is not None and link.peer.identity.member == target)


_RETRY_HINT = "the change resumes when enough members are reachable; try again then"
_START_HINT = "start it with --peers naming this cluster's members and itself, and check its log"


# -----------------------------------------------------------------------------------------------------------------
# Enforcement of an operator's decision that voters are lost (``bridge.consensus.forced_reconfiguration``).
#
# A sidecar whose member list declares a voter lost refuses it at the handshake and closes its open connections. A
# sidecar that learns that its own voter is lost stops: the cluster has continued without it, so any further write
# would fork the journals. It stops again on every start at which it meets that list, and its store is left
# untouched.


LOST_POLL_S = 1.0


class LostVoterGuard:
    """Disconnects lost voters, and stops this sidecar if its own voter is lost.

    Args:
        me: id of this sidecar's voter.
        lost: returns the voters that the local member list declares lost.
    """

    def __init__(self, me: str, lost: Callable[[], Voters]) -> None:
        self._me, self._lost_voters = me, lost
        self._declared_lost: asyncio.Future[None] = asyncio.get_running_loop().create_future()

    def stops(self, member: str) -> None:
        """Stops this sidecar, because an authenticated member's list declares its voter lost."""
        if not self._declared_lost.done():
            self._declared_lost.set_exception(
                DeclaredLost(
                    f"the voter of this store ({self._me[:ID_SHOWN]}) was declared lost, as {member} reports, "
                    "and the cluster has continued without it: it can no longer vote, and entries that only "
                    "this store has are abandoned",
                    "move this store aside (dhp-sidecar export can still read it), start with an empty one, and "
                    "run dhp-sidecar cluster add on a member's host",
                )
            )

    async def run_unless_lost(self, work: asyncio.Task[None]) -> None:
        """Waits for ``work``, unless this sidecar's voter is declared lost first.

        Raises:
            DeclaredLost: this sidecar's voter was declared lost.
        """
        await asyncio.wait((work, self._declared_lost), return_when=asyncio.FIRST_COMPLETED)
        if self._declared_lost.done():
            self._declared_lost.result()
        await asyncio.shield(work)

    async def disconnect_forever(self, port: PeerServer) -> None:
        """Closes lost voters' connections until cancelled. They learn the reason when they redial."""
        while True:
            port.disconnect(self._lost_voters())
            await asyncio.sleep(LOST_POLL_S)
