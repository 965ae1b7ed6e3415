"""Replication of one handoff's journal.

Sends the proposer's requests to the voters and feeds their replies back; ``bridge.consensus.proposer`` has the
rules. An append is acknowledged only after it is committed, and one fence never has two different journals.
Entries are opaque here, except for those that claim or give up the ownership.

The bodies of recorded calls leave memory once this host's voter has them as committed, and so do those of events
when memory is short. An owner that is not a voter drops both only then. Saved files always leave its memory, and a
candidate's. They are read back from a voter on demand.
"""

from __future__ import annotations

import asyncio
import logging
import weakref
from collections import defaultdict
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, cast

from bridge.consensus.proposal import (
    AppendAnswered,
    Began,
    ClaimAnswered,
    Committed,
    Effect,
    Elapsed,
    Event,
    Lost,
    Opened,
    OpenJournal,
    PrefixRead,
    PreVoted,
    ReadPrefix,
    SendAppend,
    SendClaim,
    SendPreVote,
)
from bridge.consensus.proposer import Proposer, Stage
from bridge.consensus.quorum import Append, Appended, Granted, Refusal, Refused
from bridge.consensus.voterset import Voters, has_majority
from bridge.errors import BridgeError, InvariantViolation
from bridge.journal import NO_FENCE, Entry, Fence, Kind, genesis, tip_of
from sidecar.base.errors import PeerFull, PeerUnavailable, StoreError, StoreFull
from sidecar.base.records import AppendMetadata, KeyRow, TaskView
from sidecar.base.resources import memory
from sidecar.base.resources.limits import SLOWEST_BYTES_PER_S
from sidecar.base.util.background import spawn
from sidecar.cluster.replication.context import ReplicationContext
from sidecar.cluster.replication.pending import Answer, PendingAppends, commit_reply, missing_entries
from sidecar.cluster.replication.progress import InflightWindow, PendingMetadata, VoterProgress, size_of
from sidecar.runtime.agent_state.task_ids import rows_of_entries

log = logging.getLogger(__name__)


# -----------------------------------------------------------------------------------------------------------------
# Eviction of the replicator of a handoff that has ended, was given up, or is idle.
#
# The journal still names the owner; the next operation claims the handoff again, which costs a few messages. Until
# then it uses no memory and no timer. A replicator is kept while a voter lacks entries, because no other sidecar
# would send them.


LINGER_BYTES_MAX = 64 << 10


class EvictionPolicy:
    """Decides when to evict one replicator.

    Args:
        replication: gives the time for which an ended handoff is kept.
        replicator: the replicator to evict.

    Attributes:
        is_idle: the runtime has no work for the handoff.
    """

    def __init__(self, replication: ReplicationContext, replicator: Replicator) -> None:
        self.is_idle = False
        self._replication = replication
        # The proxy avoids a cycle; the replicator calls ``stop`` before it goes away.
        self._replicator: Replicator = weakref.proxy(replicator)
        self._timer: asyncio.TimerHandle | None = None

    def mark_idle(self) -> None:
        """Marks the handoff as idle, so that it is evicted as soon as it is fully replicated."""
        self.is_idle = True
        if self._replicator.progress.relinquished:
            self.stop()  # cancel the linger timer: nothing is written after giving a handoff up
        elif memory.budget.crowded or self._is_large():
            self.stop()  # a claim for a later entry costs less than keeping this journal in memory
        self.schedule_if_done()

    def schedule_if_done(self) -> None:
        """Schedules the eviction if the handoff is finished or idle, and fully replicated."""
        replicator = self._replicator
        finished = self.is_idle or replicator.proposer.ended or replicator.progress.relinquished
        if finished and self._timer is None and replicator.lost is None and replicator.complete:
            pause = 0.0 if self.is_idle else self._replication.linger_s
            self._timer = asyncio.get_running_loop().call_later(pause, self._part, len(replicator.log))

    def stop(self) -> None:
        """Cancels a scheduled eviction."""
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _is_large(self) -> bool:
        replicator = self._replicator
        finished = replicator.pending_metadata.view and replicator.pending_metadata.view.finished
        return len(finished or b"") + sum(len(entry.body or b"") for entry in replicator.log) > LINGER_BYTES_MAX

    def _part(self, end: int) -> None:
        self._timer = None
        replicator = self._replicator
        if replicator.lost is None and replicator.complete and end == len(replicator.log):
            replicator.resign()
        else:
            self.schedule_if_done()


