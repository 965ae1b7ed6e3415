"""On-demand connections are opened when needed, reused, and closed when idle."""

from __future__ import annotations

import asyncio

import pytest

from sidecar.cluster import gossip as module
from sidecar.cluster.gossip import TemporaryLinks
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.net.server import bind
from sidecar.telemetry.metrics import Metrics
from tests.hosts.support.rpc_endpoint import port, side, until


def visiting() -> TemporaryLinks:
    return TemporaryLinks(
        lambda url, changed: PeerLink(url, lambda: side("north"), Metrics(strict=True), on_change=changed)
    )


async def test_a_message_reaches_a_member_without_a_permanent_link(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "WAIT_S", 30)
    async with port() as south:
        visits = visiting()
        used: list[PeerLink] = []
        for _ in range(2):
            visits.send_to(south.url, used.append, lambda: None)
        await until(lambda: len(used) == 2)
        assert await used[0].gossip(b"news") == b"swen"
        assert used[0] is used[1], "it is dialled once"
        with monkeypatch.context() as patch:  # only now, because a link's idle time includes its dialling
            patch.setattr(module, "IDLE_S", 0.2)
            visits.send_to(south.url, lambda _: None, lambda: None)
            await until(lambda: not len(visits) and not used[0].connected)
        visits.send_to(south.url, used.append, lambda: None)
        await until(lambda: len(used) == 3)
        visits.close()
        await until(lambda: not used[2].connected)


async def test_a_refused_connection_is_reported_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "TEMPORARY_LINKS_MAX", 2)
    listener = bind("127.0.0.1", 0, "nobody's port")
    nobody = f"http://127.0.0.1:{listener.getsockname()[1]}"
    listener.close()
    visits, refused = visiting(), asyncio.Event()
    visits.send_to(nobody, lambda _: None, refused.set)
    await asyncio.wait_for(refused.wait(), 30)
    for number in range(3):
        visits.send_to(f"{nobody}/{number}", lambda _: None, lambda: None)
    await until(lambda: len(visits) == 2)
    visits.close()
    assert not len(visits)
