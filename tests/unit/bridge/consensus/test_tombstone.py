"""A purged handoff stays finished, however stale the other voters are."""

import pytest

from bridge.consensus.proposal import Lost
from bridge.consensus.proposer import Stage
from bridge.consensus.quorum import (
    Append,
    Claim,
    Refusal,
    Refused,
    VoterView,
    decide_append,
    decide_claim,
    decide_dispatch,
)
from bridge.consensus.tombstone import decide_purge, tombstone_in
from bridge.journal import Draft, Fence, Kind, Tip, chain, genesis
from tests.unit.bridge.support.quorum_world import TASK, World

ABC = ("a", "b", "c")
TIP = Tip(Fence(1, "s1"), 4, "hash")
ENDED = VoterView(Fence(2, "s2"), TIP, 4, Fence(2, "s2"), 500)


@pytest.mark.parametrize(("terminal_seq", "committed"), [(0, 4), (4, 3), (2, 1)])
def test_only_a_committed_terminal_may_be_purged(terminal_seq: int, committed: int) -> None:
    assert decide_purge(ENDED._replace(committed=committed), TASK, terminal_seq) is None


def test_a_tombstone_refuses_claims_appends_and_dispatches_and_shows_itself() -> None:
    purged = decide_purge(ENDED, TASK, 3)
    assert purged is not None
    view, stone = purged
    new = Fence(9, "s9")
    first = chain(genesis(TASK), new, 1, [Draft(Kind.DISPATCHED, b"{}")])
    append = Append(TASK, new, 0, genesis(TASK).hash, first, 0)
    for answer in (
        decide_claim(view, Claim(TASK, new, "s9"), holder_blocks=False, now_ms=9_000),
        decide_append(view, append, lambda _: None, voters=3),
        decide_dispatch(view, append, lambda _: None, voters=3),
    ):
        assert isinstance(answer, Refused)
        assert tombstone_in(TASK, answer) == stone
    assert tombstone_in(TASK, Refused(Refusal.FENCED, new, TIP, 4)) is None


def finished() -> World:
    """A handoff that ended while one voter was away."""
    world = World(ABC)
    owner = world.stand(1)
    world.run(away="c")
    world.offer(owner, Kind.COMPLETED)
    world.run(away="c")
    assert owner.committed == 4
    world.now_ms += 1_000
    return world


def test_a_voter_without_the_end_and_a_tombstone_do_not_begin_the_task_again() -> None:
    world = finished()
    assert world.purge("a")
    assert not world.purge("c")
    late = world.stand(2)
    world.run(away="b")
    assert late.stage is Stage.LOST
    assert late.log == []
    assert world.lost == [Lost("purged", Fence(2, "s1"))]