# -----------------------------------------------------------------------------------------------------------------
# Sending of one handoff's requests to its voters, with pipelining, batching and retries.
#
# Appends are pipelined up to the window in ``progress``. A commit notice waits briefly so that it can be
# piggybacked on the next entry. A spare voter, one that the last commit did not need, gets its entries batched
# with that notice (decision 0037). After a failure, sending resumes from the voter's last known position.


COMMIT_NOTICE_DELAY_S = 0.005
"""How long a commit notice may wait for an entry to piggyback on. It does not delay the owner's clients.

If a voter of the usual majority stops replying, a commit waits at most twice this long for a spare voter.
"""

PUT_OFF_MAX = 4
"""How many times in a row that wait may restart while entries keep being committed.

In a dense stream, notices are thus piggybacked and the spare voter stores many entries in one write.
"""


Question = SendPreVote | SendClaim | ReadPrefix


def local_last(effects: Sequence[Effect], own: str) -> Sequence[Effect]:
    """Orders the local append last, so that its writer thread does not contend for the GIL during sends."""
    return sorted(effects, key=lambda effect: isinstance(effect, SendAppend) and effect.voter == own)


class RequestSender:
    """Sends one replicator's requests and tracks what is in flight to each voter.

    Args:
        replication: the sidecar's voters, session and clock.
        replicator: receives the replies. Held weakly, since a cycle would keep its journal in memory until the
            next garbage collection.
    """

    def __init__(self, replication: ReplicationContext, replicator: Replicator) -> None:
        self._replication, self._replicator_ref = replication, weakref.ref(replicator)
        self._loop = asyncio.get_running_loop()
        self._windows = defaultdict[str, InflightWindow](InflightWindow)
        self._requests: set[asyncio.Task[None]] = set()
        self._notice_timer: asyncio.TimerHandle | None = None

    @property
    def _replicator(self) -> Replicator:
        return cast(
            "Replicator", self._replicator_ref()
        )  # after ``stop`` only ``_on_append_done`` is still called

    def send(self, effect: Question | SendAppend, *, pipelined: bool) -> None:
        """Sends one of the proposer's requests, or defers it.

        Args:
            effect: the request.
            pipelined: the request follows appends that the proposer believes to be in flight.
        """
        window = self._windows[effect.voter]
        if isinstance(effect, SendClaim | ReadPrefix) and self._replicator.resign_if_exists():
            pass  # safe to abandon: so far only a pre-vote or a repeat of an existing promise was granted
        elif not isinstance(effect, SendAppend):
            self._spawn(window, self._on_request_done(window, effect))
        elif not effect.append.entries:
            window.commit_notice = effect.append
            self._flush_soon()
        elif pipelined and window.full:
            window.stale = True
        elif effect.append.after_seq < self._replicator.proposer.trimmed:
            window.stale = True  # what is read back may be shorter than what the proposer believes to be sent
            self._spawn(window, self._send_stored(effect.voter, window, effect.append))
        elif pipelined and window.spare:
            if not window.has_room_for(effect.append):
                self._send_deferred(effect.voter, window)
            window.defer(effect.append)
            self._flush_later()
        else:
            window.stale = False  # the proposer's view of what is in flight is accurate again
            self._append(effect.voter, window, effect.append)

    def contact(self, voter: str) -> None:
        """Sends a voter that has confirmed the lease again its missing entries, or a proof of ownership."""
        window = self._windows[voter]
        window.reset_backoff()
        window.proving = self._replicator.owner
        self._resume_sending(voter, window)

    def retry(self, *, including_refused: bool = False, reset_backoff: bool = False) -> None:
        """Retries each voter that may lack something and has no request in flight.

        Args:
            including_refused: also retry voters that refused, since during a candidacy they may now grant.
            reset_backoff: ignore the backoff.
        """
        now = self._loop.time()
        for voter in self._replicator.proposer.voters:
            window = self._windows[voter]
            if (reset_backoff or now >= window.retry_at) and (
                window.needs_send or (including_refused and window.idle)
            ):
                self._renew(voter, window)

    def due_in(self, settled: bool) -> float | None:
        """Returns the seconds until a background retry is due, or None. ``contact`` handles absent voters."""
        now, lease = self._loop.time(), self._replication.lease
        due = [
            max(window.retry_at - now, COMMIT_NOTICE_DELAY_S)
            for voter, window in self._windows.items()
            if window.needs_send and (not settled or lease.may_write(((voter,),)))
        ]
        return min(due, default=None)

    def stop(self) -> None:
        """Cancels the commit notice timer and all pending candidate requests."""
        if self._notice_timer is not None:
            self._notice_timer.cancel()
        for task in self._requests:
            task.cancel()

    # --- appends ----------------------------------------------------------------------------------------------

    def _append(self, voter: str, window: InflightWindow, append: Append) -> None:
        self._send_deferred(voter, window)
        window.commit_notice = None
        try:
            remote = self._replication.remote(voter)
        except PeerUnavailable:
            self._on_failure(window)
            return
        is_sole = [*self._replicator.proposer.sets[-1]] == [voter]  # a pair's dispatch also has an earlier set
        append_metadata = self._replicator.pending_metadata.for_voter(voter, append, is_sole=is_sole)
        size = size_of(append)
        window.appends += 1
        window.size += size
        sent_ms = self._replication.now_ms()
        future = remote.append_soon(append, append_metadata)
        future.add_done_callback(partial(self._on_append_done, voter, window, size, sent_ms, append_metadata))

    async def _send_stored(self, voter: str, window: InflightWindow, append: Append) -> None:
        """Sends a voter stored entries in place of an append that may lack bodies."""
        replicator = self._replicator
        try:
            entries = await replicator.read_back(append.after_seq)
        except StoreError as error:
            self._on_failure(window, error)
            return
        finally:
            window.other_requests -= 1
        if entries:
            self._append(voter, window, replace(append, entries=entries))
        else:
            replicator.resign()

    def _send_deferred(self, voter: str, window: InflightWindow) -> None:
        deferred, window.deferred = window.deferred, None
        if deferred is not None:
            self._append(voter, window, replace(deferred, committed=self._replicator.committed))

    def _on_append_done(
        self,
        voter: str,
        window: InflightWindow,
        size: int,
        sent_ms: int,
        append_metadata: AppendMetadata,
        future: asyncio.Future[Appended | Refused],
    ) -> None:
        window.appends -= 1
        window.size -= size
        replicator = self._replicator_ref()
        error = PeerUnavailable("canceled") if future.cancelled() else future.exception()
        if replicator is None or replicator.lost is not None:
            return
        if error is not None:
            replicator.pending_metadata.schedule_resend(voter)
            self._on_failure(window, error)
        else:
            window.record_success()
            self._on_append_reply(voter, window, sent_ms, append_metadata, future.result())
        if window.idle and replicator.lost is None:
            self._resume_sending(voter, window)

    def _on_append_reply(
        self,
        voter: str,
        window: InflightWindow,
        sent_ms: int,
        append_metadata: AppendMetadata,
        answer: Appended | Refused,
    ) -> None:
        replicator = self._replicator
        if isinstance(answer, Appended) and answer.seq > replicator.progress.acked_seq(voter):
            window.spare = answer.seq <= replicator.committed and voter != self._replication.own_voter
        replicator.record_reply(voter, sent_ms, answer)
        if isinstance(answer, Appended):
            window.proving = False
            replicator.pending_metadata.record_ack(append_metadata)
        elif answer.reason is Refusal.GAP:
            replicator.pending_metadata.schedule_resend(voter)  # the metadata was refused along with its entries
            window.gap = answer
            return
        replicator.feed(AppendAnswered(voter, replicator.fence, answer))

    def _resume_sending(self, voter: str, window: InflightWindow) -> None:
        """Resumes sending from the voter's known position, once nothing is in flight to it."""
        if not window.idle:
            return
        if window.gap is not None:
            gap, window.gap, window.stale = window.gap, None, False
            self._replicator.feed(AppendAnswered(voter, self._replicator.fence, gap))
        elif window.needs_send and self._loop.time() >= window.retry_at:
            self._renew(voter, window)
        elif window.needs_send:
            self._replicator.arm()

    def _renew(self, voter: str, window: InflightWindow) -> None:
        window.stale = window.failing = False
        self._replicator.feed(Elapsed((voter,)))
        if window.proving and window.idle:
            self._prove(voter, window)

    def _prove(self, voter: str, window: InflightWindow) -> None:
        """Proves the ownership to a voter with an empty append, which it accepts only from the owner."""
        replicator = self._replicator
        if replicator.lost is None and replicator.owner:
            at = tip_of(replicator.task, replicator.log[replicator.committed - 1 : replicator.committed])
            self._append(
                voter, window, Append(replicator.task, replicator.fence, at.seq, at.hash, (), replicator.committed)
            )

    def _flush_soon(self) -> None:
        if self._replicator.lost is not None:
            return
        finished = self._replicator.proposer.ended or self._replicator.progress.relinquished
        if not finished:
            self._flush_later()
            return
        if self._notice_timer is not None:  # no entry will follow to piggyback on, so send the notice now
            self._notice_timer.cancel()
        self._notice_timer = self._loop.call_later(0, self._flush)

    def _flush_later(self, put_off: int = 0) -> None:
        if self._notice_timer is None:
            replicator = self._replicator
            self._notice_timer = self._loop.call_later(
                COMMIT_NOTICE_DELAY_S, self._on_flush_timer, len(replicator.log), replicator.committed, put_off
            )

    def _on_flush_timer(self, written: int, committed: int, put_off: int) -> None:
        self._notice_timer, replicator = None, self._replicator
        if put_off < PUT_OFF_MAX and len(replicator.log) > written and replicator.committed > committed:
            self._flush_later(put_off + 1)
        else:
            self._flush()

    def _flush(self) -> None:
        self._notice_timer = None
        for voter, window in self._windows.items():
            self._send_deferred(voter, window)
            if window.commit_notice is not None:
                self._append(voter, window, window.commit_notice)

    def _on_failure(self, window: InflightWindow, error: BaseException | None = None) -> None:
        if error is not None and not isinstance(error, StoreError):
            replicator = self._replicator
            message = "task %s: could not process a voter's reply"
            log.error(
                message,
                replicator.task,
                exc_info=error,
                extra={"task": replicator.task, "fence": replicator.fence.n},
            )
        window.record_failure(self._loop.time(), needed=not self._replicator.is_fully_committed)
        self._replicator.arm()

    # --- candidate requests -----------------------------------------------------------------------------------

    def _spawn(self, window: InflightWindow, request: Coroutine[Any, Any, None]) -> None:
        """Runs a request in the background. It must decrement ``window.other_requests`` on its reply."""
        window.other_requests += 1
        request_task = spawn(request)
        self._requests.add(request_task)
        request_task.add_done_callback(self._requests.discard)

    async def _call_voter(self, replicator: Replicator, question: Question) -> Event:
        """Sends a candidate's request to its voter and returns the reply as a proposer event.

        Raises:
            StoreError: the voter does not reply.
        """
        voter, sent_ms = question.voter, self._replication.now_ms()
        remote = self._replication.remote(voter)
        if isinstance(question, ReadPrefix):
            entries = await remote.read_prefix(replicator.task, question.tip, question.after)
            return PrefixRead(voter, question.tip, entries, question.after)
        is_pre_vote = isinstance(question, SendPreVote)
        answer = await (remote.pre_vote if is_pre_vote else remote.claim)(question.claim)
        replicator.record_reply(voter, sent_ms, answer)
        return (PreVoted if is_pre_vote else ClaimAnswered)(voter, replicator.fence, answer)

    async def _on_request_done(self, window: InflightWindow, question: Question) -> None:
        replicator = self._replicator  # strong reference: the reply may drop the replicator
        event: Event | None = None
        try:
            event = await self._call_voter(replicator, question)
            window.record_success()
        except StoreError as error:
            self._on_failure(window, error)
            if isinstance(error, StoreFull | PeerFull):
                replicator.no_room_at(question.voter)
            if isinstance(question, ReadPrefix):
                # Another voter may have granted the same journal; if not, the proposer gives up the fence.
                event = PrefixRead(question.voter, question.tip, None, question.after)
        finally:
            window.other_requests -= 1
        if event is not None:
            replicator.feed(event)
        if window.gap is not None and replicator.lost is None:  # a gap refusal was deferred until this reply
            self._resume_sending(question.voter, window)


