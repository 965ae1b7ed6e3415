"""Voter changes: what each set may do alone, which hosts learn of the change, and crashes during it."""

import pytest

from bridge.consensus.proposer import Proposer, Stage
from bridge.journal import Kind
from tests.unit.bridge.support.quorum_world import World

ABC, DEF = ("a", "b", "c"), ("d", "e", "f")


def owned(names: tuple[str, ...] = ABC) -> tuple[World, Proposer]:
    world = World(names)
    owner = world.stand(1)
    world.run()
    assert owner.stage is Stage.OWNING
    return world, owner


def only(world: World, *names: str) -> None:
    """Deliver to these voters; what goes to the others is lost."""
    while world.network:
        message = world.network.pop(0)
        if message.to in ("", *names):
            message.arrive()
        world.check()


@pytest.mark.parametrize("reached", [("a", "b", "c"), ("d", "e", "f"), ("a", "d", "e", "f"), ("a", "b", "c", "d")])
def test_neither_set_alone_commits_a_change_or_anything_behind_it(reached: tuple[str, ...]) -> None:
    world, owner = owned()
    world.change(owner, *DEF)
    world.offer(owner, Kind.EVENT)
    only(world, *reached)
    assert owner.committed == 3
    assert owner.is_reconfiguring
    assert owner.sets == (ABC, DEF)
    world.elapse(owner)
    world.run()
    assert owner.committed == 5
    assert not owner.is_reconfiguring
    assert (owner.voters, owner.sets) == (DEF, (DEF,))


def test_after_the_change_the_new_set_decides_alone() -> None:
    world, owner = owned()
    world.change(owner, *DEF)
    world.run()
    assert {world.disks[name].view.committed for name in DEF} == {4}
    world.offer(owner, Kind.EVENT)
    assert {message.to for message in world.network} == set(DEF)
    only(world, "e", "f")
    assert owner.committed == 5


def test_a_candidate_with_an_old_idea_of_the_voters_collects_the_new_ones_and_adopts_from_them() -> None:
    world, owner = owned()
    world.change(owner, *DEF)
    world.run()
    world.offer(owner, Kind.EVENT)
    world.run()
    assert owner.committed == 5
    assert max(len(world.disks[name].entries) for name in ABC) == 4
    world.now_ms += 1_000
    late = world.stand(2, ABC)
    only(world, *ABC)
    assert late.stage.value == "claiming"
    assert late.log == []
    world.elapse(late)
    world.run()
    assert late.stage is Stage.OWNING
    assert late.log[:5] == owner.log


def test_an_adopted_change_not_known_to_be_committed_needs_both_sets() -> None:
    world, owner = owned()
    world.change(owner, *DEF)
    only(world, "a", "d")
    world.now_ms += 1_000
    late = world.stand(2, ABC)
    only(world, "a", "b", "d")
    assert late.stage.value == "claiming"
    assert late.voters == (*ABC, *DEF)
    world.elapse(late)
    only(world, "a", "b", "d", "e")
    assert late.stage is Stage.OWNING
    assert late.committed == 6
    assert [entry.kind for entry in late.log[3:]] == [Kind.VOTERS, Kind.CLAIMED, Kind.EVENT]
    assert not late.is_reconfiguring


def test_a_voter_that_returns_is_sent_what_it_missed() -> None:
    world, owner = owned()
    world.change(owner, "a", "b", "d")
    only(world, "a", "b", "d")  # for the owner, an append to c stays in flight
    assert owner.voters == ("a", "b", "d")
    world.offer(owner, Kind.EVENT)
    world.change(owner, *ABC)
    world.run()
    assert [world.disks[name].view.committed for name in ABC] == [6, 6, 6]
