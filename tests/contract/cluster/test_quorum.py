"""Three stores acting as one voter: entries are committed by a majority, under one owner and fence."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import pytest

from bridge.consensus import fences
from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.journal import Draft, Fence, Kind, chain, tip_of
from sidecar.base.errors import StoreError, StoreUnavailable
from sidecar.base.util.host import uptime_ms
from sidecar.cluster.replication.progress import FENCED_MS
from sidecar.testing.processes import wait_for
from tests.contract.support.cluster import TASK, Candidate, Cluster
from tests.contract.support.journals import BODY


async def test_one_voter_of_three_commits_nothing_until_another_returns(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await cluster.agree(2)
    for wire in owner.wires[1:]:
        wire.dead = True
    with pytest.raises(StoreError):
        await owner.write()
    assert len(await cluster.journal(0)) == 2
    assert await owner.quorum.read(TASK, 0, 100) == owner.log[:2]
    owner.wires[1].dead = False
    again = owner.quorum.append_soon(owner.part(2, 3))
    assert await again == Appended(owner.fence, 3, owner.log[2].hash)
    owner.wires[2].dead = False
    owner.quorum.contact(cluster.names[2])
    assert await cluster.agree(3) == owner.log


async def test_one_grant_of_three_does_not_win_a_claim(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    for wire in owner.wires[1:]:
        wire.dead = True
    with pytest.raises(StoreError):
        await owner.dispatch()
    with pytest.raises(StoreError):
        await owner.claim(2)
    assert owner.quorum.replicators == {}


async def test_a_claim_adopts_possibly_committed_entries_and_fences_the_old_owner(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await first.dispatch()
    first.wires[1].dead = first.wires[2].dead = True
    late = first.write()
    await asyncio.sleep(0.05)
    assert not late.done()
    # The entry of which nobody knows whether it is committed stands on the first host alone.
    second.wires[2].dead = True
    granted = await second.claim(2)
    assert isinstance(granted, Granted)
    assert second.log == first.log
    assert isinstance(await second.write(Kind.CLAIMED), Appended)
    first.wires[1].dead = False
    for refused in await asyncio.gather(first.write(), late):
        assert isinstance(refused, Refused)
        assert (refused.reason, refused.promised) == (Refusal.FENCED, Fence(2, "bb"))
    assert isinstance(await first.write(), Refused)
    second.wires[2].dead = False
    second.quorum.contact(cluster.names[2])
    assert await cluster.agree(4) == second.log


async def test_nothing_is_read_as_committed_before_the_claim_is(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await first.dispatch(Draft(Kind.EVENT, BODY))
    granted = await second.claim(2)
    assert isinstance(granted, Granted)
    assert granted.tip.seq == 3
    replicator = second.quorum.replicators[TASK]
    assert (replicator.committed, replicator.owner, second.quorum.owned_replicator(TASK)) == (0, False, None)
    await second.write(Kind.CLAIMED)
    assert second.quorum.owned_replicator(TASK) is replicator
    assert replicator.committed == 4


async def test_a_non_owner_cannot_write(cluster: Cluster) -> None:
    owner, stranger = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await owner.dispatch()
    stranger.log, stranger.fence = list(owner.log), Fence(1, "bb")
    refused = await stranger.write()
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.FENCED
    assert await cluster.agree(2) == owner.log


async def until(true: Callable[[], bool]) -> None:
    async with asyncio.timeout(30):
        while not true():
            await asyncio.sleep(0.01)


# A session forgets old fences, but never writes two journals under one fence.


async def rested(owner: Candidate, task: str = TASK) -> None:
    assert isinstance(await owner.dispatch(task=task), Appended)
    owner.quorum.let_go(task)
    await until(lambda: not owner.quorum.replicators)


async def test_a_long_running_session_does_not_raise_the_first_fence_of_new_tasks(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(fences, "FENCES_MAX", 3)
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
    monkeypatch.setattr(fences, "FENCES_MAX", 1)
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
    owner.replication.lost_voters = lambda _: cluster.names[:2]
    assert owner.quorum.drop_stale_claims() == [TASK]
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


# How long a live, a fenced and a released owner each block other claims.


async def test_a_live_owner_is_not_disturbed_by_a_candidate(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await first.dispatch()
    for said in cluster.said:
        said.living.add("aa")
    refused = await second.claim(2)
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.HELD
    assert "claim" not in second.wires[0].asked
    assert isinstance(await first.write(), Appended)


async def test_a_reclaim_may_wait_while_a_majority_accepts_the_fence(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = cluster.sidecar("aa")
    assert isinstance(await owner.wires[2].claim(Claim(TASK, Fence(1, "bb"), "bb")), Granted)
    assert isinstance(await owner.dispatch(), Appended)
    replicator = owner.quorum.replicators[TASK]
    await wait_for(lambda: replicator.progress.fenced)
    later = uptime_ms() + FENCED_MS + 1
    monkeypatch.setattr(replicator._replication, "now_ms", lambda: later)

    assert owner.quorum.drop_stale_claims(lambda _: True) == []
    assert isinstance(await owner.write(), Appended)
    assert owner.quorum.drop_stale_claims(lambda _: False) == [TASK]


async def test_a_handoff_is_held_if_one_voter_reports_so_and_the_others_are_silent(cluster: Cluster) -> None:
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


async def test_a_live_holder_does_not_block_learning_that_a_task_ended(cluster: Cluster) -> None:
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
    candidate.replication.connected_voters = lambda: cluster.names[:2] if dead else cluster.names
    candidate.wires[2].dead, candidate.wires[2].delay_s = dead, (0.3, 0.3)
    answer = await candidate.claim(2)
    if dead:
        assert isinstance(answer, Refused)
        assert (answer.reason, answer.promised.n) == (Refusal.FENCED, 5)
    else:
        assert isinstance(answer, Granted)


# A sidecar drops a journal from memory as soon as no host needs it.


GIVEN_UP = Draft(Kind.ORPHANED, b'{"reason":"no_agent_here"}')


async def test_a_relinquished_handoff_is_retained_only_until_it_is_released(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch(GIVEN_UP)
    await until(lambda: owner.quorum.replicators[TASK].complete)
    owner.quorum.let_go(TASK)
    await until(lambda: not owner.quorum.replicators)


async def test_an_ended_handoff_is_retained_briefly_for_later_entries(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await owner.write(Kind.COMPLETED)
    await until(lambda: owner.quorum.replicators[TASK].complete)
    owner.quorum.let_go(TASK)
    await asyncio.sleep(0.05)
    assert isinstance(await owner.write(Kind.ANSWERED), Appended)


async def test_a_relinquished_handoff_does_not_wait_for_a_voter_that_follows_the_next_owner(
    cluster: Cluster,
) -> None:
    owner = cluster.sidecar("aa")
    assert isinstance(await owner.dispatch(GIVEN_UP), Appended)
    owner.wires[2].hanging = True  # it has the entries, and the word that they are committed comes too late
    owner.quorum.let_go(TASK)
    await asyncio.sleep(0.05)
    assert owner.quorum.owned_replicator(TASK) is not None, "a voter may still want to hear it"
    assert isinstance(await cluster.locals[2].claim(Claim(TASK, Fence(2, "bb"), "bb")), Granted)
    owner.wires[2].hanging = False
    await until(lambda: not owner.quorum.replicators)


async def test_a_gap_reported_before_an_older_reply_is_still_filled(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb")
    first.wires[2].dead = True
    await first.dispatch()
    second.wires[2].delay_s = (0.2, 0.2)
    assert isinstance(await second.claim(2), Granted)
    second.wires[2].delay_s = (0.0, 0.0)  # its answers to the candidacy are still on their way
    assert isinstance(await second.write(Kind.CLAIMED), Appended)
    second.quorum.let_go(TASK)
    await cluster.agree(3)
    await until(lambda: not second.quorum.replicators)


# Views, message keys and inbox deletions are replicated together with their entries.


def event(owner: Candidate) -> Append:
    before = len(owner.log)
    owner.log += chain(tip_of(TASK, owner.log), owner.fence, 2, [Draft(Kind.EVENT, BODY)])
    return owner.part(before)
