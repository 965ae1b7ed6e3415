"""Cut and unresponsive connections are redialled; idle ones are kept."""

from __future__ import annotations

import asyncio
import time
from typing import Any

import pytest

from bridge.consensus.session import Renewal
from sidecar.base.errors import PeerUnavailable
from sidecar.base.records import AppendMetadata, SessionCard
from sidecar.cluster.rpc import methods
from sidecar.cluster.rpc.stub import PeerLink
from tests.hosts.support.faulty_links import BadLine
from tests.hosts.support.rpc_endpoint import append, entries, link, port, process, until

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


async def test_a_silent_connection_is_detected_and_redialled(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sidecar.cluster.transport.channel.TICK_S", 0.1)
    async with port() as end, BadLine(end.url) as line, link(line.url) as to:
        assert await to.renew(LIFE, CARD)
        line.silent = True
        waiting = append_within(to, 0, 60)
        answered, (why,) = await asyncio.wait_for(outcomes(waiting), 20)
        assert (answered, "lost" in why) == (0, True)
        line.silent = False
        line.cut()  # drop connections dialled during the silence
        await until(lambda: to.connected)
        assert await to.renew(LIFE, CARD)
        assert line.made >= 2


async def test_a_process_that_stood_still_does_not_take_its_peer_for_dead(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("sidecar.cluster.transport.channel.TICK_S", 0.05)
    async with process() as (_, url), link(url) as to:
        for _ in range(5):
            asked = to.request(methods.GOSSIP, b"ab")
            await asyncio.sleep(0.01)
            time.sleep(0.6)  # more than it gives a silent line
            assert await asked == b"ba"
        assert to.connected
        assert to._observer.value("dhp_sidecar_peers_connected_total") == 1  # type: ignore[attr-defined]
