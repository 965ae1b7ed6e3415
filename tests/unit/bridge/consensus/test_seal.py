"""An end is final under every later fence, and counts as committed only through a seal."""

import pytest

from bridge.consensus.proposal import Opened
from bridge.consensus.proposer import Proposer, Stage
from bridge.consensus.seal import AFTER_END, check_drafts, has_terminal, opening_kinds
from bridge.errors import InvariantViolation
from bridge.journal import Draft, Fence, Kind, chain, genesis
from tests.unit.bridge.support.quorum_world import TASK, World

ABC = ("a", "b", "c")
FENCE = Fence(2, "s2")


@pytest.mark.parametrize("kind", [kind for kind in Kind if kind not in AFTER_END])
def test_nothing_that_a_client_could_see_follows_an_end(kind: Kind) -> None:
    for head in ((), (Kind.CLAIMED,)):
        with pytest.raises(InvariantViolation):
            check_drafts(FENCE, head, [*head, kind], end=True)
        with pytest.raises(InvariantViolation):
            check_drafts(FENCE, head, [*head, Kind.FAILED, kind], end=False)


def test_the_entries_that_a_fence_may_append() -> None:
    assert not check_drafts(FENCE, opening_kinds(()), [Kind.DISPATCHED, Kind.CLAIMED, Kind.EVENT], end=False)
    assert check_drafts(FENCE, (), [Kind.EVENT, Kind.REPLY, *AFTER_END], end=False)
    journal = chain(genesis(TASK), Fence(1, "s1"), 1, [Draft(Kind.DISPATCHED, b"{}"), Draft(Kind.CANCELED, b"{}")])
    assert (has_terminal(journal[:1]), has_terminal(journal)) == (False, True)
    assert check_drafts(FENCE, opening_kinds(journal), [Kind.CLAIMED, *AFTER_END], end=True)
    with pytest.raises(InvariantViolation):
        check_drafts(FENCE, (), [Kind.CLAIMED], end=False)
    with pytest.raises(InvariantViolation):
        check_drafts(FENCE, opening_kinds(journal), [Kind.EVENT], end=True)


def only(world: World, *names: str) -> None:
    """Deliver to these voters; what goes to the others is lost."""
    while world.network:
        message = world.network.pop(0)
        if message.to in ("", *names):
            message.arrive()
        world.check()


def ended_on_a_minority() -> World:
    """The first owner's end is on ``a`` alone; the second, which cancels, has its ``claimed`` on ``b`` alone."""
    world = World(ABC)
    first = world.stand(1)
    world.run()
    world.offer(first, Kind.COMPLETED)
    only(world, "a")
    world.now_ms += 1_000
    second = world.stand(2)
    while second.stage is not Stage.OPENING:
        message = world.network.pop(0)
        if message.to != "a":
            message.arrive()
    world.offer(second, Kind.CANCELED)
    only(world, "b")
    assert [disk.entries[-1].kind for disk in world.disks.values()] == [Kind.COMPLETED, Kind.CANCELED, Kind.EVENT]
    world.now_ms += 1_000
    return world


def opened(world: World, n: int, *names: str) -> Proposer:
    candidate = world.stand(n)
    while candidate.stage is not Stage.OPENING:
        message = world.network.pop(0)
        if message.to in ("", *names):
            message.arrive()
    return candidate


def test_an_adopted_end_is_sealed_and_only_then_shown() -> None:
    world = ended_on_a_minority()
    third = opened(world, 3, "a", "c")
    assert third.ended
    assert [entry.kind for entry in third.log[-2:]] == [Kind.COMPLETED, Kind.CLAIMED]
    # Its copy on a second voter would be a majority, if copies of older fences counted.
    assert max(world.shown) == 3
    only(world, "a", "c")
    assert world.shown[4].kind is Kind.COMPLETED
    with pytest.raises(InvariantViolation):
        third.handle(Opened(1, [Draft(Kind.EVENT, b"{}")]))
    world.now_ms += 1_000
    # The one that still has the canceled end has a newer fence than the completed one: the seal outranks it.
    last = opened(world, 4, "b", "c")
    only(world, "b", "c")
    assert last.stage is Stage.OWNING
    assert [entry.kind for entry in last.log[3:]] == [Kind.COMPLETED, Kind.CLAIMED, Kind.CLAIMED]


@pytest.mark.parametrize(("quorum", "end"), [("ab", Kind.CANCELED), ("bc", Kind.CANCELED), ("ac", Kind.COMPLETED)])
def test_after_a_failed_candidate_any_quorum_agrees_on_one_end(quorum: str, end: Kind) -> None:
    world = ended_on_a_minority()
    opened(world, 3, "a", "c")
    world.network.clear()  # it dies before anything of it is written
    world.now_ms += 1_000
    fourth = opened(world, 4, *quorum)
    only(world, *quorum)
    assert fourth.stage is Stage.OWNING
    assert [entry.kind for entry in world.shown.values()][-2:] == [end, Kind.CLAIMED]
    owner = world.heal()
    assert owner.stage is Stage.OWNING
    assert {disk.view.tip.hash for disk in world.disks.values()} == {owner.log[-1].hash}
    assert [entry.kind for entry in owner.log].count(end) == 1
