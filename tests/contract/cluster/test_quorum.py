"""Three stores acting as one voter: entries are committed by a majority, under one owner and fence."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from dataclasses import replace

import pytest

from bridge.consensus import fences
from bridge.consensus.quorum import Append, Appended, Claim, Granted, Refusal, Refused
from bridge.errors import InvariantViolation
from bridge.journal import Draft, Fence, Kind, chain, tip_of, verify
from sidecar.cluster.replication.progress import FENCED_MS
from sidecar.errors import StoreError, StoreUnavailable
from sidecar.records import KeyRow
from sidecar.testing.processes import wait_for
from sidecar.util.host import uptime_ms
from tests.contract.support.cluster import TASK, Alive, Candidate, Cluster
from tests.contract.support.journals import BODY, view_of


async def test_a_dispatch_is_answered_at_a_majority_and_reaches_every_host(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    answer = await owner.dispatch(Draft(Kind.EVENT, BODY))
    assert answer == Appended(Fence(1, "aa"), 3, owner.log[-1].hash)
    journal = await cluster.agree(3)
    assert journal == owner.log
    assert verify(TASK, journal).seq == 3


async def test_an_append_is_committed_by_two_of_three_and_readable_everywhere(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    owner.wires[2].dead = True
    assert isinstance(await owner.dispatch(), Appended)
    answers = await asyncio.gather(*(owner.write() for _ in range(20)))
    assert all(isinstance(answer, Appended) for answer in answers)
    assert await owner.quorum.read(TASK, 0, 100) == owner.log
    assert len(await cluster.journal(2)) == 0
    owner.wires[2].dead = False
    owner.quorum.contact(cluster.names[2])
    assert await cluster.agree(22) == owner.log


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


async def test_a_repeated_dispatch_is_answered_again_and_anothers_is_refused(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    one = await first.dispatch()
    again = await first.quorum.dispatch(first.part(0), None)  # type: ignore[arg-type]
    assert again == one
    two = await second.dispatch()
    assert isinstance(two, Refused)
    assert (two.reason, two.tip.seq) == (Refusal.FENCED, 2)
    three = await second.dispatch(n=2)
    assert isinstance(three, Refused)
    assert three.tip.seq == 2
    assert isinstance(await first.write(), Appended), "who dispatches does not disturb who owns"


async def test_a_session_never_claims_one_fence_twice(cluster: Cluster) -> None:
    first = cluster.sidecar("aa")
    await first.dispatch()
    refused = await first.claim(1)
    assert isinstance(refused, Refused)
    assert (refused.reason, refused.promised) == (Refusal.FENCED, Fence(1, "aa"))
    assert isinstance(await first.claim(2), Granted)
    await first.write(Kind.CLAIMED)
    assert isinstance(await first.claim(2), Refused)


async def test_an_append_that_was_not_answered_may_be_offered_again_and_is_written_once(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    first = owner.write(count=2)
    same = owner.quorum.append_soon(owner.part(2))
    longer = owner.quorum.append_soon(owner.part(2))
    assert await first == await same == await longer
    once_more = await owner.quorum.append_soon(owner.part(2))
    assert once_more == await first
    assert await cluster.agree(4) == owner.log


async def test_a_non_contiguous_append_is_a_gap_and_changes_nothing(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await owner.write(count=3)
    right = list(owner.log)
    ahead = owner.part(5)
    owner.log = owner.log[:2]
    owner.write(body=b'{"another":3}')
    other, behind = owner.part(2), owner.part(3)
    owner.log = right
    for append in (replace(ahead, after_seq=9), other, behind):
        refused = await owner.quorum.append_soon(append)
        assert isinstance(refused, Refused)
        assert refused.reason is Refusal.GAP
    assert isinstance(await owner.write(), Appended)
    assert await cluster.agree(6) == owner.log


async def test_a_non_owner_cannot_write(cluster: Cluster) -> None:
    owner, stranger = cluster.sidecar("aa"), cluster.sidecar("bb", 1)
    await owner.dispatch()
    stranger.log, stranger.fence = list(owner.log), Fence(1, "bb")
    refused = await stranger.write()
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.FENCED
    assert await cluster.agree(2) == owner.log


async def test_an_illegal_entry_raises_and_is_not_written(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    right = list(owner.log)
    with pytest.raises(InvariantViolation):
        await owner.write(Kind.CLAIMED)
    owner.log = right
    assert isinstance(await owner.write(), Appended)


async def test_closing_a_voter_releases_its_waiters(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    for wire in owner.wires:
        wire.hanging = True
    waiting = owner.write()
    await asyncio.sleep(0)
    owner.quorum.close()
    with pytest.raises(StoreError):
        await waiting
    with pytest.raises(StoreError):
        await owner.claim(2)


async def test_an_ended_handoff_is_evicted_once_fully_replicated(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    owner.replication.linger_s = 0.05
    await owner.dispatch()
    owner.wires[2].dead = True
    await owner.write(Kind.COMPLETED)
    await asyncio.sleep(0.2)
    assert owner.quorum.owned_replicator(TASK) is not None, "a voter does not have its end"
    owner.wires[2].dead = False
    owner.quorum.contact(cluster.names[2])
    assert isinstance(await owner.write(Kind.ANSWERED, body=b"{}"), Appended)
    await until(lambda: not owner.quorum.replicators)
    assert await cluster.agree(4) == owner.log
    refused = await owner.write(Kind.ANSWERED, body=b"{}")
    assert isinstance(refused, Refused)
    assert refused.reason is Refusal.FENCED


async def test_an_idle_handoff_is_evicted_and_reclaimed_by_its_own_session(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    writing = owner.write()
    owner.quorum.let_go(TASK)
    assert isinstance(await writing, Appended)
    await until(lambda: not owner.quorum.replicators)
    for said in cluster.said:
        said.living.add("aa")
    assert isinstance(await owner.claim(2), Granted)
    assert isinstance(await owner.write(Kind.CLAIMED), Appended)
    owner.quorum.let_go(TASK)
    more = owner.write()
    assert isinstance(await more, Appended)
    await asyncio.sleep(0.05)
    assert owner.quorum.owned_replicator(TASK) is not None, "the owner has a replicator again"
    assert await cluster.agree(5) == owner.log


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


async def test_a_stale_fenced_owner_must_reclaim_even_with_nothing_to_write(
    cluster: Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await cluster.agree(2)
    replicator = owner.quorum.replicators[TASK]
    assert isinstance(await owner.wires[2].claim(Claim(TASK, Fence(2, "bb"), "bb")), Granted)
    tip, start = tip_of(TASK, owner.log), uptime_ms()
    replicator.progress.record_reply(cluster.names[2], start, Refused(Refusal.FENCED, Fence(2, "bb"), tip, 2))
    for fresh, lives, needs_new_fence in ((True, True, False), (False, False, False), (False, True, True)):
        monkeypatch.setattr(Alive, "may_act", lambda *_, fresh=fresh: fresh)
        monkeypatch.setattr(Alive, "may_write", lambda *_, lives=lives: lives)
        start += FENCED_MS + 1
        monkeypatch.setattr(replicator._replication, "now_ms", lambda start=start: start)
        assert replicator.needs_new_fence() == needs_new_fence
    assert owner.quorum.drop_stale_claims(lambda _: True) == [TASK], "without a majority, it cannot wait"
    assert isinstance(await owner.claim(3), Granted), "above what was promised"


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


async def test_a_live_holder_with_a_superseded_fence_blocks_no_claim(cluster: Cluster) -> None:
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


KEY = KeyRow("h", 0, TASK, "i", False)


def event(owner: Candidate) -> Append:
    before = len(owner.log)
    owner.log += chain(tip_of(TASK, owner.log), owner.fence, 2, [Draft(Kind.EVENT, BODY)])
    return owner.part(before)


async def until_shown(cluster: Cluster, state: str, hosts: tuple[int, ...] = (0, 1, 2)) -> None:
    async with asyncio.timeout(30):
        for host in hosts:
            while (view := await cluster.stores[host].view(TASK)) is None or view.task_state != state:
                await asyncio.sleep(0.01)


async def test_a_row_is_shown_at_every_host_and_only_once_it_is_committed(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await until_shown(cluster, "TASK_STATE_WORKING")
    for wire in owner.wires[1:]:
        wire.hanging = True
    waiting = owner.quorum.append_soon(event(owner), view_of(TASK, task_state="later"))
    await asyncio.sleep(0.1)
    before = await cluster.stores[0].view(TASK)
    assert before is not None
    assert before.task_state == "TASK_STATE_WORKING"
    for wire in owner.wires:
        wire.hanging = False
    await waiting
    replicator = owner.quorum.owned_replicator(TASK)
    assert replicator is not None
    assert replicator.pending_metadata.view == view_of(TASK, task_state="later")
    await until_shown(cluster, "later")


async def test_a_row_goes_to_a_voter_once_and_the_newest_only(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa", answer_s=5)
    await owner.dispatch()
    answers = [
        owner.quorum.append_soon(event(owner), view_of(TASK, task_state=f"state {each}")) for each in range(200)
    ]
    await asyncio.gather(*answers)
    await until_shown(cluster, "state 199")
    for wire in owner.wires:
        rows = [
            append_metadata.view.task_state
            for _, append_metadata in wire.appends
            if append_metadata.view is not None
        ]
        assert len(rows) == len(set(rows))
        assert len(rows) < 100
        assert all(
            append_metadata.view_seq <= append.committed
            for append, append_metadata in wire.appends
            if append_metadata.view
        )


async def test_a_view_whose_append_was_lost_is_resent(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await until_shown(cluster, "TASK_STATE_WORKING")
    owner.wires[2].dead = True
    await owner.quorum.append_soon(event(owner), view_of(TASK, task_state="later"))
    await until_shown(cluster, "later", (0, 1))
    await asyncio.sleep(0.05)
    owner.wires[2].dead = False
    owner.quorum.contact(cluster.names[2])
    await until_shown(cluster, "later")


async def test_a_view_sent_with_a_non_contiguous_append_is_resent(cluster: Cluster) -> None:
    """A voter that was away when its owner claimed refuses what it is sent first, and the row with it."""
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await until_shown(cluster, "TASK_STATE_WORKING")
    owner.wires[2].dead = True
    await owner.quorum.append_soon(event(owner), view_of(TASK, task_state="missed"))
    successor = cluster.sidecar("bb", host=1)
    successor.wires[2].dead = True
    await successor.take()
    await successor.quorum.append_soon(event(successor), view_of(TASK, task_state="later"))
    await until_shown(cluster, "later", (0, 1))
    successor.wires[2].dead = False
    successor.quorum.contact(cluster.names[2])
    await cluster.agree(len(successor.log))
    await until_shown(cluster, "later")


async def test_message_keys_are_known_wherever_their_entries_are(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    owner.wires[2].dead = True
    owner.fence = Fence(1, "aa")
    await owner.dispatch()
    await owner.quorum.append_soon(event(owner), None, [KEY])
    await asyncio.gather(*(owner.write() for _ in range(5)))
    assert [await cluster.stores[host].keys("h") for host in range(2)] == [[KEY], [KEY]]
    owner.wires[2].dead = False
    owner.quorum.contact(cluster.names[2])
    await cluster.agree(8)
    assert await cluster.stores[2].keys("h") == [KEY]
    replicator = owner.quorum.owned_replicator(TASK)
    assert replicator is not None
    assert not replicator.pending_metadata.keys_left, "everybody has them"


async def test_inbox_rows_are_deleted_after_their_commit_and_only_at_their_own_host(
    cluster: Cluster,
) -> None:
    for store in cluster.stores[:2]:
        await store.inbox_put(TASK, "input", b"{}")
    (row,) = await cluster.stores[0].inbox_take(TASK)
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    for wire in owner.wires[1:]:
        wire.hanging = True
    waiting = owner.quorum.append_soon(event(owner), None, (), [row.id])
    await asyncio.sleep(0.1)
    assert len(await cluster.stores[0].inbox_take(TASK)) == 1
    for wire in owner.wires[1:]:
        wire.hanging = False
    await waiting
    async with asyncio.timeout(30):
        while await cluster.stores[0].inbox_take(TASK):
            await asyncio.sleep(0.01)
    assert len(await cluster.stores[1].inbox_take(TASK)) == 1


async def test_a_non_voters_inbox_learns_which_rows_are_committed(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    told: list[int] = []
    owner.replication.own_voter, owner.replication.taken_in = "", told.extend
    await owner.dispatch()
    await owner.quorum.append_soon(event(owner), None, (), [7, 8])
    await owner.quorum.append_soon(event(owner), None, (), [9])
    assert told == [7, 8, 9]
