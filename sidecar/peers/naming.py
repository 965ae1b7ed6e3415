"""The ``voters`` entry with which an owner moves a handoff after the member list has changed.

If some previous voters were declared lost, the entry records them and the operator who forced the change. Readers
of the journal can then see the point at which entries may be missing.
"""

from __future__ import annotations

from bridge.placement import moved
from bridge.voterset import VoterSets
from sidecar.peers.hand import Hand
from sidecar.peers.pair import AnyMembers, Pair
from sidecar.records import Json


def named_anew(hand: Hand | None, members: AnyMembers) -> Json | None:
    """Returns the body of the next ``voters`` entry, or None if none is needed or can be written now."""
    if hand is None or isinstance(members, Pair) or not members.formed:
        return None
    if hand.proposer.changing or len(hand.proposer.sets) != 1:  # one voter change at a time
        return None
    held, named = members.list, VoterSets(hand.proposer.sets).follow(hand.log).newest
    voters = moved(hand.task, named, held.members)
    if voters is None:
        return None
    body: Json = {"voters": [*voters], "list": held.version}
    lost = [voter for voter in named if voter in held.lost]
    if lost:
        forced = next((each.forced for each in members.used.lists if lost[0] in each.lost), "")
        body |= {"lost": lost, "forced": forced}
    return body
