"""Dead, slow, silent or non-reading peers neither delay other peers nor exhaust memory."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from bridge.consensus.session import Renewal
from sidecar.base.errors import PeerUnavailable
from sidecar.base.records import AppendMetadata, SessionCard
from sidecar.cluster.rpc import client, methods
from sidecar.cluster.rpc.stub import PeerLink
from tests.hosts.support.rpc_endpoint import append, entries, link, port, until

LIFE, CARD = Renewal("north", 1, "b" * 32), SessionCard("north", "b" * 32, 1)


async def outcomes(*asked: asyncio.Future[Any]) -> tuple[int, list[str]]:
    """How many were answered, and why the others were not."""
    got = await asyncio.gather(*asked, return_exceptions=True)
    failed = [each for each in got if isinstance(each, BaseException)]
    assert all(isinstance(each, PeerUnavailable) for each in failed)
    return len(got) - len(failed), [str(each) for each in failed]


def append_within(to: PeerLink, at: int, timeout_s: float) -> asyncio.Future[Any]:
    some = entries(1)
    return to.request(methods.APPEND, ("v-south", append(some, at), AppendMetadata()), timeout_s)


async def test_a_peer_that_is_needed_is_dialled_soon_and_not_more_often_than_that(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Regression: a client got a no-majority error two seconds after the missing host had returned."""
    async with port() as end:
        at, url = end.listener.getsockname()[1], end.url
    monkeypatch.setattr(client, "REDIAL_S", (600.0, 600.0))  # only an urgent dial can find the peer
    dialled: list[float] = []
    connection = PeerLink._connection

    async def counted(self: PeerLink, session: Any) -> None:
        dialled.append(time.monotonic())
        await connection(self, session)

    monkeypatch.setattr(PeerLink, "_connection", counted)
    async with link(url, up=False) as to:
        await until(lambda: "cannot be reached" in to.problem)
        begin = time.monotonic()
        while time.monotonic() < begin + 1:
            await outcomes(to.append_soon(append(entries(1))))
            await asyncio.sleep(0.01)
        assert 2 <= len(dialled) <= 1 + 1 / client.URGENT_REDIAL_S
        async with port(at=at), asyncio.timeout(30):
            before = len(dialled)
            while (await outcomes(to.append_soon(append(entries(1)))))[0] == 0:
                await asyncio.sleep(0.01)
            assert len(dialled) <= before + 1  # the first dial after its return


async def test_a_slow_peer_slows_no_other_and_its_renewals_go_on() -> None:
    async with port("south") as slow, port("east") as fast, link(slow.url) as to_slow, link(fast.url) as to_fast:
        slow.handler.answers = False
        waiting = [to_slow.append_soon(append([each])) for each in entries(500)]
        answered, failed = await outcomes(*(to_fast.append_soon(append([each])) for each in entries(500)))
        assert (answered, failed) == (500, [])
        assert not any(each.done() for each in waiting)
        answered, failed = await outcomes(*(append_within(to_slow, at, 0.5) for at in range(500)))
        assert (answered, set(failed)) == (0, {f"{to_slow.name} does not answer append within 0.5 s"})
        slow.handler.let_go()
        assert (await outcomes(*waiting))[0] == 500
        assert await to_slow.renew(LIFE, CARD)  # on the same connection
        assert to_slow.connected


async def test_renewals_are_answered_while_appends_wait_for_a_disk() -> None:
    async with port() as end, link(end.url) as to:
        end.handler.answers = False
        waiting = [to.append_soon(append([each])) for each in entries(100)]
        await until(lambda: len(end.handler.appends) == 100)
        end.handler.answers = True  # of what is asked from now on
        assert await to.renew(LIFE, CARD)
        assert not any(each.done() for each in waiting)
        end.handler.let_go()
        assert (await outcomes(*waiting))[0] == 100