# -----------------------------------------------------------------------------------------------------------------
# The replicator.


SLOW_VOTER_S = 0.1
ADOPTED_S = 10.0
"""Time allowed for a successful candidate to fold the journal that it adopted."""

READING_S = 120.0
"""Time allowed for one entry of unknown size to arrive. A read from a silent voter fails much sooner."""

SLOW_S = 4.0
"""Time allowed for connected voters to reply, so that a busy host is not treated as dead."""

_RELINQUISHING_KINDS = (Kind.ORPHANED, Kind.RESOLVED)
_CANDIDATE = (Stage.IDLE, Stage.ASKING, Stage.CLAIMING, Stage.READING, Stage.ADOPTED)
_WRITING = (Stage.ADOPTED, Stage.OPENING, Stage.OWNING)


class Replicator:
    """The replicator of one handoff under one fence: first a candidate, then possibly the owner.

    Args:
        replication: the sidecar's voters, session and clock.
        task: the handoff's task id.
        fence: the fence to claim.
        sets: the voter sets whose majorities are needed, as far as known without the journal.
        dropped: called once when this replicator ends.

    Attributes:
        proposer: the protocol's state machine.
        progress: each voter's progress under this fence.
        pending_metadata: metadata sent along with the entries.
        adopted: resolves to the grant once the journal is adopted, or to the refusal.
        eviction: decides when to evict this replicator.
        lost: the refusal that ended this fence; None while it is active.
    """

    def __init__(
        self,
        replication: ReplicationContext,
        task: str,
        fence: Fence,
        sets: Sequence[Voters],
        dropped: Callable[[Replicator], None],
    ) -> None:
        self.task, self.fence = task, fence
        self.proposer = Proposer(task, fence, sets, lost=replication.lost_voters(task))
        self.progress = VoterProgress(task, replication.now_ms())
        self.pending_metadata = PendingMetadata(replication.own_voter)
        self.lost: Refused | None = None
        self._only_new = False
        self._replication, self._dropped = replication, dropped
        self._loop = asyncio.get_running_loop()
        self.adopted: asyncio.Future[Granted | Refused] = self._loop.create_future()
        self._pending_appends = PendingAppends()
        self._sending = RequestSender(replication, self)
        self.eviction = EvictionPolicy(replication, self)
        self._timer: asyncio.TimerHandle | None = None
        self._moved_at = self._loop.time()
        self._known_commit = self._adopted_to = 0
        self._unloads = False

    # --- state ------------------------------------------------------------------------------------------------

    @property
    def log(self) -> list[Entry]:
        """The journal, committed or not. Calls and events may lack bodies up to ``proposer.trimmed``."""
        return self.proposer.log

    @property
    def committed(self) -> int:
        """The commit position; entries up to it may be shown to clients."""
        return self.proposer.committed

    @property
    def owner(self) -> bool:
        """Whether the claim is committed, which makes this sidecar the owner."""
        return self.proposer.stage is Stage.OWNING

    @property
    def is_fully_committed(self) -> bool:
        """Whether this sidecar is the owner and all its entries are committed."""
        return self.owner and self.committed == len(self.log)

    @property
    def complete(self) -> bool:
        """Whether every voter has the whole journal and nothing remains to be sent."""
        settled = self.is_fully_committed and not self._pending_appends
        return settled and self.progress.complete(self.proposer.voters, len(self.log))

    @property
    def readable(self) -> int:
        """The position up to which this sidecar may read: the adopted tip, or once owner the commit position."""
        return self.committed if self.owner else self._adopted_to

    @property
    def transfer_s(self) -> float:
        """Seconds that a slow voter may need to receive the uncommitted entries."""
        return sum(len(entry.body or b"") for entry in self.log[self.committed :]) / SLOWEST_BYTES_PER_S

    def is_fresh(self) -> bool:
        """Returns whether the owner may start effects and its reads are fresh."""
        if not self.owner or self.lost is not None or self.progress.relinquished:
            return False
        return self._replication.lease.may_act(self.proposer.sets, self.progress.proven_ms)

    def may_go_on(self) -> bool:
        """Returns whether a majority still accepts this fence, or else no new fence would find one."""
        sets, lease = self.proposer.sets, self._replication.lease
        return lease.may_act(sets, self.progress.proven_ms) or not lease.may_write(sets)

    def needs_new_fence(self) -> bool:
        """Returns whether to claim the handoff again with a higher fence (``VoterProgress.needs_new_fence``)."""
        proposer = self.proposer
        healthy = (
            self.may_go_on()
            and self.is_fully_committed
            and not self.progress.is_any_behind(proposer.voters, len(proposer.log))
        )
        return self.owner and self.progress.needs_new_fence(self._replication.now_ms(), is_healthy=healthy)

    # --- candidacy --------------------------------------------------------------------------------------------

    def start_candidacy(self, seen: Fence, read: Sequence[Entry] = ()) -> None:
        """Starts a candidacy with a pre-vote, which does not disturb the current owner.

        Args:
            seen: the highest fence of any entry that this sidecar has seen (``quorum.Claim``).
            read: the verified journal prefix that this sidecar already has.
        """
        self.feed(Began(seen, read))
        self.arm()

    def start_new_journal(self) -> None:
        """Starts a candidacy for a new journal. Fence 1 cannot disturb an owner, so it skips the pre-vote."""
        self._only_new = True
        if self.fence.n > 1:
            self.start_candidacy(NO_FENCE)
            return
        self.proposer.handle(Began())
        for voter in self.proposer.voters:
            self.feed(PreVoted(voter, self.fence, Granted(genesis(self.task), 0)))
        self.arm()

    def resign_if_exists(self) -> bool:
        """Ends a candidacy for a new journal that exists, before its claim can fence the live owner.

        Returns:
            Whether the candidacy is over.
        """
        if self._only_new and self.progress.tip is not None and self.progress.tip.tip.seq:
            self.resign()
        return self.lost is not None

    def _drop_if_outvoted(self) -> bool:
        """Drops the candidacy if only an unreachable voter could still grant its fence; returns whether it ended.

        Two candidates for a dead host's handoff may each hold one of the two remaining votes. Both would wait for
        the dead host, whereas a retry with a higher fence can win without it.
        """
        sets, fenced, reached = self.proposer.sets, self.progress.fenced, self._replication.connected_voters()
        is_electing = self.proposer.stage in (Stage.ASKING, Stage.CLAIMING)
        left = [voter for voter in reached if voter not in fenced]
        if is_electing and has_majority(sets, [*reached]) and not has_majority(sets, left):
            self.drop(self.progress.refusal("fenced", max(fenced.values())))
        return self.lost is not None

    def _candidacy_timeout_s(self) -> float:
        """Returns how long a candidate may go without progress before it gives up."""
        if self.proposer.stage is Stage.ADOPTED:
            return ADOPTED_S + self.transfer_s
        if not has_majority(self.proposer.sets, [*self._replication.connected_voters()]):
            return self._replication.candidacy_s
        return READING_S if self.proposer.stage is Stage.READING else max(self._replication.candidacy_s, SLOW_S)

    # --- requests ---------------------------------------------------------------------------------------------

    def offer(
        self, append: Append, view: TaskView | None, keys: Sequence[KeyRow] = (), inbox: Sequence[int] = ()
    ) -> Answer:
        """Appends to the journal. Entries that are already present are not written twice.

        Returns:
            A future that resolves when a majority has the entries or the append is refused.
        """
        answer: Answer = self._loop.create_future()
        if self.lost is not None:
            answer.set_result(self.lost)
            return answer
        ready = missing_entries(self.task, self.log, append) if self.proposer.stage in _WRITING else None
        if ready is None:
            answer.set_result(Refused(Refusal.GAP, self.fence, tip_of(self.task, self.log), self.committed))
            return answer
        self._pending_appends.add(commit_reply(append), answer, self._loop.time())
        self.eviction.is_idle = False
        if ready:
            self._write(ready, answer, view, keys, inbox)
            if self._replication.own_voter not in self.proposer.voters and (
                named := rows_of_entries(self.task, ready)
            ):
                self._replication.keep_keys(named)
        elif self.committed < len(self.log):
            self._sending.retry(reset_backoff=True)  # the caller is retrying, so skip the backoff
        self._pending_appends.acknowledge_through(self.committed)
        self.arm()
        return answer

    def _write(
        self,
        ready: Sequence[Entry],
        answer: Answer,
        view: TaskView | None,
        keys: Sequence[KeyRow],
        inbox: Sequence[int],
    ) -> None:
        first = self.proposer.stage is Stage.ADOPTED
        try:
            effects = self.proposer.handle(Opened(0, ready=ready))
        except (InvariantViolation, BridgeError) as error:
            answer.set_exception(error)  # nothing was appended
            return
        for entry in ready:
            if entry.kind is Kind.CLAIMED:
                self.progress.opened, self.progress.relinquished = entry.seq, False
            elif entry.kind in _RELINQUISHING_KINDS and not self.proposer.ended:
                self.progress.relinquished = True
        self.pending_metadata.add(ready[-1].seq, view, keys, inbox)
        self._carry_out(local_last(effects, self._replication.own_voter), pipelined=not first)

    def unload(self) -> None:
        """Drops the bodies of committed events from memory, from now on."""
        self._unloads = True
        self.proposer.trim_events()
        self._trim_if_not_voter()

    async def read_back(self, after: int) -> tuple[Entry, ...] | None:
        """Returns a chunk of the journal's trimmed part, or None if the task has been purged.

        Raises:
            StoreError: no voter that may have it replies.
        """
        trimmed, own = self.proposer.trimmed, self._replication.own_voter
        tip = tip_of(self.task, self.log[trimmed - 1 : trimmed])
        failure: StoreError | None = None
        voters = dict.fromkeys((own, *self.proposer.voters))
        acked = [voter for voter in voters if self.progress.acked_seq(voter) >= trimmed]
        # A claim may need a voter to catch up before any other has acknowledged an append.
        for voter in acked if self.owner else dict.fromkeys((*acked, *self.proposer.voters)):
            try:
                entries = await self._replication.remote(voter).read_prefix(self.task, tip, after)
            except StoreError as error:
                failure = failure or error
                continue
            if entries or (voter == own and own in acked):  # a purge here is final, even if another voter has it
                return entries
        if failure is not None:
            raise failure
        return None

    def _trim_if_not_voter(self) -> None:
        if self._replication.own_voter not in self.proposer.voters:
            (self.proposer.trim if self._unloads else self.proposer.unload)(self.committed)

    def contact(self, voter: str) -> None:
        """Resumes replication to a voter that has confirmed the session's lease again."""
        if self.lost is None and voter in self.proposer.voters:
            self._sending.contact(voter)
            self.arm()

    # --- events -----------------------------------------------------------------------------------------------

    def feed(self, event: Event) -> None:
        """Passes an event to the proposer and carries out the resulting effects in order."""
        if self.lost is not None:
            return
        if isinstance(event, PrefixRead) and event.entries:
            self._moved_at = self._loop.time()
        try:
            effects = self.proposer.handle(event)
        except InvariantViolation as violation:
            log.critical(
                "task %s: a reply to fence %d violates an invariant: %s", self.task, self.fence.n, violation,
                extra={"task": self.task, "fence": self.fence.n},
            )  # fmt: skip
            self._pending_appends.fail(violation)
            self.resign()
            raise
        self._carry_out(effects)

    def record_reply(self, voter: str, sent_ms: int, answer: Appended | Granted | Refused) -> None:
        """Records a voter's reply to a request that was sent at ``sent_ms``."""
        if isinstance(answer, Appended) and not self.owner and answer.seq > self.progress.acked_seq(voter):
            self._moved_at = self._loop.time()  # a voter that the claim needs is catching up
        self.progress.record_reply(voter, sent_ms, answer)
        if isinstance(answer, Granted):
            self._known_commit = max(self._known_commit, answer.committed)
            self._moved_at = self._loop.time()
        elif isinstance(answer, Appended) and voter == self._replication.own_voter:
            self.proposer.trim(answer.committed)
        if self.pending_metadata.keys_left:
            self.pending_metadata.forget_keys_through(
                min(self.progress.acked_seq(each) for each in self.proposer.voters)
            )
        self.eviction.schedule_if_done()

    def _carry_out(self, effects: Sequence[Effect], *, pipelined: bool = False) -> None:
        for effect in effects:
            if self.lost is not None:
                return
            match effect:
                case Committed():
                    self._on_commit(effect.seq)
                case OpenJournal():
                    self._adopted_to = len(effect.entries)
                    self._moved_at = self._loop.time()
                    known = min(self._known_commit, self._adopted_to)
                    if not self.adopted.done():
                        self.adopted.set_result(Granted(tip_of(self.task, effect.entries), known))
                case Lost():
                    self.drop(self.progress.refusal(effect.reason, effect.promised))
                case _:
                    self._sending.send(effect, pipelined=pipelined)

    def _on_commit(self, seq: int) -> None:
        self._moved_at = self._loop.time()
        self.pending_metadata.advance_commit(seq)
        self._replication.committed(self.task, self.fence, self.log, seq)
        if self._replication.own_voter not in self.proposer.voters and (
            taken := self.pending_metadata.pop_committed_inbox_ids()
        ):
            self._replication.taken_in(taken)
        self._pending_appends.acknowledge_through(seq)
        self._trim_if_not_voter()

    # --- timers -----------------------------------------------------------------------------------------------

    def arm(self) -> None:
        """Starts the retry timer if anything is outstanding. An idle replicator has no timer."""
        if self._timer is None and self.lost is None:
            pause = self._due_in()
            if pause is not None:
                self._timer = self._loop.call_later(pause, self._tick)

    def _due_in(self) -> float | None:
        if self.proposer.stage in _CANDIDATE or self._pending_appends:
            return SLOW_VOTER_S
        return self._sending.due_in(self.is_fully_committed)

    def _tick(self) -> None:
        self._timer = None
        now, stage = self._loop.time(), self.proposer.stage
        if stage in _CANDIDATE and self._drop_if_outvoted():
            return
        if stage in _CANDIDATE and now - self._moved_at > self._candidacy_timeout_s():
            if self.progress.has_live_owner:
                self.drop(self.progress.refusal("held", self.fence))
            else:
                self.give_up(PeerUnavailable(f"task {self.task}: no majority of its voters answers", "ask again"))
            return
        late_s = now - self._moved_at - self._replication.answer_s
        if late_s > 0 and late_s > self.transfer_s:
            unknown = PeerUnavailable(
                f"task {self.task}: no majority of its voters has acknowledged an append yet"
            )
            self._pending_appends.expire(now - self._replication.answer_s, unknown)
        self._sending.retry(including_refused=stage in _CANDIDATE)
        self.arm()

    def no_room_at(self, voter: str) -> None:
        """Records that a voter's store is full, and gives a new task up if the others are no majority."""
        self.progress.full.add(voter)
        others = [each for each in self.proposer.voters if each not in self.progress.full]
        if self._only_new and self.proposer.stage in _CANDIDATE and not has_majority(self.proposer.sets, others):
            text = "new tasks cannot be written: the voters' stores are full (their disks, or store.bytes_max)"
            self.give_up(StoreFull(text, "make room there, or delete finished tasks"))

    def give_up(self, error: StoreError) -> None:
        """Fails all waiters with ``error`` and ends this replicator. Their outcome is unknown."""
        self._pending_appends.fail(error)
        if not self.adopted.done():
            self.adopted.set_exception(error)
        self.resign()

    def resign(self) -> None:
        """Ends this replicator as if it had been fenced, so that the next operation claims the handoff again."""
        self.drop(self.progress.refusal("fenced", self.fence))

    def drop(self, refused: Refused) -> None:
        """Ends this replicator. Nothing more is written under its fence."""
        if self.lost is not None:
            return
        self.lost = refused
        if self._timer is not None:
            self._timer.cancel()
        self.eviction.stop()
        self._sending.stop()
        if not self.adopted.done():
            self.adopted.set_result(refused)
        self._pending_appends.refuse(refused)
        self._dropped(self)
