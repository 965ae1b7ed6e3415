"""The context shared by all of a sidecar's replicators: voters, session, clock and callbacks.

It is a plain record, so that a replicator needs no globals and no references to other replicators.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from bridge.consensus.voterset import Voters
from bridge.journal import Entry, Fence
from sidecar.base.errors import PeerUnavailable
from sidecar.base.ports import RemoteVoter
from sidecar.base.records import KeyRow

CANDIDACY_S = 1.5
"""Shorter than ``front.keep_alive_s``, so that a failure reaches the client while an HTTP status can be set."""


class SessionLease(Protocol):
    """This sidecar's session lease, as confirmed by its voters (``bridge.consensus.session.OwnSession``)."""

    def may_write(self, sets: Sequence[Voters]) -> bool:
        """Returns whether the lease is valid for handoffs with these voter sets."""
        ...

    async def ensure_valid(self, sets: Sequence[Voters]) -> bool:
        """Returns whether the lease is valid for these voter sets, first trying to renew a lapsed lease."""
        ...

    def may_act(self, sets: Sequence[Voters], proven_ms: Mapping[str, int]) -> bool:
        """Returns whether a handoff's owner may start effects and trust reads, given these voters and proofs."""
        ...

    def wake(self) -> None:
        """Ends the session's idle state and notifies the voters, because it is about to own a handoff."""
        ...


def _no_op(*_: object) -> None:
    return None


@dataclass(slots=True)
class ReplicationContext:
    """The shared context of one sidecar's replicators.

    Attributes:
        session: boot nonce, part of every fence.
        own_voter: id of this host's voter, or "" if it has none.
        voters: known voters by id, updated as peers are met. A missing voter is unreachable.
        lease: this sidecar's session lease.
        now_ms: the sidecar's monotonic clock.
        candidacy_s: a candidate gives up after this long without progress.
        connected_voters: returns the ids of the connected voters, which are given longer to reply.
        answer_s: after this long without a majority, an append fails with an unknown outcome.
            The append stays in flight.
        linger_s: how long an ended handoff is kept for entries that may follow its end.
        taken_in: called with the ids of local inbox rows that are committed in a journal of which this host is not
            a voter.
        keep_keys: called with the named row of such a journal. So a pair knows of a task whose voter is lost.
        committed: called with task, fence, journal and position when an owned journal's commit position advances.
        lost_voters: returns the voters that an operator has declared lost
            (``bridge.consensus.forced_reconfiguration``), for a given task.
    """

    session: str
    own_voter: str
    voters: Mapping[str, RemoteVoter]
    lease: SessionLease
    now_ms: Callable[[], int]
    candidacy_s: float = CANDIDACY_S
    answer_s: float = 2.0
    linger_s: float = 120.0
    taken_in: Callable[[Sequence[int]], None] = _no_op
    keep_keys: Callable[[Sequence[KeyRow]], None] = _no_op
    committed: Callable[[str, Fence, Sequence[Entry], int], None] = _no_op
    lost_voters: Callable[[str], Voters] = lambda _task: ()
    connected_voters: Callable[[], Collection[str]] = tuple

    def remote(self, voter: str) -> RemoteVoter:
        """Returns the client for a voter id.

        Raises:
            PeerUnavailable: the voter has not been met yet.
        """
        remote = self.voters.get(voter)
        if remote is None:
            raise PeerUnavailable(f"voter {voter} is not known here yet: this sidecar has not connected to it")
        return remote
