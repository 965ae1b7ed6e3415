"""A quorum under lost, late and reordered responses, and with absent voters."""

from __future__ import annotations

import asyncio

from bridge.consensus.quorum import Appended, Refused
from bridge.journal import Kind, verify
from sidecar.base.errors import StoreError
from tests.contract.support.cluster import TASK, Candidate, Cluster


async def test_ten_that_want_it_at_once_have_exactly_one_winner_each_time(cluster: Cluster) -> None:
    first = cluster.sidecar("s0")
    await first.dispatch()
    for round_ in range(5):
        rivals = [cluster.sidecar(f"r{round_}{each}", each % 3) for each in range(10)]

        async def stand(rival: Candidate, n: int) -> bool:
            granted = await rival.claim(n)
            return not isinstance(granted, Refused) and isinstance(await rival.write(Kind.CLAIMED), Appended)

        n = 2 + round_ * 20
        async with asyncio.timeout(30):
            while True:
                owns = await asyncio.gather(*(stand(rival, n) for rival in rivals), return_exceptions=True)
                if any(won is True for won in owns):
                    break
                n += 1
        assert sum(won is True for won in owns) == 1
        winner = rivals[owns.index(True)]
        assert winner.quorum.owned_replicator(TASK) is not None
        assert all(rival.quorum.owned_replicator(TASK) is None for rival in rivals if rival is not winner)
        assert await cluster.agree(len(winner.log)) == winner.log


async def test_of_three_that_dispatch_one_message_at_most_one_begins_it(cluster: Cluster) -> None:
    rivals = [cluster.sidecar(f"s{each}", each) for each in range(3)]
    answers = await asyncio.gather(*(rival.dispatch() for rival in rivals))
    begun = [answer for answer in answers if isinstance(answer, Appended)]
    assert len(begun) <= 1
    for rival in rivals if not begun else ():
        for n in range(2, 9):
            answer = await rival.dispatch(n=n)
            if isinstance(answer, Appended):
                begun.append(answer)
                break
    assert len(begun) == 1
    await cluster.agree(2)


async def live(owner: Candidate, acknowledged: dict[int, str], *, first: bool) -> None:
    """Take the handoff, write until it is lost or the quorum is, and note what was acknowledged."""
    if not first:
        await owner.take()
    for _ in range(15):
        before = len(owner.log)
        try:
            if not isinstance(await owner.write(count=2), Appended):
                return
        except StoreError:
            return
        for entry in owner.log[before : before + 2]:
            assert acknowledged.setdefault(entry.seq, entry.hash) == entry.hash


async def test_acknowledged_entries_survive_owners_that_come_and_go_in_a_bad_network(cluster: Cluster) -> None:
    """Kinds 3 and 8, among peers."""
    owners = [cluster.sidecar(f"s{each}", each % 3, answer_s=1) for each in range(6)]
    await owners[0].dispatch()
    for owner in owners:
        for wire in owner.wires:
            wire.loss, wire.delay_s = 60, (0.0, 0.004)
    acknowledged: dict[int, str] = {}
    async with asyncio.timeout(60):
        await asyncio.gather(*(live(owner, acknowledged, first=owner is owners[0]) for owner in owners))
    for owner in owners:
        for wire in owner.wires:
            wire.loss, wire.delay_s = 0, (0.0, 0.0)
    last = cluster.sidecar("last")
    await last.take()
    journal = await cluster.agree(len(last.log))
    assert verify(TASK, journal).seq == len(journal)
    assert len(acknowledged) > 10
    assert all(journal[seq - 1].hash == digest for seq, digest in acknowledged.items())
