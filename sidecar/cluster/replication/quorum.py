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

from bridge.consensus.fences import UsedFences, fully_replicated, used_before
from bridge.consensus.placement import MEMBERS
from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.consensus.voterset import Voters, all_voters, without_lost
from bridge.journal import Entry, Fence, genesis
from sidecar.base.errors import PeerUnavailable, StoreUnavailable
from sidecar.base.records import KeyRow, TaskView
from sidecar.base.util.background import completed_future
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.replicator import Replicator

BACKOFF_S = (0.02, 0.27)
"""Range of the random backoff after a lost election, so that two candidates do not collide for ever."""

DUPLICATE_DISPATCH_PAUSE_S = (0.01, 0.06)
"""Range of the random wait when another host is dispatching the same task at the same moment."""

MISPLACED_PAUSE_S = (0.05, 0.15)
"""Range of the random wait after a dispatch is refused as misplaced, to let the new member list arrive."""


class VoterPlacement(Protocol):
    """The placement of handoffs on voters."""

    def initial_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets to ask for a task with no known journal (``bridge.consensus.placement``)."""
        ...

    async def journal_voter_sets(self, task: str) -> Sequence[Voters]:
        """Returns the voter sets of the nearest copy of the journal, or else the ``initial_voter_sets``."""
        ...

    async def on_misplaced(self) -> None:
        """Refreshes the placement after a voter refused a dispatch as misplaced."""
        ...


Read = Callable[[str, int, int], Awaitable[list[Entry]]]


class QuorumVoter:
    """A ``ports.Voter`` over the voters of each handoff. Bound to one event loop.

    Args:
        replication: the sidecar's voters, session and clock.
        places: the placement of handoffs on voters.
        read: reads committed entries from the local store.

    Attributes:
        replicators: the replicators of the handoffs that this session is claiming or owns, by task.
    """

    def __init__(self, replication: ReplicationContext, places: VoterPlacement, read: Read) -> None:
        self.replicators: dict[str, Replicator] = {}
        self._replication, self._placement, self._read = replication, places, read
        self._loop = asyncio.get_running_loop()
        self._fences = UsedFences(self.replicators)
        self._not_before: dict[str, float] = {}
        self._closed = False

    # --- ports.Voter ------------------------------------------------------------------------------------------

    async def claim(self, claim: Claim, known: Sequence[Entry] = ()) -> Granted | Refused:
        """Claims a handoff and adopts its journal. ``read`` then returns it; the first append opens the fence.

        Raises:
            StoreError: no majority replies; the handoff is not owned.
        """
        task = claim.task
        if (refused := self._stale(task, claim.fence)) is not None:
            return refused
        await asyncio.sleep(max(0.0, self._not_before.get(task, 0.0) - self._loop.time()))
        sets = await self._placement.journal_voter_sets(task)
        await self._require_majority(task, sets)
        refused = self._stale(task, claim.fence)  # again: other coroutines ran during the awaits
        if refused is not None:
            return refused
        replicator = self._replicator(task, claim.fence, sets)
        replicator.start_candidacy(claim.seen, known)
        answer = await self._await_election(replicator)
        if isinstance(answer, Granted) and (refused := used_before(claim.fence, answer)) is not None:
            replicator.drop(refused)
            return refused
        return answer

    async def dispatch(self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()) -> Appended | Refused:
        """Starts a new journal; refused if one already exists.

        Raises:
            StoreError: no majority replies; the dispatch may still take effect.
        """
        task, fence = append.task, append.fence
        replicator = self.replicators.get(task)
        if replicator is not None and replicator.lost is None and replicator.fence == fence:
            return await self._redispatch(replicator, append, view, keys)
        if (refused := self._stale(task, fence)) is not None:
            return refused
        sets = self._placement.initial_voter_sets(task)
        await self._require_majority(task, sets)
        if len(sets) > 1 and len(sets[-1]) == 1:
            tiebreak = await self._claim_at_tiebreaker(task, fence, sets)
            if tiebreak is not None:
                await asyncio.sleep(random.uniform(*DUPLICATE_DISPATCH_PAUSE_S))  # noqa: S311 - jitter, not cryptography
                return tiebreak
        replicator = self._replicator(task, fence, sets)
        replicator.start_new_journal()
        granted = await self._await_election(replicator)
        if isinstance(granted, Refused):
            return granted
        if granted.tip.seq:
            # The journal already exists, and a dispatch must not take over an existing journal.
            replicator.drop(Refused(Refusal.FENCED, fence, granted.tip, granted.committed))
            return Refused(Refusal.FENCED, fence, granted.tip, granted.committed)
        answer = await replicator.offer(append, view, keys)
        if isinstance(answer, Refused) and answer.reason is Refusal.MISPLACED:
            await self._placement.on_misplaced()
            await asyncio.sleep(random.uniform(*MISPLACED_PAUSE_S))  # noqa: S311 - jitter, not cryptography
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
        """Queues an append at once. The future ends when a majority has committed it, or when it is refused."""
        replicator = self.replicators.get(append.task)
        if replicator is not None and replicator.fence == append.fence:
            return replicator.offer(append, view, keys, inbox)
        promised = max(append.fence, Fence(self._fences.highest(append.task), self._replication.session))
        return completed_future(Refused(Refusal.FENCED, promised, genesis(append.task), 0))

    async def read(self, task: str, after: int = 0, limit: int = 1000) -> list[Entry]:
        """Returns entries from this session's replicator (up to its ``readable``), else from the local store."""
        replicator = self.replicators.get(task)
        # A claim only folds what it has adopted, and the local store may lack that.
        if (
            replicator is not None
            and replicator.readable
            and (after >= replicator.proposer.trimmed or not replicator.owner)
        ):
            return replicator.log[after : min(replicator.readable, after + limit)]
        return await self._read(task, after, limit)

    # --- ownership queries for the runtime --------------------------------------------------------------------

    def owned_replicator(self, task: str) -> Replicator | None:
        """Returns the replicator if this session owns the task. Its task view is ahead of any store's."""
        replicator = self.replicators.get(task)
        return replicator if replicator is not None and replicator.owner and replicator.lost is None else None

    async def in_reach(self, task: str) -> None:
        """Checks that a majority of a handoff's voters can accept writes now.

        Raises:
            StoreUnavailable: no majority has replied for longer than a lease.
        """
        replicator = self.owned_replicator(task)
        await self._require_majority(
            task,
            replicator.proposer.sets if replicator is not None else await self._placement.journal_voter_sets(task),
        )

    def may_act(self, task: str) -> bool:
        """Returns whether this session owns the handoff, may start its effects and has fresh reads."""
        replicator = self.owned_replicator(task)
        return replicator is not None and replicator.is_fresh()

    def let_go(self, task: str) -> None:
        """Marks an owned task as idle, so that its replicator is evicted until the next claim."""
        replicator = self.owned_replicator(task)
        if replicator is not None:
            replicator.eviction.mark_idle()

    def drop_stale_claims(self, may_wait: Callable[[str], bool] = lambda _: False) -> Sequence[str]:
        """See ``ports.Placement.drop_stale_claims``. Call it frequently."""
        needs_new_fence = [
            replicator
            for replicator in self.replicators.values()
            if (replicator.needs_new_fence() or self._has_lost_voter(replicator))
            and not (may_wait(replicator.task) and replicator.may_go_on())
        ]
        for replicator in needs_new_fence:
            replicator.resign()
        return [replicator.task for replicator in needs_new_fence]

    def _has_lost_voter(self, replicator: Replicator) -> bool:
        """Returns whether a voter of the handoff was declared lost since the claim, which needs a new claim."""
        lost = self._replication.lost_voters(replicator.task)
        return lost != replicator.proposer.lost and any(voter in lost for voter in replicator.proposer.voters)

    def contact(self, voter: str) -> None:
        """Re-proves every ownership to a voter that has confirmed the session's lease again."""
        for replicator in list(self.replicators.values()):
            replicator.contact(voter)

    def close(self) -> None:
        """Stops all replicators. Pending requests fail with an unknown outcome."""
        self._closed = True
        for replicator in list(self.replicators.values()):
            replicator.give_up(StoreUnavailable("this sidecar is closing", "the request may have taken effect"))

    async def _require_majority(self, task: str, sets: Sequence[Voters]) -> None:
        """Fails fast if the lease has lapsed at a majority of the task's voters."""
        needed = without_lost(sets, self._replication.lost_voters(task))
        if task != MEMBERS and not await self._replication.lease.ensure_valid(needed):
            raise StoreUnavailable(f"task {task}: no majority of its voters is reachable", "ask again in a moment")

    # --- candidacies ------------------------------------------------------------------------------------------

    def _replicator(self, task: str, fence: Fence, sets: Sequence[Voters]) -> Replicator:
        if self._closed:
            raise StoreUnavailable("this sidecar is closing", "use another sidecar")
        old = self.replicators.get(task)
        if old is not None:
            old.drop(Refused(Refusal.FENCED, fence, genesis(task), 0))
        self._fences.use(task, fence.n)
        replicator = self.replicators[task] = Replicator(self._replication, task, fence, sets, self._on_dropped)
        self._replication.lease.wake()
        return replicator

    async def _claim_at_tiebreaker(self, task: str, fence: Fence, sets: Sequence[Voters]) -> Refused | None:
        """Claims at one fixed voter before all others, to break ties when several voter sets apply.

        In a pair, each host gets its own voter's grant at once. Two hosts that dispatch the same message would
        otherwise deny each other the second grant on every attempt.

        Returns:
            The refusal if the dispatch must not proceed, otherwise None.

        Raises:
            StoreError: that voter does not reply.
        """
        first = self._replication.voters.get(min(all_voters(sets)))
        if first is None:
            raise PeerUnavailable(
                f"task {task}: this sidecar has not yet connected to one of the task's voters", "try again later"
            )
        claim = Claim(task, fence, fence.session)
        for call in (first.claim,) if fence.n == 1 else (first.pre_vote, first.claim):
            answer = await call(claim)
            if isinstance(answer, Refused):
                return answer
            if answer.tip.seq:
                return Refused(Refusal.FENCED, fence, answer.tip, answer.committed)
        return None

    async def _await_election(self, replicator: Replicator) -> Granted | Refused:
        try:
            return await asyncio.shield(replicator.adopted)
        except asyncio.CancelledError:
            replicator.give_up(
                StoreUnavailable("cannot take ownership of the task: the claim was abandoned by its caller")
            )
            replicator.adopted.exception()
            raise

    async def _redispatch(
        self, replicator: Replicator, append: Append, view: TaskView, keys: Sequence[KeyRow]
    ) -> Appended | Refused:
        answer = await replicator.offer(append, view, keys)
        if isinstance(answer, Refused) and answer.reason is Refusal.GAP:
            if replicator.committed:
                return Refused(Refusal.FENCED, replicator.fence, answer.tip, answer.committed)
            text = f"task {append.task}: its dispatch is under way and its outcome is not known yet"
            raise StoreUnavailable(text, "repeat the same request later")
        return answer

    def _stale(self, task: str, fence: Fence) -> Refused | None:
        highest = self._fences.highest(task)
        if fence.n > highest:
            return None
        return Refused(Refusal.FENCED, Fence(highest, self._replication.session), genesis(task), 0)

    def _on_dropped(self, replicator: Replicator) -> None:
        task, refused = replicator.task, replicator.lost
        if self.replicators.get(task) is replicator:
            del self.replicators[task]
        if refused is not None:
            self._fences.use(task, refused.promised.n)
            unopposed = refused.promised == replicator.fence
            acked = map(replicator.progress.acked_seq, replicator.proposer.voters)
            if (unopposed or replicator.progress.relinquished) and fully_replicated(
                replicator.log, replicator.committed, acked
            ):
                self._fences.forget(task)
            if replicator.committed and unopposed:
                return
        now = self._loop.time()
        if len(self._not_before) > len(self.replicators) + 100:
            self._not_before = {each: at for each, at in self._not_before.items() if at > now}
        self._not_before[task] = now + random.uniform(*BACKOFF_S)  # noqa: S311 - jitter, not cryptography
