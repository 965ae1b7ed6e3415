"""Replication of one handoff's journal.

Sends the proposer's requests to the voters and feeds their replies back; ``bridge.proposer`` has the rules. An
append is acknowledged only after it is committed, and one fence never has two different journals. Entries are
opaque here, except for those that claim or give up the ownership.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence

from bridge.errors import BridgeError, InvariantViolation
from bridge.journal import Entry, Fence, Kind, tip_of
from bridge.proposal import (
    Committed,
    Effect,
    Event,
    Lost,
    Opened,
    OpenJournal,
    PrefixRead,
)
from bridge.proposer import Proposer, Stage
from bridge.quorum import Append, Appended, Granted, Refusal, Refused
from bridge.voterset import Voters
from sidecar.errors import PeerUnavailable, StoreError
from sidecar.peers.candidacy import outvoted, patience_s
from sidecar.peers.circle import Circle
from sidecar.peers.offered import acknowledged, new_part
from sidecar.peers.parting import Parting
from sidecar.peers.riders import Baggage
from sidecar.peers.sending import Sending, own_last
from sidecar.peers.standing import Standing
from sidecar.peers.waits import Answer, Waits
from sidecar.records import KeyRow, TaskView
from sidecar.sizes import SLOWEST_BYTES_PER_S

log = logging.getLogger(__name__)

PATIENCE_S = 0.1

_GIVEN_UP = (Kind.ORPHANED, Kind.RESOLVED)
_CANDIDATE = (Stage.IDLE, Stage.ASKING, Stage.CLAIMING, Stage.READING, Stage.ADOPTED)
_WRITING = (Stage.ADOPTED, Stage.OPENING, Stage.OWNING)


class Hand:
    """The replicator of one handoff under one fence: first a candidate, then possibly the owner.

    Args:
        circle: the sidecar's voters, session and clock.
        task: the handoff's task id.
        fence: the fence to claim.
        sets: the voter sets whose majorities are needed, as far as known without the journal.
        dropped: called once when this replicator ends.

    Attributes:
        proposer: the protocol's state machine.
        standing: each voter's progress under this fence.
        baggage: metadata sent along with the entries.
        adopted: resolves to the grant once the journal is adopted, or to the refusal.
        only_new: the claim is wanted only if the journal is empty.
        parting: decides when to evict this replicator.
        lost: the refusal that ended this fence; None while it is active.
    """

    def __init__(
        self, circle: Circle, task: str, fence: Fence, sets: Sequence[Voters], dropped: Callable[[Hand], None]
    ) -> None:
        self.task, self.fence = task, fence
        self.proposer = Proposer(task, fence, sets, lost=circle.lost(task))
        self.standing = Standing(task, circle.now_ms())
        self.baggage = Baggage(circle.own)
        self.lost: Refused | None = None
        self.only_new = False
        self._circle, self._dropped = circle, dropped
        self._loop = asyncio.get_running_loop()
        self.adopted: asyncio.Future[Granted | Refused] = self._loop.create_future()
        self._waits = Waits()
        self._sending = Sending(circle, self)
        self.parting = Parting(circle, self)
        self._timer: asyncio.TimerHandle | None = None
        self._moved_at = self._loop.time()
        self._known = self._adopted_to = 0

    # --- state ------------------------------------------------------------------------------------------------

    @property
    def log(self) -> list[Entry]:
        """The journal as this sidecar holds it, committed or not."""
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
    def settled(self) -> bool:
        """Whether this sidecar is the owner and all its entries are committed."""
        return self.owner and self.committed == len(self.log)

    @property
    def complete(self) -> bool:
        """Whether every voter has the whole journal and nothing remains to be sent."""
        settled = self.settled and not self._waits
        return settled and self.standing.complete(self.proposer.voters, len(self.log))

    @property
    def readable(self) -> int:
        """The position up to which this sidecar may read: the adopted tip, or once owner the commit position."""
        return self.committed if self.owner else self._adopted_to

    @property
    def transfer_s(self) -> float:
        """Seconds that a slow voter may need to receive the uncommitted entries."""
        return sum(len(entry.body or b"") for entry in self.log[self.committed :]) / SLOWEST_BYTES_PER_S

    def fresh(self) -> bool:
        """Returns whether the owner may start effects and its reads are fresh."""
        if not self.owner or self.lost is not None or self.standing.given_up:
            return False
        return self._circle.life.may_act(self.proposer.sets, self.standing.proven_ms)

    def hopeless(self) -> bool:
        """Returns whether the handoff should be claimed again with a higher fence (``Standing.hopeless``)."""
        proposer, life = self.proposer, self._circle.life
        fresh = life.may_act(proposer.sets, self.standing.proven_ms) or not life.may_write(proposer.sets)
        well = fresh and self.settled and not self.standing.behind(proposer.voters, len(proposer.log))
        return self.owner and self.standing.hopeless(self._circle.now_ms(), well=well)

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
        ready = new_part(self.task, self.log, append) if self.proposer.stage in _WRITING else None
        if ready is None:
            answer.set_result(Refused(Refusal.GAP, self.fence, tip_of(self.task, self.log), self.committed))
            return answer
        self._waits.add(acknowledged(append), answer, self._loop.time())
        self.parting.resting = False
        if ready:
            self._write(ready, answer, view, keys, inbox)
        elif self.committed < len(self.log):
            self._sending.again(hasten=True)  # the caller is retrying, so skip the backoff
        self._waits.committed(self.committed)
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
                self.standing.opened, self.standing.given_up = entry.seq, False
            elif entry.kind in _GIVEN_UP and not self.proposer.ended:
                self.standing.given_up = True
        self.baggage.take(ready[-1].seq, view, keys, inbox)
        self._carry_out(own_last(effects, self._circle.own), pipelined=not first)

    def contact(self, voter: str) -> None:
        """Resumes replication to a voter that has confirmed the session's lease again."""
        if self.lost is None and voter in self.proposer.voters:
            self._sending.contact(voter)
            self.arm()

    # --- events -----------------------------------------------------------------------------------------------

    def tell(self, news: Event) -> None:
        """Passes an event to the proposer and carries out the resulting effects in order."""
        if self.lost is not None:
            return
        if isinstance(news, PrefixRead) and news.entries:
            self._moved_at = self._loop.time()
        try:
            effects = self.proposer.handle(news)
        except InvariantViolation as violation:
            log.critical(
                "task %s: a reply to fence %d violates an invariant: %s", self.task, self.fence.n, violation,
                extra={"task": self.task, "fence": self.fence.n},
            )  # fmt: skip
            self._waits.fail(violation)
            self.drop(self.standing.refusal("fenced", self.fence))
            raise
        self._carry_out(effects)

    def heard(self, voter: str, sent_ms: int, answer: Appended | Granted | Refused) -> None:
        """Records a voter's reply to a request that was sent at ``sent_ms``."""
        self.standing.answered(voter, sent_ms, answer)
        if isinstance(answer, Granted):
            self._known = max(self._known, answer.committed)
            self._moved_at = self._loop.time()
        if self.baggage.keys_left:
            self.baggage.everybody_has(min(self.standing.acked(each) for each in self.proposer.voters))
        self.parting.look()

    def _carry_out(self, effects: Sequence[Effect], *, pipelined: bool = False) -> None:
        for effect in effects:
            if self.lost is not None:
                return
            match effect:
                case Committed():
                    self._moved(effect.seq)
                case OpenJournal():
                    self._adopted_to = len(effect.entries)
                    self._moved_at = self._loop.time()
                    known = min(self._known, self._adopted_to)
                    if not self.adopted.done():
                        self.adopted.set_result(Granted(tip_of(self.task, effect.entries), known))
                case Lost():
                    self.drop(self.standing.refusal(effect.reason, effect.promised))
                case _:
                    self._sending.send(effect, pipelined=pipelined)

    def _moved(self, seq: int) -> None:
        self._moved_at = self._loop.time()
        self.baggage.committed(seq)
        self._circle.committed(self.task, self.fence, self.log, seq)
        if self._circle.own not in self.proposer.voters and (taken := self.baggage.left()):
            self._circle.taken_in(taken)
        self._waits.committed(seq)

    # --- timers -----------------------------------------------------------------------------------------------

    def arm(self) -> None:
        """Starts the retry timer if anything is outstanding. An idle replicator has no timer."""
        if self._timer is None and self.lost is None:
            pause = self._due_in()
            if pause is not None:
                self._timer = self._loop.call_later(pause, self._tick)

    def _due_in(self) -> float | None:
        if self.proposer.stage in _CANDIDATE or self._waits:
            return PATIENCE_S
        return self._sending.due_in(self.settled)

    def _tick(self) -> None:
        self._timer = None
        now, stage = self._loop.time(), self.proposer.stage
        if stage in _CANDIDATE and outvoted(self, self._circle):
            return
        if stage in _CANDIDATE and now - self._moved_at > patience_s(self, self._circle):
            if self.standing.held:
                self.drop(self.standing.refusal("held", self.fence))
            else:
                self.give_up(PeerUnavailable(f"task {self.task}: no majority of its voters answers", "ask again"))
            return
        late_s = now - self._moved_at - self._circle.answer_s
        if late_s > 0 and late_s > self.transfer_s:
            unknown = PeerUnavailable(
                f"task {self.task}: no majority of its voters has acknowledged an append yet"
            )
            self._waits.expire(now - self._circle.answer_s, unknown)
        self._sending.again(everybody=stage in _CANDIDATE)
        self.arm()

    def give_up(self, error: StoreError) -> None:
        """Fails all waiters with ``error`` and ends this replicator. Their outcome is unknown."""
        self._waits.fail(error)
        if not self.adopted.done():
            self.adopted.set_exception(error)
        self.drop(self.standing.refusal("fenced", self.fence))

    def drop(self, refused: Refused) -> None:
        """Ends this replicator. Nothing more is written under its fence."""
        if self.lost is not None:
            return
        self.lost = refused
        if self._timer is not None:
            self._timer.cancel()
        self.parting.stop()
        self._sending.stop()
        if not self.adopted.done():
            self.adopted.set_result(refused)
        self._waits.refuse(refused)
        self._dropped(self)
