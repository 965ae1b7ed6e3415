"""Operator messages about a member list that is missing or does not match the configured peers."""

from __future__ import annotations

from collections.abc import Sequence

from bridge.placement import MemberList
from sidecar.peers.reach import ID_SHOWN, Reach

UNMET = "not all of the configured peers have been met"
REMOVED = "the voter of this store ({}) was removed from cluster {}: it has no vote any more; stop this sidecar"


def unformed(reach: Reach, met: Sequence[str] | None, failed: str = "") -> str:
    """Returns why no member list exists yet."""
    if reach.alone:
        return "--peers names only this sidecar itself: give every sidecar the addresses of all members"
    if met is None:
        return f"{UNMET}: {reach.unmet()}"
    return "its members have met and are writing down who they are" + (f": {failed}" if failed else "")


def no_member(voter: str, cluster: str) -> str:
    """Returns the message for a store whose voter is not on the member list."""
    return (
        f"the voter of this store ({voter[:ID_SHOWN]}) is not a member of cluster {cluster[:ID_SHOWN]}: its file "
        "is new or a copy; start it on the file that it had; if that is lost, the other members go on without it, "
        "until an operator makes this one a member (dhp-sidecar cluster add, on the host of a member)"
    )


def doubt(reach: Reach, met: Sequence[str], lists: Sequence[MemberList]) -> str:
    """Returns how the configured peers differ from the newest list, or "" if they match."""
    members = lists[-1].members
    left = {voter for each in lists for voter in each.members}
    others = [each for each in met if each not in members and each not in left]
    if others:
        return (
            f"--peers leads to what is no member of this cluster: {reach.all_called(others)}; its file is new or "
            "a copy: it votes on nothing, and what its old file kept is at the other members alone"
        )
    known = {*met, *(link.voter for link in reach.others)}
    # A member added later advertises its own address; only a founding member must be configured here.
    first = lists[0].members
    left_out = [each[:ID_SHOWN] for each in members if each not in (met if each in first else known)]
    if left_out:
        return (
            f"--peers names {len(members) - len(left_out)} of the {len(members)} members: the voter "
            f"{', '.join(left_out)} is not among them; give every sidecar the addresses of all members"
        )
    return ""
