import pytest

from bridge.consensus.proposal import (
    AppendAnswered,
    Began,
    ClaimAnswered,
    Committed,
    Effect,
    Lost,
    Opened,
    OpenJournal,
    PrefixRead,
    PreVoted,
    ReadPrefix,
    SendClaim,
    SendPreVote,
)
from bridge.consensus.proposer import Proposer, Stage
from bridge.consensus.quorum import Appended, Claim, Granted, Refusal, Refused
from bridge.errors import InvariantViolation
from bridge.journal import NO_FENCE, Draft, Entry, Fence, Kind, Tip, chain, genesis, tip_of

TASK = "t"
ABC = ("a", "b", "c")
FENCE = Fence(2, "s2")
CLAIM = Claim(TASK, FENCE, "s2")
EMPTY = genesis(TASK)
OLD = chain(EMPTY, Fence(1, "s1"), 1, [Draft(kind, b"{}") for kind in (Kind.DISPATCHED, Kind.CLAIMED, Kind.EVENT)])
OLD_TIP = tip_of(TASK, OLD)
OTHER_END = chain(tip_of(TASK, OLD[:2]), Fence(1, "s1"), 1, [Draft(Kind.INPUT, b"{}")])
CLAIMED = Opened(5, [Draft(Kind.CLAIMED, b"{}")])
DISPATCH = Opened(5, [Draft(Kind.DISPATCHED, b"{}"), Draft(Kind.CLAIMED, b"{}")])


def no(reason: Refusal, promised: Fence = NO_FENCE, committed: int = 0) -> Refused:
    return Refused(reason, promised, EMPTY, committed)


def yes(tip: Tip = OLD_TIP, committed: int = 0) -> Granted:
    return Granted(tip, committed)


