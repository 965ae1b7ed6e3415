"""Eviction of the replicator of a handoff that has ended, was given up, or is idle.

The journal still names the owner; the next operation claims the handoff again, which costs a few messages. Until
then it uses no memory and no timer. A replicator is kept while a voter lacks entries, because no other sidecar
would send them.
"""

from __future__ import annotations

import asyncio
import weakref
from typing import TYPE_CHECKING

from sidecar.peers.circle import Circle

if TYPE_CHECKING:
    from sidecar.peers.hand import Hand


class Parting:
    """Decides when to evict one replicator.

    Args:
        circle: gives the time for which an ended handoff is kept.
        hand: the replicator to evict.

    Attributes:
        resting: the runtime has no work for the handoff.
    """

    def __init__(self, circle: Circle, hand: Hand) -> None:
        self.resting = False
        self._circle = circle
        self._hand: Hand = weakref.proxy(hand)  # avoids a cycle; the hand calls ``stop`` before it goes away
        self._timer: asyncio.TimerHandle | None = None

    def rest(self) -> None:
        """Marks the handoff as idle, so that it is evicted as soon as it is fully replicated."""
        self.resting = True
        if self._hand.standing.given_up:
            self.stop()  # cancel the linger timer: nothing is written after giving a handoff up
        self.look()

    def look(self) -> None:
        """Schedules the eviction if the handoff is finished or idle, and fully replicated."""
        hand = self._hand
        over = self.resting or hand.proposer.ended or hand.standing.given_up
        if over and self._timer is None and hand.lost is None and hand.complete:
            pause = 0.0 if self.resting else self._circle.linger_s
            self._timer = asyncio.get_running_loop().call_later(pause, self._part, len(hand.log))

    def stop(self) -> None:
        """Cancels a scheduled eviction."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _part(self, end: int) -> None:
        self._timer = None
        hand = self._hand
        if hand.lost is None and hand.complete and end == len(hand.log):
            hand.drop(hand.standing.refusal("fenced", hand.fence))
        else:
            self.look()
