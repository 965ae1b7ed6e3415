"""A session forgets old fences, but never writes two journals under one fence."""

from __future__ import annotations

import pytest

from bridge import fences
from bridge.journal import Draft, Fence, Kind
from bridge.quorum import Appended, Granted, Refusal, Refused
from sidecar.errors import StoreError, StoreUnavailable
from tests.contract.cluster import TASK, Candidate, Cluster
from tests.contract.journals import BODY
from tests.contract.test_quorum_voter import until


async def rested(owner: Candidate, task: str = TASK) -> None:
    assert isinstance(await owner.dispatch(task=task), Appended)
    owner.quorum.let_go(task)
    await until(lambda: not owner.quorum.replicators)


async def test_a_long_life_does_not_raise_the_first_fence_of_new_tasks(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fences, "FENCES_KEPT", 3)
    owner = cluster.sidecar("aa")
    for number in range(8):
        await rested(owner, f"t{number}")


async def test_a_fence_that_was_forgotten_is_not_used_again(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await rested(owner)
    refused = await owner.claim(1)
    assert isinstance(refused, Refused)
    assert (refused.reason, refused.promised) == (Refusal.FENCED, Fence(1, "aa"))
    assert isinstance(await owner.write(Kind.CLAIMED), Refused)
    await rested(owner, "other")
    assert isinstance(await owner.dispatch(Draft(Kind.EVENT, BODY), task="other"), Refused)
    assert [len(await cluster.agree(2, task)) for task in (TASK, "other")] == [2, 2]


async def test_a_fence_under_which_something_is_in_doubt_is_never_forgotten(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fences, "FENCES_KEPT", 1)
    await rested(cluster.sidecar("bb"))
    owner = cluster.sidecar("aa")
    assert isinstance(await owner.claim(2), Granted)
    owner.wires[1].dead = owner.wires[2].dead = True
    with pytest.raises(StoreError):
        await owner.write(Kind.CLAIMED)  # one voter has it
    owner.quorum.replicators[TASK].give_up(StoreUnavailable("nobody waits"))
    for wire in owner.wires:
        wire.dead = not wire.dead
    assert isinstance(await owner.claim(2), Refused), "the two others would grant it"
    assert isinstance(await owner.dispatch(task="other"), Appended)  # there is no room for both
    assert isinstance(await owner.claim(2), Refused)


async def test_a_fence_that_one_voter_lacks_is_remembered_for_the_day_that_the_others_are_lost(
    cluster: Cluster,
) -> None:
    await rested(cluster.sidecar("bb"))
    owner = cluster.sidecar("aa")
    owner.wires[2].dead = True
    assert await owner.take() == 2
    owner.replication.lost = lambda _: cluster.names[:2]
    assert owner.quorum.step_back() == [TASK]
    for wire in owner.wires:
        wire.dead = not wire.dead
    assert isinstance(await owner.claim(2), Refused), "what was sent under it may still be on its way"
    assert isinstance(await owner.claim(3), Granted)


async def test_a_dispatch_that_is_repeated_late_does_not_fetch_the_journal(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await rested(owner)
    refused = await owner.dispatch()
    assert isinstance(refused, Refused)
    assert refused.tip.seq == 2
    assert not any("read_prefix" in wire.asked for wire in owner.wires)