def at(stage: Stage, *, voters: tuple[str, ...] = ABC, tip: Tip = OLD_TIP) -> Proposer:
    """A proposer that has come this far with the first voters' help."""
    proposer = Proposer(TASK, FENCE, (voters,))
    helping = voters[: len(voters) // 2 + 1]
    proposer.handle(Began())
    if stage is not Stage.ASKING:
        for voter in helping:
            proposer.handle(PreVoted(voter, FENCE, yes(tip)))
    if stage not in (Stage.ASKING, Stage.CLAIMING):
        for voter in helping:
            proposer.handle(ClaimAnswered(voter, FENCE, yes(tip)))
    if stage in (Stage.ADOPTED, Stage.OPENING) and tip.seq:
        proposer.handle(PrefixRead("a", tip, tuple(OLD)))
    if stage is Stage.OPENING:
        proposer.handle(CLAIMED if tip.seq else DISPATCH)
    assert proposer.stage is stage
    return proposer


def ack(proposer: Proposer, voter: str, seq: int) -> list[Effect]:
    entry = proposer.log[seq - 1]
    known = seq if proposer.voters == (voter,) else 0  # an only voter has committed what it has written
    return proposer.handle(AppendAnswered(voter, proposer.fence, Appended(proposer.fence, seq, entry.hash, known)))


def test_a_candidate_claims_only_after_a_successful_pre_vote() -> None:
    proposer = Proposer(TASK, FENCE, (ABC,))
    assert proposer.handle(Began()) == [SendPreVote(voter, CLAIM) for voter in ABC]
    assert proposer.handle(Began()) == []
    assert proposer.handle(PreVoted("a", FENCE, yes())) == []
    assert proposer.handle(PreVoted("a", FENCE, yes())) == []
    assert proposer.handle(PreVoted("b", Fence(1, "s2"), yes())) == []
    assert proposer.handle(PreVoted("c", FENCE, yes())) == [SendClaim(voter, CLAIM) for voter in ABC]


def test_claims_carry_the_newest_seen_fence() -> None:
    proposer, claim = Proposer(TASK, FENCE, (ABC,)), Claim(TASK, FENCE, FENCE.session, Fence(1, "s8"))
    assert proposer.handle(Began(Fence(1, "s8"))) == [SendPreVote(voter, claim) for voter in ABC]
    proposer.handle(PreVoted("a", FENCE, yes()))
    assert proposer.handle(PreVoted("c", FENCE, yes())) == [SendClaim(voter, claim) for voter in ABC]


def test_copies_under_an_older_fence_never_count() -> None:
    proposer = at(Stage.OPENING)
    assert [
        effect for effect in ack(proposer, "a", 3) + ack(proposer, "b", 3) if isinstance(effect, Committed)
    ] == []
    assert ack(proposer, "a", 4) == []
    effects = ack(proposer, "b", 4)
    assert effects[0] == Committed(4)
    assert proposer.stage is Stage.OWNING


def test_an_owner_is_lost_when_no_majority_can_follow_it() -> None:
    proposer = at(Stage.OPENING)
    newer = Fence(5, "s5")
    assert proposer.handle(AppendAnswered("a", FENCE, no(Refusal.FENCED, newer))) == []
    assert proposer.handle(AppendAnswered("a", Fence(1, "s1"), no(Refusal.FENCED, newer))) == []
    assert proposer.handle(AppendAnswered("c", FENCE, no(Refusal.PURGED, newer))) == [Lost("purged", newer)]


@pytest.mark.parametrize(
    "wrong", [Appended(Fence(1, "s1"), 4, "right"), Appended(FENCE, 4, "another"), Appended(FENCE, 99, "right")]
)
def test_an_acknowledgement_of_something_else_stops_the_process(wrong: Appended) -> None:
    proposer = at(Stage.OPENING)
    right = proposer.log[3].hash
    answer = Appended(wrong.fence, wrong.seq, right if wrong.hash == "right" else wrong.hash)
    with pytest.raises(InvariantViolation):
        proposer.handle(AppendAnswered("a", FENCE, answer))


# A candidate adopts the most advanced of the granted journals.


def test_the_most_advanced_granted_journal_is_adopted_by_fence_then_position() -> None:
    for tips, best in [
        ([Tip(Fence(1, "s"), 9, "x"), Tip(Fence(2, "r"), 3, "y")], "b"),
        ([Tip(Fence(2, "r"), 4, "x"), Tip(Fence(2, "r"), 3, "y")], "a"),
    ]:
        proposer = at(Stage.CLAIMING)
        proposer.handle(ClaimAnswered("a", FENCE, yes(tips[0])))
        assert proposer.handle(ClaimAnswered("b", FENCE, yes(tips[1]))) == [
            ReadPrefix(best, tips["ab".index(best)])
        ]


@pytest.mark.parametrize(
    ("read", "then"),
    [
        (OLD, OpenJournal(tuple(OLD))),
        (OLD[:2], ReadPrefix("a", OLD_TIP)),
        ([*OLD[:2], *OTHER_END], ReadPrefix("a", OLD_TIP)),
        ([*OLD, *chain(OLD_TIP, Fence(1, "s1"), 1, [Draft(Kind.EVENT, b"{}")])], ReadPrefix("a", OLD_TIP)),
    ],
    ids=["the same", "shorter", "another end", "longer"],
)
def test_a_prefix_is_adopted_only_if_exactly_its_tip_is_granted(read: list[Entry], then: Effect) -> None:
    proposer = Proposer(TASK, FENCE, (ABC,))
    proposer.handle(Began(read=read))
    for voter in "ab":
        proposer.handle(PreVoted(voter, FENCE, yes()))
    assert proposer.handle(ClaimAnswered("a", FENCE, yes())) == []
    assert proposer.handle(ClaimAnswered("b", FENCE, yes())) == [then]


@pytest.mark.parametrize(
    "gone",
    [None, (), tuple(OLD[1:]), (*OLD[:2], OLD[2]._replace(at=9)), (*OLD[:2], *OTHER_END), (*OLD, *OTHER_END)],
    ids=["none", "nothing", "head", "forged", "another end", "longer"],
)
def test_exactly_that_prefix_or_the_fence_is_abandoned(gone: tuple[Entry, ...] | None) -> None:
    proposer = at(Stage.READING)
    assert proposer.handle(PrefixRead("a", OLD_TIP, gone)) == [ReadPrefix("b", OLD_TIP)]
    assert proposer.handle(PrefixRead("b", OLD_TIP, gone)) == [Lost("prefix_gone", FENCE)]


# ``proposer.TRANSITIONS`` lists exactly the transitions that candidates make.
