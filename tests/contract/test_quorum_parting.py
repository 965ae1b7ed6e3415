"""A sidecar drops a journal from memory as soon as no host needs it."""

from __future__ import annotations

import asyncio

from bridge.journal import Draft, Fence, Kind
from bridge.quorum import Appended, Claim, Granted
from tests.contract.cluster import TASK, Cluster
from tests.contract.test_quorum_voter import until

GIVEN_UP = Draft(Kind.ORPHANED, b'{"reason":"no_agent_here"}')


async def test_what_was_given_up_is_kept_only_until_it_is_let_go(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch(GIVEN_UP)
    await until(lambda: owner.quorum.replicators[TASK].complete)
    owner.quorum.let_go(TASK)
    await until(lambda: not owner.quorum.replicators)


async def test_an_end_is_kept_a_while_longer_for_what_may_follow_it(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa")
    await owner.dispatch()
    await owner.write(Kind.COMPLETED)
    await until(lambda: owner.quorum.replicators[TASK].complete)
    owner.quorum.let_go(TASK)
    await asyncio.sleep(0.05)
    assert isinstance(await owner.write(Kind.ANSWERED), Appended)


async def test_what_was_given_up_does_not_wait_for_a_voter_that_has_gone_over_to_the_next(
    cluster: Cluster,
) -> None:
    owner = cluster.sidecar("aa")
    assert isinstance(await owner.dispatch(GIVEN_UP), Appended)
    owner.wires[2].hanging = True  # it has the entries, and the word that they are committed comes too late
    owner.quorum.let_go(TASK)
    await asyncio.sleep(0.05)
    assert owner.quorum.owned(TASK) is not None, "a voter may still want to hear it"
    assert isinstance(await cluster.locals[2].claim(Claim(TASK, Fence(2, "bb"), "bb")), Granted)
    owner.wires[2].hanging = False
    await until(lambda: not owner.quorum.replicators)


async def test_a_gap_that_is_told_before_an_older_answer_is_filled_all_the_same(cluster: Cluster) -> None:
    first, second = cluster.sidecar("aa"), cluster.sidecar("bb")
    first.wires[2].dead = True
    await first.dispatch()
    second.wires[2].delay_s = (0.2, 0.2)
    assert isinstance(await second.claim(2), Granted)
    second.wires[2].delay_s = (0.0, 0.0)  # its answers to the candidacy are still on their way
    assert isinstance(await second.write(Kind.CLAIMED), Appended)
    second.quorum.let_go(TASK)
    await cluster.agree(3, within_s=2)
    await until(lambda: not second.quorum.replicators)
