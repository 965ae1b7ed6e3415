"""Start, timeout and early abort of a candidacy for a handoff.

A dispatch wants only an empty journal. If the journal turns out to exist, the candidacy ends before its claim can
fence the live owner.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from bridge.journal import NO_FENCE, Entry, Fence, genesis
from bridge.proposal import Began, PreVoted
from bridge.proposer import Stage
from bridge.quorum import Claim, Granted, Refusal, Refused
from bridge.voterset import Voters, everyone, has_majority
from sidecar.errors import PeerUnavailable
from sidecar.peers.circle import Circle

if TYPE_CHECKING:
    from sidecar.peers.hand import Hand

ADOPTED_S = 10.0
"""Time allowed for a successful candidate to fold the journal that it adopted."""

READING_S = 120.0
"""Time allowed for one entry of unknown size to arrive. A read from a silent voter fails much sooner."""

SLOW_S = 4.0
"""Time allowed for connected voters to reply, so that a busy host is not treated as dead."""


def begin(hand: Hand, seen: Fence, read: Sequence[Entry] = ()) -> None:
    """Starts a candidacy with a pre-vote, which does not disturb the current owner.

    Args:
        hand: the candidate.
        seen: the highest fence of any entry that this sidecar has seen (``quorum.Claim``).
        read: the verified journal prefix that this sidecar already has.
    """
    hand.tell(Began(seen, read))
    hand.arm()


def begin_anew(hand: Hand) -> None:
    """Starts a candidacy for a new journal. Fence 1 cannot disturb an owner, so it skips the pre-vote."""
    hand.only_new = True
    if hand.fence.n > 1:
        begin(hand, NO_FENCE)
        return
    hand.proposer.handle(Began())
    for voter in hand.proposer.voters:
        hand.tell(PreVoted(voter, hand.fence, Granted(genesis(hand.task), 0)))
    hand.arm()


async def met_first(circle: Circle, task: str, fence: Fence, sets: Sequence[Voters]) -> Refused | None:
    """Claims at one fixed voter before all others, to break ties when several voter sets apply.

    In a pair, each host gets its own voter's grant at once. Two hosts that dispatch the same message would
    otherwise deny each other the second grant on every attempt.

    Returns:
        The refusal if the dispatch must not proceed, otherwise None.

    Raises:
        StoreError: that voter does not reply.
    """
    first = circle.voters.get(min(everyone(sets)))
    if first is None:
        raise PeerUnavailable(
            f"task {task}: this sidecar has not yet connected to one of the task's voters", "try again later"
        )
    claim = Claim(task, fence, fence.session)
    for ask in (first.claim,) if fence.n == 1 else (first.pre_vote, first.claim):
        answer = await ask(claim)
        if isinstance(answer, Refused):
            return answer
        if answer.tip.seq:
            return Refused(Refusal.FENCED, fence, answer.tip, answer.committed)
    return None


def patience_s(hand: Hand, circle: Circle) -> float:
    """Returns how long a candidate may go without progress before it gives up."""
    if hand.proposer.stage is Stage.ADOPTED:
        return ADOPTED_S + hand.transfer_s
    there = has_majority(hand.proposer.sets, [*circle.reached()])
    if there and hand.proposer.stage is Stage.READING:
        return READING_S
    return max(circle.candidacy_s, SLOW_S) if there else circle.candidacy_s


def outvoted(hand: Hand, circle: Circle) -> bool:
    """Drops the candidacy if only an unreachable voter could still grant its fence; returns whether it is over.

    Two candidates for a dead host's handoff may each hold one of the two remaining votes. Both would wait for the
    dead host, whereas a retry with a higher fence can win without it.
    """
    sets, fenced, reached = hand.proposer.sets, hand.standing.fenced, circle.reached()
    asks = hand.proposer.stage in (Stage.ASKING, Stage.CLAIMING)
    left = [voter for voter in reached if voter not in fenced]
    if asks and has_majority(sets, [*reached]) and not has_majority(sets, left):
        hand.drop(hand.standing.refusal("fenced", max(fenced.values())))
    return hand.lost is not None


def in_vain(hand: Hand) -> bool:
    """Drops a candidacy that wanted a new journal but found an existing one; returns whether it is over."""
    heard = hand.standing.tip
    if hand.only_new and heard is not None and heard.tip.seq:
        hand.drop(hand.standing.refusal("fenced", hand.fence))
    return hand.lost is not None
