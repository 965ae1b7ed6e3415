"""Operator messages about a member list that is missing or does not match the configured peers."""

from __future__ import annotations

from collections.abc import Sequence

from bridge.placement import MemberList
from sidecar.peers.reach import ID_SHOWN, Reach

UNMET = "not all of the configured peers have been contacted"
REMOVED = "the voter of this store ({}) was removed from cluster {} and can no longer vote; stop this sidecar"


def unformed(reach: Reach, met: Sequence[str] | None, failed: str = "") -> str:
    """Returns why no member list exists yet."""
    if reach.alone:
        return "--peers names only this sidecar itself: give every sidecar the addresses of all members"
    if met is None:
        return f"{UNMET}: {reach.unmet()}"
    return "the members are connected and are writing the first member list" + (f": {failed}" if failed else "")


def no_member(voter: str, cluster: str) -> str:
    """Returns the message for a store whose voter is not on the member list."""
    return (
        f"the voter of this store ({voter[:ID_SHOWN]}) is not a member of cluster {cluster[:ID_SHOWN]}: its "
        "store file is new or a copy; start the sidecar on its original file; if that file is lost, the other "
        "members continue without this sidecar until an operator adds it (dhp-sidecar cluster add, on a "
        "member's host)"
    )


def doubt(reach: Reach, met: Sequence[str], lists: Sequence[MemberList]) -> str:
    """Returns how the configured peers differ from the newest list, or "" if they match."""
    members = lists[-1].members
    left = {voter for each in lists for voter in each.members}
    others = [each for each in met if each not in members and each not in left]
    if others:
        return (
            f"--peers names a sidecar that is not a member of this cluster: {reach.all_called(others)}; its "
            "store file is new or a copy, so it does not vote, and only the other members have the data of its "
            "old file"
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
