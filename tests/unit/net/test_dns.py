"""The DNS cache keeps serving known addresses while the name server is slow or down."""

from __future__ import annotations

import asyncio
import socket

import pytest
from aiohttp.abc import AbstractResolver, ResolveResult

from sidecar.base.net import dns
from sidecar.base.net.dns import FallbackResolver


class NameServer(AbstractResolver):
    """Answers with ``address``, once ``open``; fails where there is none."""

    def __init__(self) -> None:
        self.address = "10.0.0.1"
        self.open = asyncio.Event()
        self.open.set()
        self.asked = 0

    async def resolve(
        self, host: str, port: int = 0, family: socket.AddressFamily = socket.AF_INET
    ) -> list[ResolveResult]:
        self.asked += 1
        await self.open.wait()
        if not self.address:
            raise OSError("Name or service not known")
        return [ResolveResult(hostname=host, host=self.address, port=port, family=family, proto=0, flags=0)]

    async def close(self) -> None:
        self.address = ""


async def address(resolver: FallbackResolver) -> str:
    return (await resolver.resolve("agent-b", 9000))[0]["host"]


async def test_a_name_server_that_is_slow_or_away_costs_a_moment() -> None:
    server = NameServer()
    resolver = FallbackResolver(server, fallback_after_s=0.05)
    assert await address(resolver) == "10.0.0.1"
    server.open.clear()
    for _ in range(3):
        asking = asyncio.ensure_future(address(resolver))
        await asyncio.sleep(0)  # lets it set its timer
        await asyncio.sleep(0.1)  # timers fire in order, however late
        assert asking.done()
        assert asking.result() == "10.0.0.1"
    assert server.asked == 2, "one question is under way, however many wait"
    server.address = "10.0.0.2"
    server.open.set()
    assert await address(resolver) == "10.0.0.2"
    server.address = ""
    assert await address(resolver) == "10.0.0.2"
    await resolver.close()


async def test_expired_and_unknown_names_have_no_fallback(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns, "STALE_MAX_S", 0.0)
    server = NameServer()
    resolver = FallbackResolver(server, fallback_after_s=0.05)
    server.address = ""
    with pytest.raises(OSError, match="not known"):
        await address(resolver)
    server.address = "10.0.0.1"
    assert await address(resolver) == "10.0.0.1"
    server.address = ""
    with pytest.raises(OSError, match="not known"):
        await address(resolver)
    await resolver.close()
