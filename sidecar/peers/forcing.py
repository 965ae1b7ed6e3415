"""Forced change of the member list, for when members that a majority needs are permanently gone.

``bridge.forcing`` defines when this is allowed and what it costs. A plan only reports what would be given up.
Every reachable member is asked whether it has recently heard from one of the lost, so that a host that is merely
partitioned is not given up. The remaining members then claim the list's journal and append an entry that records
who forced the change and which voters are lost. Each handoff follows automatically (``rehoming``) and records the
same.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Sequence
from typing import NamedTuple

from bridge.forcing import Objection, objection
from bridge.placement import MEMBERS, VOTERS_PER_HANDOFF
from bridge.voterset import Voters, has_majority
from sidecar.errors import MembersUnchanged, PeerUnavailable
from sidecar.peers.link import PeerLink
from sidecar.peers.members import Members
from sidecar.peers.reach import Reach
from sidecar.peers.rehoming import Around
from sidecar.ports import Voter
from sidecar.records import Json, Order
from sidecar.store.reads import Reads
from sidecar.store.voterscan import named_after

log = logging.getLogger(__name__)

PLAN, FORCE = "plan", "force"
LOOKED_AT_ONCE = 1000
ASKED_S = 1.0


class Means(NamedTuple):
    """The objects needed to change the member list.

    Attributes:
        members: the local copy of the list.
        voter: writes to a majority.
        reach: which peers are reachable.
        reads: reads the local store.
        around: the live sessions and the links to them.
    """

    members: Members
    voter: Voter
    reach: Reach
    reads: Reads
    around: Around


async def forced(means: Means, order: Order, lost: Voters) -> Json:
    """Removes the lost members by force or, for a plan, only reports what that would give up.

    Returns:
        The names of the ``lost`` and ``left`` members, the number of ``tasks`` in the local store, and how many of
        those are ``unsure``: a majority of their voters is lost, so entries that clients have seen may be missing
        here.

    Raises:
        MembersUnchanged: the list was not changed.
        StoreError: the outcome is unknown.
    """
    members, reach = means.members, means.reach
    held = members.list
    why = objection(held.members, lost, await _heard(means, lost))
    if why is not None:
        raise _refused(why, reach, held.members, lost)
    left = tuple(each for each in held.members if each not in lost)
    tasks, unsure = await _at_stake(means.reads, lost)
    told: Json = {
        "lost": [reach.called(each) for each in lost], "left": [reach.called(each) for each in left],
        "tasks": tasks, "unsure": unsure, "scattered": len(held.members) > VOTERS_PER_HANDOFF,
    }  # fmt: skip
    if order.action == PLAN:
        return told
    body: Json = {"voters": [*left], "lost": [*lost], "forced": order.by}
    members.giving_up = (*held.lost, *lost)
    try:
        await members.listing.change(means.voter, held.version, body, means.reads.entries)
    finally:
        members.giving_up = ()
    log.warning(
        "the member list was forced by %s: %s declared lost, %s remaining; %d tasks may lack their last entries",
        order.by, ", ".join(told["lost"]), ", ".join(told["left"]), unsure, extra={"lost": [*lost]},
    )  # fmt: skip
    return told


async def _heard(means: Means, lost: Voters) -> set[str]:
    """Returns the voters that this host or any reachable peer has recently heard from."""
    reach = means.reach
    heard = reach.reached()
    answering = [link for link in reach.others if link.connected and link.voter not in lost]
    names = {
        name
        for each in await asyncio.gather(*map(_living_at, answering, [means] * len(answering)))
        for name in each
    }
    names |= {row.name for row in means.around.living()}
    met = [link for link in reach.others if link.peer is not None]
    return heard | {link.voter for link in met if link.peer is not None and link.peer.identity.member in names}


async def _living_at(link: PeerLink, means: Means) -> Sequence[str]:
    patience_ms = means.around.patience_ms
    try:
        async with asyncio.timeout(ASKED_S):
            said = await link.sessions()
    except (PeerUnavailable, TimeoutError):
        return ()
    return [each.card.name for each in said if each.age_ms < patience_ms and not each.released]


async def _at_stake(reads: Reads, lost: Voters) -> tuple[int, int]:
    tasks = unsure = at = 0
    while rows := await named_after(reads, at, LOOKED_AT_ONCE):
        at = rows[-1].number
        known = [row for row in rows if row.task != MEMBERS and row.voters]
        tasks += len(known)
        unsure += sum(not has_majority((row.voters,), [v for v in row.voters if v not in lost]) for row in known)
    return tasks, unsure


def _refused(why: Objection, reach: Reach, members: Voters, lost: Voters) -> MembersUnchanged:
    named = reach.all_called(lost)
    silent = [each for each in members if each not in lost and each not in reach.reached()]
    text, hint = {
        Objection.NOBODY_LEFT: ("cannot declare every member lost: at least one must remain", ""),
        Objection.STILL_ANSWERS: (
            f"cannot declare {named} lost: at least one was alive a moment ago",
            "repair the connection to it, or stop it permanently and wait until its lease has expired",
        ),
        Objection.MAJORITY_ANSWERS: (
            "a majority of the members is reachable, so there is no need to force the member list",
            "remove a dead member with dhp-sidecar cluster remove",
        ),
        Objection.NO_MAJORITY: (
            (
                f"too few reachable members would remain: {reach.all_called(silent)} are unreachable but not "
                "declared lost"
            ),
            "start them, or add them to --lost if they are permanently gone",
        ),
    }[why]
    return MembersUnchanged(str(why), f"{text}; nothing was changed", hint)
