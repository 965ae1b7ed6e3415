"""The candidate and owner side of a handoff's consensus: a state machine from events to effects.

A candidate runs a *pre-vote* (so that one that cannot win disturbs no owner), *claims*, *adopts* the most advanced
of the granted journals, replicates it to a majority and commits its own ``claimed``. Only then does it act, so it
never acts on a journal that lacks a committed entry.

- The journal is adopted once per fence, before the first append. A later grant is ignored, because it might lack
  entries acknowledged in between. Starting over takes a new fence.
- Exactly the prefix that ends at the granted (seq, hash) is adopted. If no voter still has it, the claim is lost.
- If that journal names voters that have not granted, their grants are collected and the choice is made again. A
  journal is adopted only when a majority of each of its own voter sets has granted (``voterset``).
- Only acknowledgements under this fence count, one per voter, and only from the owner's ``claimed`` on. That entry
  commits everything before it; copies of older owners' entries commit nothing by themselves.

Messages may be lost, duplicated and reordered; ``Elapsed`` resends unanswered requests. Any number of voters
works, including one. The events and effects are defined in ``proposal``.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from enum import StrEnum
from typing import Final

from bridge.consensus.catchup import DEFAULT_BOUNDS, Bounds, PrefixReader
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
    SendClaim,
    SendPreVote,
)
from bridge.consensus.quorum import Claim, Granted, Refusal, Refused
from bridge.consensus.replication import ReplicationProgress
from bridge.consensus.seal import check_drafts, entries_to_append, has_terminal, opening_kinds
from bridge.consensus.voterset import Voters, VoterSets, all_voters, has_majority
from bridge.errors import BrokenChain
from bridge.journal import NO_FENCE, UNLOADED, Entry, Fence, Kind, genesis, is_bulk, tip_of


class Stage(StrEnum):
    """The progress of a candidate."""

    IDLE = "idle"  # has not started
    ASKING = "asking"  # asks every voter what it would answer to the claim
    CLAIMING = "claiming"  # claims, and claims again if the journal it read names more voters
    READING = "reading"  # reads the most advanced of the granted journals
    ADOPTED = "adopted"  # has the journal and waits for the caller's ``claimed`` entry
    OPENING = "opening"  # has sent ``claimed`` and may not act yet
    OWNING = "owning"  # has committed ``claimed`` and acts as the owner
    LOST = "lost"  # has lost this fence


TRANSITIONS: Final[Mapping[Stage, Mapping[type[Event], tuple[Stage, ...]]]] = {
    Stage.IDLE: {Began: (Stage.ASKING,)},
    Stage.ASKING: {PreVoted: (Stage.CLAIMING, Stage.LOST), Elapsed: ()},
    Stage.CLAIMING: {ClaimAnswered: (Stage.READING, Stage.ADOPTED, Stage.LOST), Elapsed: ()},
    Stage.READING: {PrefixRead: (Stage.ADOPTED, Stage.CLAIMING, Stage.LOST), Elapsed: ()},
    Stage.ADOPTED: {Opened: (Stage.OPENING,)},
    Stage.OPENING: {AppendAnswered: (Stage.OWNING, Stage.LOST), Opened: (), Elapsed: ()},
    Stage.OWNING: {AppendAnswered: (Stage.LOST,), Opened: (), Elapsed: ()},
    Stage.LOST: {},
}
"""The events that each stage handles and the stages they may lead to. All other events are ignored."""


class Proposer:
    """One session's candidacy for one handoff under one fence, and its ownership if it wins.

    All work happens in ``handle``, which takes an event and returns effects. After ``Lost`` it ignores every
    event; another attempt needs a new proposer with a higher fence.

    Args:
        task: the journal's id.
        fence: the fence to claim; its ``n`` must exceed every fence seen on this handoff.
        sets: the voter sets to claim at, taken from any voter's copy of the journal or from placement.
        bounds: size limits of one message.
        lost: voters declared lost (``voterset.without_lost``).

    Attributes:
        stage: the current stage.
        fence: the fence that it claims and writes under.
        log: the adopted journal plus the entries appended since.
        trimmed: the position of the last entry in ``log`` whose body is dropped or unloaded; 0 if there is none.
        committed: the position known to be committed; 0 until this fence's ``claimed`` is.
        ended: the journal has a terminal entry, so no work remains once the seal is committed.
    """

    def __init__(
        self, task: str, fence: Fence, sets: Sequence[Voters], bounds: Bounds = DEFAULT_BOUNDS, lost: Voters = ()
    ) -> None:
        self.task, self.fence, self.stage = task, fence, Stage.IDLE
        self.log: list[Entry] = []
        self.committed, self.ended = 0, False
        self.trimmed = self._trimmed_through = self._unloaded_through = 0
        self._trimmed_kinds: tuple[Kind, ...] = (Kind.CALL,)
        self._newest_fence, self._initial_sets, self.lost = NO_FENCE, tuple(sets), lost
        self._sets = VoterSets(self._initial_sets, lost)
        self._required_sets = self._sets.required_sets(0)
        self._voters = all_voters(self._required_sets)
        self._reported_commit = 0  # highest committed position reported in the grants
        self._promised = fence
        self._grants: dict[str, Granted] = {}
        self._refusals: dict[str, Refused] = {}
        self._prefix = PrefixReader(task, genesis(task), ())
        self._own_from = 0
        self._replication = ReplicationProgress(task, fence, self.log, bounds)

    @property
    def voters(self) -> Voters:
        """The voters whose answers count now; during a change of voters, those of both sets."""
        return self._voters

    @property
    def sets(self) -> tuple[Voters, ...]:
        """The voter sets that must each give a majority for claims, commits and the session's lease."""
        return self._required_sets

    @property
    def is_reconfiguring(self) -> bool:
        """Whether a change of voters is in progress.

        A change is complete once a majority of the new set has confirmed that it is committed. From then on a
        candidate needs only the new set, and the voters that left may be shut down.
        """
        if not self._sets.changed:
            return False
        up_to_date = [
            voter for voter in self._voters if self._replication.confirmed_commit(voter) >= self._sets.since
        ]
        return not has_majority(self._sets.required_sets(self._sets.since), up_to_date)

    def handle(self, event: Event) -> list[Effect]:
        """Processes one event.

        Duplicates and events of another fence or an earlier stage are ignored.

        Returns:
            The effects to carry out, in order.

        Raises:
            InvariantViolation: the caller or a voter broke the protocol.
            BrokenChain: a ``voters`` entry names no valid set, or entries do not link; nothing was appended.
        """
        if type(event) not in TRANSITIONS[self.stage] or self._foreign(event):
            return []
        match event:
            case Began():
                self._newest_fence, self._prefix = event.seen, PrefixReader.verified_prefix(self.task, event.read)
                return self._start_round(Stage.ASKING)
            case PreVoted():
                return self._count_vote(event.voter, event.answer, lambda: self._start_round(Stage.CLAIMING))
            case ClaimAnswered():
                return self._count_vote(event.voter, event.answer, self._choose)
            case PrefixRead():
                self._prefix.add_chunk(event)
                return self._read_on()
            case Opened():
                return self._append(event)
            case AppendAnswered():
                return self._on_append_answer(event)
            case _:
                return self._resend(self._voters if event.voters is None else event.voters)

    def trim(self, through: int) -> None:
        """Drops the bodies of the committed ``call`` entries up to a position, which no rule here reads.

        After ``trim_events``, it drops those of events too.

        The caller must be able to read them back, and must do so before it sends or serves those entries.
        """
        for entry in self.log[self._trimmed_through : min(through, self.committed)]:
            self._trimmed_through = entry.seq
            if entry.kind in self._trimmed_kinds:
                self.log[entry.seq - 1], self.trimmed = entry._replace(body=None), max(self.trimmed, entry.seq)

    def unload(self, through: int) -> None:
        """Like ``trim``, but only for the entries that hold files. It is for an owner that has no local copy."""
        for entry in self.log[self._unloaded_through : min(through, self.committed)]:
            self._unloaded_through = entry.seq
            if is_bulk(entry):
                self.log[entry.seq - 1], self.trimmed = entry._replace(body=UNLOADED), max(self.trimmed, entry.seq)

    def trim_events(self) -> None:
        """Makes ``trim`` drop the bodies of events too, including those before its last position."""
        if Kind.EVENT not in self._trimmed_kinds:
            through, self._trimmed_through = self._trimmed_through, 0
            self._trimmed_kinds = (Kind.CALL, Kind.EVENT)
            self.trim(through)

    def _foreign(self, event: Event) -> bool:
        match event:
            case PreVoted() | ClaimAnswered() | AppendAnswered():
                # A voter outside every set has no vote, and its journal must not be adopted.
                return event.fence != self.fence or event.voter not in self._voters
            case PrefixRead():
                return not self._prefix.awaits(event)
            case _:
                return False

    def _start_round(self, stage: Stage) -> list[Effect]:
        self.stage, self._grants, self._refusals = stage, {}, {}
        return [*self._questions()]

    def _questions(self) -> list[SendPreVote | SendClaim]:
        claim = Claim(self.task, self.fence, self.fence.session, self._newest_fence)
        send = SendPreVote if self.stage is Stage.ASKING else SendClaim
        return [send(voter, claim) for voter in self._voters if voter not in self._grants]

    def _count_vote(self, voter: str, answer: Granted | Refused, won: Callable[[], list[Effect]]) -> list[Effect]:
        if isinstance(answer, Refused):
            return self._on_refusal(voter, answer)
        self._grants[voter] = answer
        self._refusals.pop(voter, None)
        return won() if has_majority(self._required_sets, tuple(self._grants)) else []

    def _on_refusal(self, voter: str, answer: Refused) -> list[Effect]:
        self._promised = max(self._promised, answer.promised)
        if answer.reason is Refusal.PURGED:
            # One tombstone proves that the end is committed, even if the other voters do not know yet.
            return self._lose(answer.reason.value)
        # Any other single refusal is not fatal: a minority may have promised a higher fence to a losing
        # candidate.
        self._refusals[voter] = answer
        self._grants.pop(voter, None)
        rest = tuple(each for each in self._voters if each not in self._refusals)
        return [] if has_majority(self._required_sets, rest) else self._lose(answer.reason.value)

    def _lose(self, reason: str) -> list[Effect]:
        self.stage = Stage.LOST
        return [Lost(reason, self._promised)]

    def _choose(self) -> list[Effect]:
        best = max((granted.tip for granted in self._grants.values()), key=lambda tip: (tip.fence, tip.seq))
        if best != self._prefix.tip or not self._prefix.complete:
            sources = [voter for voter, granted in self._grants.items() if granted.tip == best]
            committed = max(granted.committed for granted in self._grants.values())
            self._prefix = PrefixReader(self.task, best, sources, committed)
        self.stage = Stage.READING
        return self._read_on()

    def _read_on(self) -> list[Effect]:
        if self._prefix.complete:
            return self._adopt(self._prefix.entries)
        return self._lose("prefix_gone") if self._prefix.is_exhausted else [self._prefix.next_request()]

    def _adopt(self, entries: Sequence[Entry]) -> list[Effect]:
        try:
            self._sets = VoterSets(self._initial_sets, self.lost).apply(entries)
        except BrokenChain:
            return self._lose("prefix_gone")
        self._reported_commit = max(granted.committed for granted in self._grants.values())
        self._elect()
        if not has_majority(self._required_sets, tuple(self._grants)):
            self.stage = Stage.CLAIMING
            return [*self._questions()]
        self.log += entries
        self.ended = has_terminal(entries)
        self.trimmed = max((entry.seq for entry in entries if entry.body is UNLOADED), default=0)
        self._refusals = {}
        self.stage = Stage.ADOPTED
        self._prefix = PrefixReader.verified_prefix(self.task, ())  # a second copy would outlive ``trim``
        return [OpenJournal(tuple(entries))]

    def _elect(self) -> None:
        self._required_sets = self._sets.required_sets(max(self._reported_commit, self.committed))
        self._voters = all_voters(self._required_sets)

    def _append(self, event: Opened) -> list[Effect]:
        first = self.stage is Stage.ADOPTED
        head = opening_kinds(self.log) if first else ()
        entries = entries_to_append(tip_of(self.task, self.log), self.fence, event)
        self._sets.check_change(
            entries, max(self._reported_commit, self.committed), owning=self.stage is Stage.OWNING
        )
        self.ended = check_drafts(self.fence, head, [entry.kind for entry in entries], end=self.ended)
        before = len(self.log)
        if self._sets.apply(entries).since > before or first:
            # A voter that returns starts afresh: its answers were ignored while it was outside every set.
            tracked = () if first else self._voters
            self._elect()
            for voter in self._voters:
                if voter not in tracked:
                    self._replication.track(voter, self._grants.get(voter) if first else None)
        self.log += entries
        if not first:
            return [*self._replication.appends_after(self._voters, before, self.committed)]
        self._own_from = before + len(head)
        self.stage = Stage.OPENING
        return [*self._replication.catch_up(self._voters, self.committed)]

    def _on_append_answer(self, event: AppendAnswered) -> list[Effect]:
        voter, answer = event.voter, event.answer
        if isinstance(answer, Refused):
            if answer.reason is not Refusal.GAP:
                return self._on_refusal(voter, answer)
            return [self._replication.gap(voter, answer, self.committed)]
        self._refusals.pop(voter, None)
        self._replication.record_ack(voter, answer)
        effects = self._commit()
        if (effects or self._sets.changed) and not self.is_reconfiguring:
            self._elect()
        return [*effects, *self._replication.follow_up(self._voters, self.committed)]

    def _commit(self) -> list[Effect]:
        before = self.committed
        # Once both sets have committed a change of voters, later entries need only the new set.
        while (commit := self._majority_has()) > self.committed:
            self.committed, self.stage = commit, Stage.OWNING
            self._required_sets = self._sets.required_sets(commit)
        return [Committed(self.committed)] if self.committed > before else []

    def _majority_has(self) -> int:
        shipping = self._replication
        reached = (
            seq
            for seq in shipping.positions(self.committed)
            if has_majority(self._required_sets, shipping.acked_voters(seq))
        )
        commit = next(reached, 0)
        return commit if commit >= self._own_from else 0

    def _resend(self, voters: Voters) -> list[Effect]:
        match self.stage:
            case Stage.ASKING | Stage.CLAIMING:
                return [each for each in self._questions() if each.voter in voters]
            case Stage.READING:
                return [each for each in (self._prefix.next_request(),) if each.voter in voters]
            case _:
                return [
                    *self._replication.catch_up([each for each in self._voters if each in voters], self.committed)
                ]
