"""The context shared by all of a sidecar's replicators: voters, session, clock and callbacks.

It is a plain record, so that a replicator needs no globals and no references to other replicators.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from bridge.journal import Entry, Fence
from bridge.tombstone import Tombstone
from bridge.voterset import Voters
from sidecar.ports import RemoteVoter

CANDIDACY_S = 1.5
"""Shorter than ``front.keep_alive_s``, so that a failure reaches the client while an HTTP status can be set."""


class Life(Protocol):
    """This sidecar's session lease, as confirmed by its voters (``bridge.session.OwnSession``)."""

    def may_write(self, sets: Sequence[Voters]) -> bool:
        """Returns whether the lease is valid for handoffs with these voter sets."""
        ...

    async def stands(self, sets: Sequence[Voters]) -> bool:
        """Like ``may_write``, but first tries once more to renew a lapsed lease."""
        ...

    def may_act(self, sets: Sequence[Voters], proven_ms: Mapping[str, int]) -> bool:
        """Returns whether a handoff with these voters and ownership proofs may start effects and read fresh."""
        ...

    def wake(self) -> None:
        """Ends the session's idle state and notifies the voters, because it is about to own a handoff."""
        ...


def _nothing(*_: object) -> None:
    return None


def _nobody(task: str) -> Voters:  # noqa: ARG001
    return ()


@dataclass(slots=True)
class Circle:
    """The shared context of one sidecar's replicators.

    Attributes:
        session: boot nonce, part of every fence.
        own: id of this host's voter, or "" if it has none.
        voters: known voters by id, updated as peers are met. A missing voter is unreachable.
        life: this sidecar's session lease.
        now_ms: the sidecar's monotonic clock.
        candidacy_s: a candidate gives up after this long without progress.
        reached: returns the ids of the connected voters, which are given longer to reply.
        answer_s: after this long without a majority, the caller of an append is told that the outcome is unknown.
            The append stays in flight.
        linger_s: how long an ended handoff is kept for entries that may follow its end.
        taken_in: called with the ids of local inbox rows that are committed in a journal of which this host is not
            a voter.
        buried: called with every tombstone that a voter returns.
        committed: called with task, fence, journal and position when an owned journal's commit position advances.
        lost: returns the voters that an operator has declared lost (``bridge.forcing``), for a given task.
    """

    session: str
    own: str
    voters: Mapping[str, RemoteVoter]
    life: Life
    now_ms: Callable[[], int]
    candidacy_s: float = CANDIDACY_S
    answer_s: float = 2.0
    linger_s: float = 120.0
    taken_in: Callable[[Sequence[int]], None] = _nothing
    buried: Callable[[Tombstone], None] = _nothing
    committed: Callable[[str, Fence, Sequence[Entry], int], None] = _nothing
    lost: Callable[[str], Voters] = _nobody
    reached: Callable[[], Collection[str]] = tuple
