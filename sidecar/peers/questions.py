"""A candidate's requests to a voter (pre-vote, claim, prefix read), with replies turned into proposer events.

``sending`` handles retries. Any tombstone in a refusal is passed on to the sidecar.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from bridge.proposal import ClaimAnswered, Event, PrefixRead, PreVoted, ReadPrefix, SendClaim, SendPreVote
from bridge.quorum import Refused
from bridge.tombstone import tombstone_in
from sidecar.errors import PeerUnavailable
from sidecar.peers.circle import Circle
from sidecar.ports import RemoteVoter

if TYPE_CHECKING:
    from sidecar.peers.hand import Hand

Question = SendPreVote | SendClaim | ReadPrefix


def remote_of(circle: Circle, voter: str) -> RemoteVoter:
    """Returns the client for a voter id.

    Raises:
        PeerUnavailable: the voter has not been met yet.
    """
    remote = circle.voters.get(voter)
    if remote is None:
        raise PeerUnavailable(f"voter {voter} is not known here yet")
    return remote


async def ask(circle: Circle, hand: Hand, question: Question) -> Event:
    """Sends a request to its voter and returns the reply as a proposer event.

    Raises:
        StoreError: the voter does not reply.
    """
    voter, sent_ms = question.voter, circle.now_ms()
    remote = remote_of(circle, voter)
    if isinstance(question, ReadPrefix):
        entries = await remote.read_prefix(hand.task, question.tip, question.after)
        return PrefixRead(voter, question.tip, entries, question.after)
    if isinstance(question, SendPreVote):
        answer = await remote.pre_vote(question.claim)
        news: Event = PreVoted(voter, hand.fence, answer)
    else:
        answer = await remote.claim(question.claim)
        news = ClaimAnswered(voter, hand.fence, answer)
    hand.heard(voter, sent_ms, answer)
    if isinstance(answer, Refused):
        bury(circle, hand.task, answer)
    return news


def bury(circle: Circle, task: str, answer: Refused) -> None:
    """Pass on the tombstone in a refusal, if there is one."""
    stone = tombstone_in(task, answer)
    if stone is not None:
        circle.buried(stone)
