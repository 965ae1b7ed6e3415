"""A member recovers while a read waits for another one that stays down."""

from __future__ import annotations

import asyncio
from typing import Any, cast

from tests.unit.peers.test_others import IDS, Voter, host


async def test_it_is_asked_without_waiting_for_the_one_that_hangs() -> None:
    others, voters = host(members=IDS[:3])
    hanging, back = voters["v2"], voters["v3"]
    hanging.slow, back.connected, back.has = True, False, "it"
    asyncio.get_running_loop().call_later(0.1, setattr, back, "connected", True)
    async with asyncio.timeout(5):
        said = await others.every("it", lambda peer: Voter.tell(cast("Any", peer)), missing=1)
    assert said == {"v3": "it"}
    assert (hanging.asked, back.asked) == (1, 1)
    assert back.looked_for
