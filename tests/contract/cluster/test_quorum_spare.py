"""A voter that a commit does not need receives each entry once, and can step in when needed."""

from __future__ import annotations

import asyncio

import pytest

from bridge.consensus.quorum import Appended
from sidecar.cluster.replication import replicator
from sidecar.cluster.replication.progress import DEFERRED_BYTES_MAX
from tests.contract.support.cluster import Candidate, Cluster

SLOW_S = 0.1


async def with_a_spare(cluster: Cluster) -> Candidate:
    """An owner whose third voter has answered last."""
    owner = cluster.sidecar("aa", answer_s=5)
    owner.wires[2].delay_s = (SLOW_S, SLOW_S)
    await owner.dispatch()
    await quiet(owner)
    return owner


async def quiet(owner: Candidate) -> None:
    async with asyncio.timeout(30):
        while (owned := owner.quorum.owned_replicator("t")) is None or not owned.complete:
            await asyncio.sleep(0.01)
    for wire in owner.wires:
        wire.appends.clear()


@pytest.fixture(autouse=True)
def _words_wait_longer_than_any_commit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(replicator, "COMMIT_NOTICE_DELAY_S", 0.3)


async def test_the_spare_gets_an_entry_and_its_commit_notice_in_one_append(cluster: Cluster) -> None:
    owner = await with_a_spare(cluster)
    assert isinstance(await owner.write(), Appended)
    assert [len(wire.appends) for wire in owner.wires] == [1, 1, 0]
    await cluster.agree(3)
    assert [(len(append.entries), append.committed) for append, _ in owner.wires[2].appends] == [(1, 3)]


async def test_the_spare_steps_in_for_a_voter_that_hangs_and_is_asked_at_once_from_then_on(
    cluster: Cluster,
) -> None:
    owner = await with_a_spare(cluster)
    owner.wires[1].hanging = True
    assert isinstance(await owner.write(), Appended)
    answer = owner.write()
    assert owner.wires[2].appends[-1][0].entries[-1].seq == 4
    assert isinstance(await answer, Appended)
    owner.wires[1].hanging = False
    await cluster.agree(4)


@pytest.mark.parametrize(("letters", "appends"), [(10, [[3, 4, 5]]), (DEFERRED_BYTES_MAX * 2 // 5, [[3, 4], [5]])])
async def test_deferred_appends_for_the_spare_are_merged_in_order_up_to_a_limit(
    cluster: Cluster, letters: int, appends: list[list[int]]
) -> None:
    owner = await with_a_spare(cluster)
    await asyncio.gather(*(owner.write(body=b'{"a":"%b"}' % (b"x" * letters)) for _ in range(3)))
    await cluster.agree(5)
    sent = [append.entries for append, _ in owner.wires[2].appends if append.entries]
    assert [[entry.seq for entry in each] for each in sent] == appends


async def test_while_commits_follow_each_other_the_spare_waits_longer_but_not_for_ever(cluster: Cluster) -> None:
    owner = await with_a_spare(cluster)
    clock = asyncio.get_running_loop().time
    began = clock()
    async with asyncio.timeout((replicator.PUT_OFF_MAX + 3) * replicator.COMMIT_NOTICE_DELAY_S):
        while not owner.wires[2].appends:
            assert isinstance(await owner.write(), Appended)
            await asyncio.sleep(
                replicator.COMMIT_NOTICE_DELAY_S / 8
            )  # so few that KEPT_BYTES does not end the wait
    assert clock() - began > replicator.PUT_OFF_MAX * replicator.COMMIT_NOTICE_DELAY_S


async def test_the_spare_is_not_put_off_for_entries_that_only_it_can_commit(cluster: Cluster) -> None:
    owner = await with_a_spare(cluster)
    owner.wires[1].hanging = True
    answers = [owner.write()]
    async with asyncio.timeout(replicator.PUT_OFF_MAX * replicator.COMMIT_NOTICE_DELAY_S):
        while not owner.wires[2].appends:
            await asyncio.sleep(replicator.COMMIT_NOTICE_DELAY_S / 20)
            answers.append(owner.write())
    assert all(isinstance(answer, Appended) for answer in await asyncio.gather(*answers))


async def test_the_own_voter_is_never_spared(cluster: Cluster) -> None:
    owner = cluster.sidecar("aa", answer_s=5)
    owner.wires[0].delay_s = (SLOW_S, SLOW_S)
    await owner.dispatch()
    await quiet(owner)
    answer = owner.write()
    assert len(owner.wires[0].appends) == 1
    await answer
