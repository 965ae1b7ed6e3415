"""A ``ports.Voter`` that is backed by several voters and replies once a majority agrees.

A claim runs a candidacy until the journal is adopted. The first append then opens the fence, and each append is
acknowledged when it is committed. The runtime sees the same results as from a single store: granted, appended,
refused, or ``StoreError`` for an unknown outcome, after which the same append can safely be retried.

A session has at most one candidacy per handoff and never reuses a fence.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Awaitable, Callable, Sequence
from typing import Protocol

from bridge.fences import UsedFences, beyond_doubt, used_before
from bridge.journal import Entry, Fence, genesis
from bridge.placement import MEMBERS
from bridge.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.voterset import Voters, remaining
from sidecar.cluster.replication.election import Circle, begin, begin_anew, met_first
from sidecar.cluster.replication.replicator import Hand
from sidecar.errors import StoreUnavailable
from sidecar.records import KeyRow, TaskView

BACKOFF_S = (0.02, 0.27)
"""Range of the random backoff after a lost election, so that two candidates do not collide for ever."""

BEGUN_ELSEWHERE_S = (0.01, 0.06)
"""Range of the random wait when another host is dispatching the same task at the same moment."""

PLACED_ANEW_S = (0.05, 0.15)
"""Range of the random wait after a dispatch is refused as misplaced, to let the new member list arrive."""


class Places(Protocol):
    """The placement of handoffs on voters."""

    def placed(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to claim at if no journal is known (``placement.placed``, ``paired``)."""
        ...

    async def known(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets according to the nearest copy of the journal, or else as ``placed``."""
        ...

    async def refused(self) -> None:
        """Refreshes the placement after a voter refused a dispatch as misplaced."""
        ...


Read = Callable[[str, int, int], Awaitable[list[Entry]]]


class QuorumVoter:
    """A ``ports.Voter`` over the voters of each handoff. Bound to one event loop.

    Args:
        circle: the sidecar's voters, session and clock.
        places: the placement of handoffs on voters.
        read: reads committed entries from the local store.

    Attributes:
        hands: the replicators of the handoffs that this session is claiming or owns, by task.
    """

    def __init__(self, circle: Circle, places: Places, read: Read) -> None:
        self.hands: dict[str, Hand] = {}
        self._circle, self._places, self._read = circle, places, read
        self._loop = asyncio.get_running_loop()
        self._fences = UsedFences(self.hands)
        self._not_before: dict[str, float] = {}
        self._closed = False

    # --- ports.Voter ------------------------------------------------------------------------------------------

    async def claim(self, claim: Claim, known: Sequence[Entry] = ()) -> Granted | Refused:
        """Claims a handoff and adopts its journal. ``read`` then returns it; the first append opens the fence.

        Raises:
            StoreError: no majority replies; the handoff is not owned.
        """
        task = claim.task
        refused = self._stale(task, claim.fence)
        if refused is not None:
            return refused
        await asyncio.sleep(max(0.0, self._not_before.get(task, 0.0) - self._loop.time()))
        sets = await self._places.known(task)
        await self._reached(task, sets)
        refused = self._stale(task, claim.fence)  # again: other coroutines ran during the awaits
        if refused is not None:
            return refused
        hand = self._hand(task, claim.fence, sets)
        begin(hand, claim.seen, known)
        answer = await self._decided(hand)
        if isinstance(answer, Granted) and (refused := used_before(claim.fence, answer)) is not None:
            hand.drop(refused)
            return refused
        return answer

    async def dispatch(self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()) -> Appended | Refused:
        """Starts a new journal; refused if one already exists.

        Raises:
            StoreError: no majority replies; the dispatch may still take effect.
        """
        task, fence = append.task, append.fence
        hand = self.hands.get(task)
        if hand is not None and hand.lost is None and hand.fence == fence:
            return await self._dispatched_again(hand, append, view, keys)
        refused = self._stale(task, fence)
        if refused is not None:
            return refused
        sets = self._places.placed(task)
        await self._reached(task, sets)
        if len(sets) > 1 and len(sets[-1]) == 1:
            met = await met_first(self._circle, task, fence, sets)
            if met is not None:
                await asyncio.sleep(random.uniform(*BEGUN_ELSEWHERE_S))  # noqa: S311 - jitter, not cryptography
                return met
        hand = self._hand(task, fence, sets)
        begin_anew(hand)
        granted = await self._decided(hand)
        if isinstance(granted, Refused):
            return granted
        if granted.tip.seq:
            # The journal already exists, and a dispatch must not take over an existing journal.
            hand.drop(Refused(Refusal.FENCED, fence, granted.tip, granted.committed))
            return Refused(Refusal.FENCED, fence, granted.tip, granted.committed)
        answer = await hand.offer(append, view, keys)
        if isinstance(answer, Refused) and answer.reason is Refusal.MISPLACED:
            await self._places.refused()
            await asyncio.sleep(random.uniform(*PLACED_ANEW_S))  # noqa: S311 - jitter, not cryptography
        return answer

    def append_soon(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,  # noqa: ARG002 - voters batch their disk writes anyway
    ) -> asyncio.Future[Appended | Refused]:
        """See ``ports.Voter``. The append is queued before this returns."""
        hand = self.hands.get(append.task)
        if hand is not None and hand.fence == append.fence:
            return hand.offer(append, view, keys, inbox)
        answer: asyncio.Future[Appended | Refused] = self._loop.create_future()
        promised = max(append.fence, Fence(self._fences.highest(append.task), self._circle.session))
        answer.set_result(Refused(Refusal.FENCED, promised, genesis(append.task), 0))
        return answer

    async def append(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
    ) -> Appended | Refused:
        """See ``ports.Voter``."""
        return await self.append_soon(append, view, keys, inbox)

    async def read(self, task: str, after: int = 0, limit: int = 1000) -> list[Entry]:
        """Returns entries from this session's replicator (up to ``Hand.readable``), else from the local store."""
        hand = self.hands.get(task)
        if hand is not None and hand.readable:
            return hand.log[after : min(hand.readable, after + limit)]
        return await self._read(task, after, limit)

    # --- ownership queries for the runtime --------------------------------------------------------------------

    def owned(self, task: str) -> Hand | None:
        """Returns the replicator if this session owns the task. Its ``baggage.view`` is ahead of any store's."""
        hand = self.hands.get(task)
        return hand if hand is not None and hand.owner and hand.lost is None else None

    async def in_reach(self, task: str) -> None:
        """Checks that a majority of a handoff's voters can accept writes now.

        Raises:
            StoreUnavailable: no majority has replied for longer than a lease.
        """
        hand = self.owned(task)
        await self._reached(task, hand.proposer.sets if hand is not None else await self._places.known(task))

    def may_act(self, task: str) -> bool:
        """Returns whether this session owns the handoff, may start its effects and has fresh reads."""
        hand = self.owned(task)
        return hand is not None and hand.fresh()

    def may_write(self, task: str) -> bool:
        """Returns whether the lease is valid for an owned handoff. If not, its output must be held back."""
        hand = self.owned(task)
        return hand is not None and self._circle.life.may_write(hand.proposer.sets)

    def let_go(self, task: str) -> None:
        """Marks an owned task as idle, so that its replicator is evicted until the next claim."""
        hand = self.owned(task)
        if hand is not None:
            hand.parting.rest()

    def step_back(self) -> Sequence[str]:
        """Drops the handoffs that must be claimed again and returns their task ids. Call it frequently."""
        hopeless = [hand for hand in self.hands.values() if hand.hopeless() or self._forsaken(hand)]
        for hand in hopeless:
            hand.drop(hand.standing.refusal("fenced", hand.fence))
        return [hand.task for hand in hopeless]

    def _forsaken(self, hand: Hand) -> bool:
        """Returns whether a voter of the handoff was declared lost since the claim, which needs a new claim."""
        lost = self._circle.lost(hand.task)
        return lost != hand.proposer.lost and any(voter in lost for voter in hand.proposer.voters)

    def contact(self, voter: str) -> None:
        """Re-proves every ownership to a voter that has confirmed the session's lease again."""
        for hand in list(self.hands.values()):
            hand.contact(voter)

    def close(self) -> None:
        """Stops all replicators. Pending requests fail with an unknown outcome."""
        self._closed = True
        for hand in list(self.hands.values()):
            hand.give_up(StoreUnavailable("this sidecar is closing", "the request may have taken effect"))

    async def _reached(self, task: str, sets: Sequence[Voters]) -> None:
        """Fails fast if the lease has lapsed at a majority of the task's voters."""
        needed = remaining(sets, self._circle.lost(task))
        if task != MEMBERS and not await self._circle.life.stands(needed):
            raise StoreUnavailable(f"task {task}: no majority of its voters is reachable", "ask again in a moment")

    # --- candidacies ------------------------------------------------------------------------------------------

    def _hand(self, task: str, fence: Fence, sets: Sequence[Voters]) -> Hand:
        if self._closed:
            raise StoreUnavailable("this sidecar is closing", "use another sidecar")
        old = self.hands.get(task)
        if old is not None:
            old.drop(Refused(Refusal.FENCED, fence, genesis(task), 0))
        self._fences.use(task, fence.n)
        hand = self.hands[task] = Hand(self._circle, task, fence, sets, self._dropped)
        self._circle.life.wake()
        return hand

    async def _decided(self, hand: Hand) -> Granted | Refused:
        try:
            return await asyncio.shield(hand.adopted)
        except asyncio.CancelledError:
            hand.give_up(StoreUnavailable("the claim was abandoned by its caller"))
            hand.adopted.exception()
            raise

    async def _dispatched_again(
        self, hand: Hand, append: Append, view: TaskView, keys: Sequence[KeyRow]
    ) -> Appended | Refused:
        answer = await hand.offer(append, view, keys)
        if isinstance(answer, Refused) and answer.reason is Refusal.GAP:
            if hand.committed:
                return Refused(Refusal.FENCED, hand.fence, answer.tip, answer.committed)
            text = f"task {append.task}: its dispatch is under way and its outcome is not known yet"
            raise StoreUnavailable(text, "repeat the same request later")
        return answer

    def _stale(self, task: str, fence: Fence) -> Refused | None:
        highest = self._fences.highest(task)
        if fence.n > highest:
            return None
        return Refused(Refusal.FENCED, Fence(highest, self._circle.session), genesis(task), 0)

    def _dropped(self, hand: Hand) -> None:
        task, refused = hand.task, hand.lost
        if self.hands.get(task) is hand:
            del self.hands[task]
        if refused is not None:
            self._fences.use(task, refused.promised.n)
            unopposed = refused.promised == hand.fence
            acked = map(hand.standing.acked, hand.proposer.voters)
            if (unopposed or hand.standing.given_up) and beyond_doubt(hand.log, hand.committed, acked):
                self._fences.forget(task)
            if hand.committed and unopposed:
                return
        now = self._loop.time()
        if len(self._not_before) > len(self.hands) + 100:
            self._not_before = {each: at for each, at in self._not_before.items() if at > now}
        self._not_before[task] = now + random.uniform(*BACKOFF_S)  # noqa: S311 - jitter, not cryptography
