"""Sending of one handoff's requests to its voters, with pipelining, batching and retries.

Appends are pipelined up to the window in ``ways``. A commit notice waits briefly so that it can be piggybacked on
the next entry. A spare voter, one that the last commit did not need, gets its entries batched with that notice
(decision 0037). After a failure, sending resumes from the voter's last known position.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, cast

from bridge.journal import tip_of
from bridge.proposal import AppendAnswered, Effect, Elapsed, Event, PrefixRead, ReadPrefix, SendAppend, SendClaim
from bridge.quorum import Append, Appended, Refusal, Refused
from sidecar.errors import PeerUnavailable, StoreError
from sidecar.peers.candidacy import in_vain
from sidecar.peers.circle import Circle
from sidecar.peers.questions import Question, ask, bury, remote_of
from sidecar.peers.ways import Way, size_of
from sidecar.records import Riders

if TYPE_CHECKING:
    from sidecar.peers.hand import Hand

log = logging.getLogger(__name__)

WORD_S = 0.005
"""How long a commit notice may wait for an entry to piggyback on. It does not delay the owner's clients.

If a voter of the usual majority stops replying, a commit waits at most twice this long for a spare voter.
"""

PUT_OFF_MAX = 4
"""How many times in a row that wait may restart while entries keep being committed.

