"""A voter that has lost its promises has a new identity."""

import pytest

from bridge.consensus.proposal import Elapsed
from bridge.consensus.proposer import Stage
from bridge.consensus.voterid import VoterFile, resolve_identity
from tests.unit.bridge.support.quorum_world import World

ABC = ("a", "b", "c")


@pytest.mark.parametrize(
    ("stored", "restored", "id_"),
    [
        (VoterFile("v1", "here"), False, "v1"),
        (None, False, "v2"),
        (VoterFile("v1", "there"), False, "v2"),
        (VoterFile("v1", "here"), True, "v2"),
    ],
    ids=["same", "empty", "copied", "restored in place"],
)
def test_only_the_very_file_keeps_its_id(stored: VoterFile | None, restored: bool, id_: str) -> None:
    assert resolve_identity(stored, "here", "v2", restored=restored) == VoterFile(id_, "here")


def test_an_emptied_voter_cannot_help_to_lose_entries() -> None:
    world = World(ABC)
    owner = world.stand(1)
    world.run(away="c")
    assert owner.committed == 3
    world.wipe("b", "b2")
    world.now_ms += 1_000
    late = world.stand(2)
    world.run(away="a")  # only b, which has lost everything, and c, which never had anything
    world.tell(late, Elapsed())
    world.run(away="a")
    assert late.stage is Stage.ASKING
    assert late.log == []
    run_again = world.stand(3)
    world.run()
    assert run_again.stage is Stage.OWNING
    assert run_again.log[:3] == owner.log[:3]
