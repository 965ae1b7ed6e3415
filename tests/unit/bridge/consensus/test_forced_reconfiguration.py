"""Forced removal of voters: when it is accepted, and what continues without them."""

from itertools import combinations

import pytest

from bridge.consensus.forced_reconfiguration import Objection, objection
from bridge.consensus.proposal import Began, Opened
from bridge.consensus.proposer import Proposer, Stage
from bridge.consensus.voterset import has_majority, without_lost
from bridge.journal import Draft, Fence, Kind
from bridge.jsontext import write
from tests.unit.bridge.support.quorum_world import TASK, World

ABC, FIVE = ("a", "b", "c"), tuple("abcde")


@pytest.mark.parametrize(
    ("members", "lost", "heard", "why"),
    [
        (ABC, "bc", "a", None),
        (ABC, "abc", "", Objection.NONE_LEFT),
        (ABC, "bc", "ab", Objection.STILL_ANSWERS),
        (ABC, "c", "ab", Objection.MAJORITY_ANSWERS),
        (ABC, "b", "a", Objection.NO_MAJORITY),  # "c" may be there, and with "a" it is a majority
        (ABC, "", "a", Objection.NO_MAJORITY),
        (FIVE, "cde", "ab", None),
        (FIVE, "cde", "a", Objection.NO_MAJORITY),
        (FIVE, "bcde", "a", None),
        (("a", "b"), "b", "a", None),
        (ABC, "bc", "ax", None),
    ],
)
def test_when_a_forced_change_is_accepted(
    members: tuple[str, ...], lost: str, heard: str, why: Objection | None
) -> None:
    assert objection(members, lost, heard) is why


def test_two_that_know_of_the_same_lost_never_win_without_each_other() -> None:
    for size in range(6):
        for lost in combinations(FIVE, size):
            for three in combinations(FIVE, 3):
                (needed,) = without_lost((three,), lost)
                wins = [yes for n in range(6) for yes in combinations(FIVE, n) if has_majority((needed,), yes)]
                assert all({*one} & {*two} for one in wins for two in wins), (three, lost)


def test_a_handoff_continues_with_the_surviving_voters_entries() -> None:
    world = World(ABC)
    owner = world.stand(1)
    world.run()
    assert owner.stage is Stage.OWNING
    world.offer(owner, Kind.EVENT)
    world.run()
    shown = owner.log
    world.now_ms += 1_000
    late = Proposer(TASK, Fence(2, "late"), (ABC,), lost=("b", "c"))
    world.candidates.append(late)
    world.tell(late, Began())
    while world.network:
        message = world.network.pop(0)
        assert message.to in ("", "a"), "who never votes again is not asked"
        message.arrive()
    assert late.stage is Stage.OWNING
    assert late.log[: len(shown)] == shown
    assert late.sets == (("a",),)
    body = write({"voters": ["a"], "lost": ["b", "c"], "forced": "ada"})
    world.tell(late, Opened(1, [Draft(Kind.VOTERS, body)]))
    world.run()
    assert late.committed == len(late.log)
    assert not late.is_reconfiguring


def test_a_set_that_is_not_wholly_lost_is_still_required() -> None:
    """Of a set that keeps its majority nothing is left out: what any two of it have is still found."""
    late = Proposer(TASK, Fence(2, "late"), (ABC, ("c", "d", "e")), lost=("c",))
    assert late.sets == (ABC, ("c", "d", "e"))