In a dense stream, notices are thus piggybacked and the spare voter stores many entries in one write.
"""


def own_last(effects: Sequence[Effect], own: str) -> Sequence[Effect]:
    """Orders the local append last, so that its writer thread does not contend for the GIL during sends."""
    return sorted(effects, key=lambda effect: isinstance(effect, SendAppend) and effect.voter == own)


class Sending:
    """Sends one replicator's requests and tracks what is in flight to each voter.

    Args:
        circle: the sidecar's voters, session and clock.
        hand: receives the replies. Held weakly, since a cycle would keep its journal in memory until the next
            garbage collection.
    """

    def __init__(self, circle: Circle, hand: Hand) -> None:
        self._circle, self._held = circle, weakref.ref(hand)
        self._loop = asyncio.get_running_loop()
        self._ways: dict[str, Way] = {}
        self._asking: set[asyncio.Task[None]] = set()
        self._words: asyncio.TimerHandle | None = None

    @property
    def _hand(self) -> Hand:
        return cast("Hand", self._held())  # after ``stop`` only ``_appended`` is still called

    def send(self, effect: Question | SendAppend, *, pipelined: bool) -> None:
        """Sends one of the proposer's requests, or defers it.

        Args:
            effect: the request.
            pipelined: the request follows appends that the proposer believes to be in flight.
        """
        way = self._way(effect.voter)
        if isinstance(effect, SendClaim | ReadPrefix) and in_vain(self._hand):
            pass  # safe to abandon: so far only a pre-vote or a repeat of an existing promise was granted
        elif not isinstance(effect, SendAppend):
            self._ask(way, effect)
        elif not effect.append.entries:
            way.word = effect.append
            self._speak_soon()
        elif pipelined and way.full:
            way.stale = True
        elif pipelined and way.spare:
            if not way.has_room_for(effect.append):
                self._send_kept(effect.voter, way)
            way.keep(effect.append)
            self._speak_later()
        else:
            way.stale = False  # the proposer's view of what is in flight is accurate again
            self._append(effect.voter, way, effect.append)

    def contact(self, voter: str) -> None:
        """Sends a voter that has confirmed the lease again its missing entries, or a proof of ownership."""
        way = self._way(voter)
        way.hasten()
        way.proving = self._hand.owner
        self._look(voter, way)

    def again(self, *, everybody: bool = False, hasten: bool = False) -> None:
        """Retries each voter that may lack something and has no request in flight.

        Args:
            everybody: also retry voters that refused, since during a candidacy they may now grant.
            hasten: ignore the backoff.
        """
        now = self._loop.time()
        for voter in self._hand.proposer.voters:
            way = self._way(voter)
            if (hasten or now >= way.again_at) and (way.wants or (everybody and way.idle)):
                self._renew(voter, way)

    def due_in(self, settled: bool) -> float | None:
        """Returns the seconds until a background retry is due, or None. ``contact`` handles absent voters."""
        now, life = self._loop.time(), self._circle.life
        due = [
            max(way.again_at - now, WORD_S)
            for voter, way in self._ways.items()
            if way.wants and (not settled or life.may_write(((voter,),)))
        ]
        return min(due, default=None)

    def stop(self) -> None:
        """Cancels the commit notice timer and all pending candidate requests."""
        if self._words is not None:
            self._words.cancel()
        for task in self._asking:
            task.cancel()

    def _way(self, voter: str) -> Way:
        way = self._ways.get(voter)
        if way is None:
            way = self._ways[voter] = Way()
        return way

    # --- appends ----------------------------------------------------------------------------------------------

    def _append(self, voter: str, way: Way, append: Append) -> None:
        self._send_kept(voter, way)
        way.word = None
        try:
            remote = remote_of(self._circle, voter)
        except PeerUnavailable:
            self._failed(way)
            return
        riders = self._hand.baggage.to(voter, append)
        size = size_of(append)
        way.appends += 1
        way.size += size
        sent_ms = self._circle.now_ms()
        future = remote.append_soon(append, riders)
        future.add_done_callback(partial(self._appended, voter, way, size, sent_ms, riders))

    def _send_kept(self, voter: str, way: Way) -> None:
        kept, way.kept = way.kept, None
        if kept is not None:
            self._append(voter, way, replace(kept, committed=self._hand.committed))

    def _appended(
        self,
        voter: str,
        way: Way,
        size: int,
        sent_ms: int,
        riders: Riders,
        future: asyncio.Future[Appended | Refused],
    ) -> None:
        way.appends -= 1
        way.size -= size
        hand = self._held()
        error = PeerUnavailable("canceled") if future.cancelled() else future.exception()
        if hand is None or hand.lost is not None:
            return
        if error is not None:
            hand.baggage.lost(voter)
            self._failed(way, error)
        else:
            way.answered()
            self._heard(voter, way, sent_ms, riders, future.result())
        if way.idle and hand.lost is None:
            self._look(voter, way)

    def _heard(self, voter: str, way: Way, sent_ms: int, riders: Riders, answer: Appended | Refused) -> None:
        hand = self._hand
        if isinstance(answer, Appended) and answer.seq > hand.standing.acked(voter):
            way.spare = answer.seq <= hand.committed and voter != self._circle.own
        hand.heard(voter, sent_ms, answer)
        if isinstance(answer, Appended):
            way.proving = False
            hand.baggage.arrived(riders)
        elif answer.reason is Refusal.GAP:
            hand.baggage.lost(voter)  # the metadata was refused along with its entries
            way.gap = answer
            return
        else:
            bury(self._circle, hand.task, answer)
        hand.tell(AppendAnswered(voter, hand.fence, answer))

    def _look(self, voter: str, way: Way) -> None:
        """Resumes sending from the voter's known position, once nothing is in flight to it."""
        if not way.idle:
            return
        if way.gap is not None:
            gap, way.gap, way.stale = way.gap, None, False
            self._hand.tell(AppendAnswered(voter, self._hand.fence, gap))
        elif way.wants and self._loop.time() >= way.again_at:
            self._renew(voter, way)
        elif way.wants:
            self._hand.arm()

    def _renew(self, voter: str, way: Way) -> None:
        way.stale = way.failing = False
        self._hand.tell(Elapsed((voter,)))
        if way.proving and way.idle:
            self._prove(voter, way)

    def _prove(self, voter: str, way: Way) -> None:
        """Proves the ownership to a voter with an empty append, which it accepts only from the owner."""
        hand = self._hand
        if hand.lost is None and hand.owner:
            at = tip_of(hand.task, hand.log[hand.committed - 1 : hand.committed])
            self._append(voter, way, Append(hand.task, hand.fence, at.seq, at.hash, (), hand.committed))

    def _speak_soon(self) -> None:
        if self._hand.lost is not None:
            return
        over = self._hand.proposer.ended or self._hand.standing.given_up
        if not over:
            self._speak_later()
            return
        if self._words is not None:  # no entry will follow to piggyback on, so send the notice now
            self._words.cancel()
        self._words = self._loop.call_later(0, self._speak)

    def _speak_later(self, put_off: int = 0) -> None:
        if self._words is None:
            hand = self._hand
            self._words = self._loop.call_later(WORD_S, self._waited, len(hand.log), hand.committed, put_off)

    def _waited(self, written: int, committed: int, put_off: int) -> None:
        self._words, hand = None, self._hand
        if put_off < PUT_OFF_MAX and len(hand.log) > written and hand.committed > committed:
            self._speak_later(put_off + 1)
        else:
            self._speak()

    def _speak(self) -> None:
        self._words = None
        for voter, way in self._ways.items():
            self._send_kept(voter, way)
            if way.word is not None:
                self._append(voter, way, way.word)

    def _failed(self, way: Way, error: BaseException | None = None) -> None:
        if error is not None and not isinstance(error, StoreError):
            hand = self._hand
            told = "task %s: could not process a voter's reply"
            log.error(told, hand.task, exc_info=error, extra={"task": hand.task, "fence": hand.fence.n})
        way.failed(self._loop.time(), needed=not self._hand.settled)
        self._hand.arm()

    # --- candidate requests -----------------------------------------------------------------------------------

    def _ask(self, way: Way, question: Question) -> None:
        way.asked += 1
        asking = self._loop.create_task(self._asked(way, question))
        self._asking.add(asking)
        asking.add_done_callback(self._asking.discard)

    async def _asked(self, way: Way, question: Question) -> None:
        hand = self._hand  # strong reference: the reply may drop the hand
        news: Event | None = None
        try:
            news = await ask(self._circle, hand, question)
            way.answered()
        except StoreError as error:
            self._failed(way, error)
            if isinstance(question, ReadPrefix):
                # Another voter may have granted the same journal; if not, the proposer gives up the fence.
                news = PrefixRead(question.voter, question.tip, None, question.after)
        finally:
            way.asked -= 1
        if news is not None:
            hand.tell(news)
        if way.gap is not None and hand.lost is None:  # a gap refusal was deferred until this reply
            self._look(question.voter, way)
