"""One handoff at one sidecar: the real proposer as candidate and owner, and the fold of its journal.

This shell around ``bridge.consensus.proposer`` sends its effects as messages, feeds the responses back and turns
drafts into entries. It acts on and shows only committed entries.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Any

from bridge.consensus.placement import MEMBERS
from bridge.consensus.proposal import (
    Began,
    Committed,
    Effect,
    Elapsed,
    Event,
    Lost,
    Opened,
    OpenJournal,
    PrefixRead,
)
from bridge.consensus.proposer import Proposer
from bridge.consensus.quorum import Appended, Refused
from bridge.consensus.tombstone import tombstone_in
from bridge.consensus.voterset import Voters
from bridge.journal import Draft, Entry, Fence, Kind
from bridge.jsontext import write
from bridge.lifecycle.handoff import Handoff
from bridge.run.inputs import Fenced
from tests.simulation.membership import Place
from tests.simulation.run_adapter import GIVEN_UP, RunAdapter
from tests.simulation.sending import dispatch, dispatches, send
from tests.simulation.standing import Standing
from tests.simulation.waits import Waits

if TYPE_CHECKING:
    from tests.simulation.sidecar import Sidecar
    from tests.unit.bridge.a2a.support.model_scripts import State as Made

Json = dict[str, Any]


class Hand:
    """A candidacy, and the ownership that may come of it.

    Args:
        car: the sidecar that wants it.
        task: which handoff.
        fence: that it claims.
        reason: why it is claimed.
        place: where it claims, and what a ``dispatched`` of its own says of that.

    Attributes:
        proposer: the rules.
        handoff: fold of the proposer's journal.
        owner: its claim is committed: it may act.
        lost: this fence is over for this sidecar.
        dispatched_here: it has created the journal.
        adapter: runs the run machine once it is the owner.
        moved_us: when it stood, or as a candidate came a step further.
        standing: with its voters.
    """

    def __init__(self, car: Sidecar, task: str, fence: Fence, reason: str, place: Place) -> None:
        self.car, self.task, self.fence, self.reason = car, task, fence, reason
        self._names = place.names
        self.proposer = Proposer(task, fence, place.sets, car.world.options.bounds)
        self.handoff = Handoff.absent(task)
        self.owner = self.lost = self.dispatched_here = self._released = False
        self.moved_us = car.kernel.now
        self.standing = Standing(self)
        self.adapter: RunAdapter | None = None
        self.recorded: dict[str, int] = {}
        self.waits: Waits = Waits()

    @property
    def log(self) -> list[Entry]:
        """The journal as this sidecar holds it, committed or not."""
        return self.proposer.log

    @property
    def committed(self) -> int:
        """Up to where it may be shown."""
        return self.proposer.committed

    @property
    def settled(self) -> bool:
        """All that it wrote is committed."""
        return self.owner and self.committed == len(self.log)

    def begin(self) -> None:
        """Stand for it."""
        view, entries, *_ = self.car.nearest(self.task)
        read = entries[: view.committed] if self.car.world.options.reads_first else ()
        self.tell(Began(view.tip.fence, read))
        if dispatches(self):
            dispatch(self)

    def tell(self, news: Event) -> None:
        """News for the rules; what they want is carried out in order."""
        for effect in self.proposer.handle(news):
            if self.lost:
                return
            self._carry_out(effect)

    @property
    def sets(self) -> tuple[Voters, ...]:
        """The voter sets whose majorities count for it now."""
        return self.proposer.sets

    def heard(self, sent_ms: int, voter: str, news: Event, stands: bool) -> None:
        """A voter has answered what was sent at ``sent_ms``; whether it stands by this session."""
        answer = getattr(news, "answer", None)
        if not self.lost:
            self.standing.answered(sent_ms, voter, answer)
        if isinstance(answer, Refused) and (stone := tombstone_in(self.task, answer)) is not None:
            self.car.bury(stone)
        if stands:
            self.car.session.answered(voter, sent_ms)
        if not self.lost:
            if isinstance(answer, Appended) or (isinstance(news, PrefixRead) and news.entries):
                self.moved_us = self.car.kernel.now
            self.tell(news)

    def contact(self, voter: str) -> None:
        """A voter stands by the session again, that did not for a while."""
        if self.owner:
            self.standing.prove((voter,))

    def tick(self) -> None:
        """Some time has passed."""
        if self.owner and self.standing.hopeless():
            self.car.kernel.fired["fenced owner claimed anew"] += 1
            self.drop()
            self.car.claim_again(self.task)
            return
        if self.standing.silent():
            self.tell(Elapsed())
        if self.owner and not self.lost:
            self.standing.look()
            if self.standing.change_due():
                self.write([Draft(Kind.VOTERS, write(self.standing.taken_over()))])

    def fresh(self) -> bool:
        """Whether it may begin effects and call its reads fresh."""
        # What it gave up may be another's before it hears that this is committed.
        if not self.owner or self.lost or self._released:
            return False
        return self.standing.fresh()

    def tells(self) -> bool:
        """Whether it knows every entry of the handoff that any client has seen."""
        # A sole voter knows what is committed first, and may show it to a client before the owner learns of it.
        return self.fresh() and all(len(voters) > 1 for voters in self.sets)

    def write(self, drafts: Sequence[Draft], then: Callable[[], None] | None = None) -> int:
        """Append and return the position; ``then`` runs after the commit. A lapsed lease does not stop it."""
        self.car.kernel.fired["written during a lapse"] += self.owner and self.standing.lapsed
        before = len(self.log)
        effects = self.proposer.handle(Opened(self.car.clock.wall_ms(), drafts))
        for entry in self.log[before:]:
            self.handoff.apply(entry, trusted=True)
            self._released = entry.kind in GIVEN_UP or (self._released and entry.kind is not Kind.CLAIMED)
        at = len(self.log)
        self.waits.add(at, then)
        for effect in effects:
            self._carry_out(effect)
        if self.adapter is not None and any(each.kind is Kind.CALL for each in drafts):
            self.adapter.follow_children()
        return at

    def when_committed(self, seq: int, then: Callable[[], None]) -> None:
        """Do something once a position is committed."""
        if self.committed >= seq:
            then()
        else:
            self.waits.add(seq, then)

    def told(self, made: Made) -> None:
        """A run of which nothing was missed has ended in what was written last."""
        self.car.world.watch.told(self.task, self.log[-1].hash, made)

    def drop(self) -> None:
        """It is over here: nothing more is written, shown or followed under this fence."""
        self.lost = True
        self.waits.taken()
        self.car.dropped(self)
        if self.adapter is not None:
            self.adapter.deliver(Fenced())

    def _carry_out(self, effect: Effect) -> None:
        match effect:
            case OpenJournal():
                self._open(effect.entries)
            case Committed():
                self._moved(effect.seq)
            case Lost():
                self.car.promised(self.task, effect.promised.n)
                self.drop()
            case _:
                send(self, effect)

    def _open(self, entries: Sequence[Entry]) -> None:
        drafts = [Draft(Kind.CLAIMED, write({"owner": self.car.name, "reason": self.reason}))]
        if entries:
            self.handoff = Handoff.fold(self.task, entries)
        else:
            body = self.car.front.wanted.get(self.task)
            if body is None:
                self.drop()  # nobody has it, and nobody here knows what it was
                return
            self.dispatched_here = True
            drafts.insert(0, Draft(Kind.DISPATCHED, write({**body, **self._names})))
        self.standing.opened = len(entries) + len(drafts)
        self.write(drafts)

    def _moved(self, seq: int) -> None:
        watch = self.car.world.watch
        watch.committed(self, seq)
        if not self.owner:
            self.owner = True
            self.car.kernel.note(f"{self.car.name} owns {self.task} under {self.fence.n} ({self.reason})")
            watch.owns(self)
            self.recorded = {body["id"]: len(self.log) for body in self.handoff.inputs}
            if self.task != MEMBERS:  # the agents have no part in the list
                self.adapter = RunAdapter(self)
                self.adapter.begin()
                self.car.front.owned(self)
        for then in self.waits.ready(seq):
            if not self.lost:
                then()
        if not self.lost:
            self.car.front.moved(self.task)
