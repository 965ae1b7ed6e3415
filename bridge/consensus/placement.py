"""Placement of a new handoff on voters: three members by rendezvous hash, or the other host of a pair.

The member list is itself a journal, under the reserved task id ``MEMBERS``. Its voters are the members, and a
``voters`` entry changes it by joint consensus like any other voter set (``voterset``). Its version is the position
of the entry that named the members. It never comes from gossip.

Two sidecars with different lists could dispatch one message twice, each to a majority of a different three voters.
Three rules prevent that. A voter refuses a first ``dispatched`` that was placed by another list version than its
own. A new list is used for placement only once every majority of any three old members includes one that holds it.
And while messages placed by the old list may still be repeated, a candidate claims at the voters of both lists.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from hashlib import sha256
from typing import NamedTuple

from bridge.consensus.quorum import Append, Refusal, Refused, VoterView
from bridge.consensus.voterset import Voters, VoterSets, all_voters, named_by, without_lost
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind

MEMBERS = "members"
VOTERS_PER_HANDOFF = 3


class MemberList(NamedTuple):
    """One version of the cluster's durable list of voters.

    Attributes:
        version: position of the entry that named the members; 0 if no list was ever formed.
        members: ids of all voters.
        lost: ids that an operator has declared lost, as recorded in the entries that replaced them. They never
            vote again.
        forced: the operator who forced this list without a majority (``forced_reconfiguration``); "" for an
            ordinary change.
    """

    version: int
    members: Voters
    lost: Voters = ()
    forced: str = ""


def member_list(entries: Iterable[Entry], committed: int) -> MemberList:
    """Returns the newest committed member list in a copy of the ``MEMBERS`` journal.

    Raises:
        BrokenChain: a ``voters`` entry names no valid set.
    """
    known = [entry for entry in entries if entry.seq <= committed]
    sets = VoterSets(((),)).apply(known)
    changes = [parse_entry(entry) for entry in known if entry.kind is Kind.VOTERS]
    lost = [each.get("lost") for each in changes]
    gone = all_voters([tuple(map(str, each)) for each in lost if isinstance(each, list)])
    return MemberList(sets.since, sets.newest, gone, str(changes[-1].get("forced", "")) if changes else "")


def lists_of(entries: Sequence[Entry], committed: int) -> list[MemberList]:
    """Returns every committed member list in a copy of the ``MEMBERS`` journal, oldest first.

    Raises:
        BrokenChain: a ``voters`` entry names no valid set.
    """
    known = [entry for entry in entries if entry.seq <= committed]
    return [member_list(known, entry.seq) for entry in known if named_by(entry.kind, entry.body)]


def lease_blocks_claims(task: str) -> bool:
    """Returns whether the lease of a journal's last owner blocks claims by other sessions.

    The member list has no run, so its fence alone protects it. Its last owner may be dead or be the host that is
    leaving, so the next change does not wait for that lease.
    """
    return task != MEMBERS


def choose_voters(task: str, members: Sequence[str], count: int = VOTERS_PER_HANDOFF) -> Voters:
    """Returns a task's voters by rendezvous hash; the order of ``members`` does not matter.

    Adding or removing a member moves only the tasks that it gains or loses.
    """

    def weight(member: str) -> tuple[bytes, str]:
        return sha256(f"{task}\0{member}".encode()).digest(), member

    return tuple(sorted(members, key=weight)[:count])


def initial_voter_sets(task: str, lists: Sequence[MemberList], lost: Sequence[str] = ()) -> tuple[Voters, ...]:
    """Returns the voter sets at which a candidate claims a task for which it has no journal.

    Args:
        task: the journal's id.
        lists: the lists by which an earlier copy of the message may have been placed, with the list in force
            last. Usually there is only one.
        lost: ids declared lost. A set that has no majority without them is reduced to its survivors.
    """
    return without_lost([choose_voters(task, each.members) for each in lists], lost)


def hidden(lists: Sequence[MemberList], without_journal: Sequence[str], lost: Sequence[str] = ()) -> bool:
    """Returns whether a journal could be committed on members that have not answered.

    Args:
        lists: the member lists by which the journal may have been placed.
        without_journal: the members that answered that they do not have the journal.
        lost: ids declared lost. If they alone could form a majority of a voter set, they are ignored: the
            operator has accepted the loss of journals that only they held.
    """
    for each in lists:
        voters = min(VOTERS_PER_HANDOFF, len(each.members))
        silent = [member for member in each.members if member not in without_journal]
        gone = [member for member in silent if member in lost]
        unheard = len(silent) - (len(gone) if 2 * len(gone) > voters else 0)
        if 2 * unheard > voters:
            return True
    return False


def rebalanced_voters(task: str, voters: Voters, members: Sequence[str]) -> Voters | None:
    """Returns the new voters that a handoff needs under these members, or None if its voters need no change.

    Voters that are still members stay, because they have the journal. Other members replace those that left and
    fill up a set that was placed by a smaller list.
    """
    wanted = min(VOTERS_PER_HANDOFF, len(members))
    staying = tuple(voter for voter in voters if voter in members)
    if len(staying) == len(voters) >= wanted or not members:
        return None
    others = [member for member in members if member not in staying]
    return (*staying, *choose_voters(task, others, max(0, wanted - len(staying))))


def pair_voter_sets(owner: str, pair: tuple[str, str]) -> tuple[Voters, ...]:
    """Returns the voter sets at which a host of a pair claims a new handoff; ``dispatched`` names the last set.

    The handoff's only voter is the other host. An owner commits only entries that the other host has, so that host
    can take over alone, and the two can never both commit. But one message may reach both hosts, and each would
    dispatch it at the other, so the owner's own voter must also grant the claim and store the ``dispatched``.
    """
    first, second = pair
    return (owner,), (second if owner == first else first,)


def usable(old: MemberList, holders: Sequence[str], lost: Sequence[str] = ()) -> bool:
    """Returns whether a newly committed member list may replace the old one for placement.

    Args:
        old: the previous list.
        holders: old members known to hold the new list, which therefore refuse placements by the old one.
        lost: old members declared lost. They are not waited for; otherwise losing two at once would block all
            dispatches forever, with the old list refused and the new one never usable.
    """
    behind = sum(member not in holders and member not in lost for member in old.members)
    voters = min(VOTERS_PER_HANDOFF, len(old.members))
    return 2 * min(behind, voters) <= voters


def in_question(lists: Sequence[MemberList]) -> Sequence[MemberList]:
    """Returns the newest lists, any of which may be in force; ``in_force`` need not consider older ones.

    A sidecar makes an ordinary change only once it has the previous list in force. A forced change cannot wait for
    that.
    """
    newest = len(lists) - 1
    while newest > 0 and lists[newest].forced:
        newest -= 1
    return lists[max(0, newest - 1) :]


def in_force(lists: Sequence[MemberList], held: Mapping[str, int]) -> list[MemberList]:
    """Orders the lists for ``initial_voter_sets``, with the one to use for placement last.

    A message placed by any list may still be repeated, so all are returned. Lists that are not usable here yet
    come first; other sidecars may already place by them.

    Args:
        lists: all lists known to be committed, oldest first; at least one.
        held: the list version that each member has reported.
    """
    # A member declared lost later will never hold an earlier list either, so the newest ``lost`` applies to all.
    count, lost = 1, lists[-1].lost
    while count < len(lists):
        holders = [member for member, version in held.items() if version >= lists[count].version]
        if not usable(lists[count - 1], holders, lost):
            break
        count += 1
    return [*lists[count:], *lists[:count]]


def check_placement(view: VoterView, append: Append, held: MemberList) -> Refused | None:
    """Returns a refusal if a journal's first append was placed by another member list, else None.

    A voter calls this before ``decide_append``. A journal that is committed or adopted from an older owner is
    exempt: it passed this check when it began and is only catching up here, and the list may have changed since.

    Raises:
        MalformedJson: the body of ``dispatched`` is not JSON.
    """
    first = append.entries[0] if append.entries else None
    if first is None or first.kind is not Kind.DISPATCHED or append.committed or first.fence != append.fence:
        return None
    body = parse_entry(first)
    right = [*choose_voters(append.task, held.members)]
    if body.get("list") == held.version and body.get("voters") == right:
        return None
    return Refused(Refusal.MISPLACED, view.promised, view.tip, view.committed)
