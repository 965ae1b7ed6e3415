"""A candidate adopts the most advanced of the granted journals."""

import pytest

from bridge.journal import Draft, Entry, Fence, Kind, Tip, chain
from bridge.proposal import (
    Began,
    ClaimAnswered,
    Effect,
    Lost,
    OpenJournal,
    PrefixRead,
    PreVoted,
    ReadPrefix,
)
from bridge.proposer import Proposer, Stage
from tests.unit.test_proposer import ABC, FENCE, OLD, OLD_TIP, OTHER_END, TASK, at, yes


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
def test_what_a_candidate_has_read_is_adopted_only_where_exactly_that_is_granted(
    read: list[Entry], then: Effect
) -> None:
    proposer = Proposer(TASK, FENCE, (ABC,))
    proposer.handle(Began(read=read))
    for voter in "ab":
        proposer.handle(PreVoted(voter, FENCE, yes()))
    assert proposer.handle(ClaimAnswered("a", FENCE, yes())) == []
    assert proposer.handle(ClaimAnswered("b", FENCE, yes())) == [then]


def test_a_grant_after_the_choice_changes_nothing() -> None:
    proposer = at(Stage.READING)
    later = Tip(Fence(1, "s1"), 9, "later")
    assert proposer.handle(ClaimAnswered("c", FENCE, yes(later))) == []
    assert proposer.handle(PrefixRead("c", later, tuple(OLD))) == []
    assert proposer.handle(PrefixRead("a", OLD_TIP, tuple(OLD))) == [OpenJournal(tuple(OLD))]
    assert proposer.handle(PrefixRead("a", OLD_TIP, tuple(OLD))) == []


@pytest.mark.parametrize(
    "gone",
    [None, (), tuple(OLD[1:]), (*OLD[:2], OLD[2]._replace(at=9)), (*OLD[:2], *OTHER_END), (*OLD, *OTHER_END)],
    ids=["none", "nothing", "head", "forged", "another end", "longer"],
)
def test_exactly_that_prefix_or_the_fence_is_abandoned(gone: tuple[Entry, ...] | None) -> None:
    proposer = at(Stage.READING)
    assert proposer.handle(PrefixRead("a", OLD_TIP, gone)) == [ReadPrefix("b", OLD_TIP)]
    assert proposer.handle(PrefixRead("b", OLD_TIP, gone)) == [Lost("prefix_gone", FENCE)]
