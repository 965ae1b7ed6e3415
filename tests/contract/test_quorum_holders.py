"""How long a live, a fenced and a released owner each block other claims."""

from __future__ import annotations

import asyncio

import pytest

from bridge.journal import Fence, Kind, tip_of
from bridge.quorum import Appended, Claim, Granted, Refusal, Refused
from sidecar.cluster.replication.progress import FENCED_MS
from sidecar.errors import StoreError
from sidecar.store.sqlite.connection import now_ms
from tests.contract.cluster import TASK, Alive, Cluster


async def test_a_living_owner_is_not_disturbed_by_a_candidate(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await first.dispatch()
    for said in cluster.said:
        said.living.add("aa")
    refused = await second.claim(2)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD
    assert "claim" not in second.wires[0].asked
    assert isinstance(await first.write(), Appended)


async def test_a_fenced_owner_that_is_not_fresh_is_to_claim_anew_although_it_has_nothing_to_write(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await cluster.agree(2)
    replicator = owner.quorum.replicators[TASK]
    assert isinstance(await owner.wires[2].claim(Claim(TASK, Fence(2, "bb"), "bb")), Granted)
    tip, start = tip_of(TASK, owner.log), now_ms()
    replicator.progress.answered(cluster.names[2], start, Refused(Refusal.FENCED, Fence(2, "bb"), tip, 2))
    for fresh, lives, needs_new_fence in ((True, True, False), (False, False, False), (False, True, True)):
        monkeypatch.setattr(Alive, "may_act", lambda *_, fresh=fresh: fresh)
        monkeypatch.setattr(Alive, "may_write", lambda *_, lives=lives: lives)
        start += FENCED_MS + 1
        monkeypatch.setattr(replicator._replication, "now_ms", lambda start=start: start)
        assert replicator.needs_new_fence() == needs_new_fence
    assert owner.quorum.step_back() == [TASK]
    assert isinstance(await owner.claim(3), Granted), "above what was promised"


async def test_a_living_holder_whose_fence_is_over_keeps_nobody_off(cluster: Cluster) -> None:
    first, second, third = (cluster.sidecar(f"s{each}", each) for each in range(3))
    await first.dispatch()
    await cluster.agree(2)
    # The second one's claim is on its own host alone, the first one's entries are on all: each lives.
    assert isinstance(await second.claim(2), Granted)
    second.wires[0].dead = second.wires[2].dead = True
    with pytest.raises(StoreError):
        await second.write(Kind.CLAIMED)
    for said in cluster.said:
        said.living.update(("s0", "s1"))
    await asyncio.sleep(0.5)  # its grant has run out
    refused = await third.claim(3)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD
    claim = Claim(TASK, Fence(4, "s2"), "s2", seen=Fence(2, "s1"))
    refused = await third.quorum.claim(claim)
    assert isinstance(refused, Refused | Granted)
    assert third.wires[0].asked["claim"] == 1, "two of three would grant it"


async def test_a_handoff_is_held_where_one_voter_says_so_and_the_others_cannot_tell(cluster: Cluster) -> None:
    """A wish to cancel is then left for the next owner, and not answered with an error."""
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await first.dispatch()
    await cluster.agree(2)
    cluster.said[0].living.add("aa")
    second.wires[2].dead = True
    refused = await second.claim(2)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD
    second.wires[0].dead = True
    with pytest.raises(StoreError, match="no majority"):
        await second.claim(3)


async def test_a_living_holder_keeps_nobody_from_learning_that_it_has_ended(cluster: Cluster) -> None:
    """Its last owner lives and has let go of it: nobody else sends the end to a host that missed it."""
    first, last, late = (cluster.sidecar(f"s{each}", each) for each in range(3))
    await first.dispatch()
    await cluster.agree(2)
    last.wires[2].dead = True
    assert isinstance(await last.claim(2), Granted)
    assert isinstance(await last.write(Kind.CLAIMED), Appended)
    for said in cluster.said:
        said.living.add("s1")
    refused = await late.quorum.claim(Claim(TASK, Fence(3, "s2"), "s2", seen=Fence(1, "s0")))
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD, "it is at work"
    assert isinstance(await last.write(Kind.COMPLETED), Appended)
    while any([len(await cluster.journal(host)) < 4 for host in (0, 1)]):
        await asyncio.sleep(0.01)
    last.quorum.replicators[TASK].give_up(StoreError("no majority answered a claim anew"))
    refused = await late.quorum.claim(Claim(TASK, Fence(4, "s2"), "s2", seen=Fence(2, "s1")))
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD, "who knows of its owner leaves it to him"
    late.fence = Fence(5, "s2")
    assert isinstance(await late.quorum.claim(Claim(TASK, late.fence, "s2", seen=Fence(1, "s0"))), Granted)
    late.log = await late.quorum.read(TASK, 0, 100)
    assert isinstance(await late.write(Kind.CLAIMED), Appended)
    assert await cluster.agree(5) == late.log


@pytest.mark.parametrize("dead", [True, False])
async def test_a_split_vote_waits_for_a_slow_voter_and_not_for_a_dead_one(cluster: Cluster, dead: bool) -> None:
    await cluster.locals[1].claim(Claim(TASK, Fence(5, "rival"), "rival"))
    candidate = cluster.sidecar("b")
    candidate.replication.reached = lambda: cluster.names[:2] if dead else cluster.names
    candidate.wires[2].dead, candidate.wires[2].delay_s = dead, (0.3, 0.3)
    answer = await candidate.claim(2)
    if dead:
        assert isinstance(answer, Refused)
        assert (answer.reason, answer.promised.n) == (Refusal.FENCED, 5)
    else:
        assert isinstance(answer, Granted)
