"""Replica selection when the chosen voter stalls with its connection open."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from sidecar.base.errors import PeerUnavailable
from tests.unit.cluster.test_read_routing import TASK, Voter, host


async def test_two_stalled_voters_do_not_exhaust_a_clients_timeout() -> None:
    others, _ = host()
    first, second, third = [cast("Voter", each) for each in others.replicas.connected_links(TASK)]
    first.slow, second.slow, third.has = True, True, "it"
    async with asyncio.timeout(30):
        for _ in range(3):
            assert await others.replicas.request("it", lambda peer: cast("Any", peer).tell(), TASK) == "it"
    assert (first.asked, second.asked, third.asked) == (1, 1, 3)


async def test_a_slow_voter_is_used_if_no_other_answers() -> None:
    others, _ = host()
    first, *rest = [cast("Voter", each) for each in others.replicas.connected_links(TASK)]
    all_asked = asyncio.Event()

    async def ask(peer: Any) -> str:
        if peer is rest[-1]:
            all_asked.set()
        if peer is not first:
            raise PeerUnavailable("it is away")
        await all_asked.wait()
        return "it"

    assert await asyncio.wait_for(others.replicas.request("it", ask, TASK), 30) == "it"


async def test_no_other_voter_is_asked_while_a_large_answer_arrives() -> None:
    others, _ = host()
    asked = []

    async def ask(peer: Any) -> str:
        asked.append(peer)
        for _ in range(20):
            peer.part_bytes += 1
            await asyncio.sleep(0.05)
        return "it"

    assert await others.replicas.request("it", ask, TASK) == "it"
    assert len(asked) == 1
