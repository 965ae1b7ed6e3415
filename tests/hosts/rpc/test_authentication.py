"""Unknown and removed peers are rejected with a reason, counted and logged once, and have no effect."""

from __future__ import annotations

import asyncio
import logging
import secrets
from dataclasses import replace

import aiohttp
import pytest
from msgspec.msgpack import encode

from bridge.consensus.quorum import Claim
from sidecar.base.errors import PeerUnavailable
from sidecar.base.telemetry.metrics import Metrics
from sidecar.cluster.rpc import server as port_module
from sidecar.cluster.rpc.client import PATH
from sidecar.cluster.rpc.stub import PeerLink
from sidecar.cluster.transport import framing, handshake
from sidecar.cluster.transport.channel import Hello, hello_bytes
from sidecar.cluster.transport.handshake import HandshakeConfig, client_handshake
from tests.hosts.support.rpc_endpoint import (
    FENCE,
    SECRET,
    TASK,
    identity,
    link,
    port,
    side,
    until,
)

NORTH = identity("north")
GOSSIP = b"\x91" + framing.encode_request(1, "gossip", b"hello")


def log_lines(caplog: pytest.LogCaptureFixture, module: str) -> list[str]:
    return [each.getMessage() for each in caplog.records if each.name == module]


UNWANTED: dict[str, tuple[HandshakeConfig, HandshakeConfig]] = {
    "secret": (HandshakeConfig(NORTH, b"another secret"), side("south")),
    "version": (HandshakeConfig(NORTH, SECRET, (2, 3)), side("south")),
    "cluster": (
        HandshakeConfig(replace(NORTH, cluster="c1"), SECRET),
        HandshakeConfig(replace(identity("south"), cluster="c2"), SECRET),
    ),
}


@pytest.mark.parametrize("code", UNWANTED)
async def test_a_foreign_peer_is_refused_on_both_sides(
    code: str, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("sidecar.cluster.rpc.client.REDIAL_S", (0.01, 0.01))
    caplog.set_level(logging.INFO)
    theirs, ours = UNWANTED[code]
    metrics = Metrics(strict=True)
    async with port("south", ours) as end:
        to = PeerLink(end.url, lambda: theirs, metrics)
        dialling = asyncio.create_task(to.run_forever())

        def refused() -> float:
            dialled_side = metrics.value("dhp_sidecar_peers_refused_total", side="dialling", code=code)
            return min(dialled_side, end.refused(code))

        await until(lambda: refused() >= 4)  # it is dialled for ever
        with pytest.raises(PeerUnavailable, match=code):
            await to.gossip(b"")
        assert not to.is_self
        dialling.cancel()
        assert end.handler.asked == []
        for module in ("sidecar.cluster.rpc.client", "sidecar.cluster.rpc.server"):
            (line,) = log_lines(caplog, module)
            assert code in line
        assert not [each for each in caplog.records if each.exc_info]


async def test_a_side_without_the_secret_is_refused_by_one_that_has_it() -> None:
    metrics = Metrics(strict=True)
    async with port() as end:
        to = PeerLink(end.url, lambda: HandshakeConfig(NORTH, b""), metrics)
        dialling = asyncio.create_task(to.run_forever())
        await until(lambda: end.refused("secret") >= 1)
        dialling.cancel()
        assert end.handler.asked == []


async def test_without_a_secret_no_other_host_is_listened_to(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(port_module, "host_of", lambda _: "192.0.2.7")
    async with port("south", HandshakeConfig(identity("south"), b"")) as end:
        to = PeerLink(end.url, lambda: HandshakeConfig(NORTH, b""), Metrics(strict=True))
        dialling = asyncio.create_task(to.run_forever())
        await until(lambda: end.refused("loopback_only") >= 1)
        await until(lambda: "no cluster secret is set" in to.problem)
        dialling.cancel()


async def test_a_recorded_handshake_is_of_no_use_again() -> None:
    said: list[bytes] = []
    async with port() as end, aiohttp.ClientSession() as session:
        async with session.ws_connect(end.url + PATH) as ws:
            send = ws.send_bytes

            async def recording(data: bytes) -> None:
                said.append(data)
                await send(data)

            ws.send_bytes = recording  # type: ignore[method-assign,assignment]
            _, channel = await client_handshake(ws, side("north"))
            await recording(channel._sealer.seal(GOSSIP))
            await until(lambda: len(end.handler.asked) == 1)
        async with session.ws_connect(end.url + PATH) as ws:
            await ws.send_bytes(said[0])
            await ws.receive_bytes()
            for data in said[1:]:
                await ws.send_bytes(data)
            message = await ws.receive(timeout=20)
            assert str(message.extra) == "secret"
        assert len(end.handler.asked) == 1
        assert end.refused("secret") == 1


async def test_the_secret_is_not_revealed_to_a_port_that_lacks_it() -> None:
    """A fake peer port gets a hello, but no proof against which it could test secrets."""
    got: list[bytes] = []

    async def pretends(request: aiohttp.web.BaseRequest) -> aiohttp.web.StreamResponse:
        ws = aiohttp.web.WebSocketResponse()
        await ws.prepare(request)
        got.append(await ws.receive_bytes())
        hello = hello_bytes(Hello.of(identity("south"), secrets.token_bytes(32)))
        await ws.send_bytes(encode({"hello": hello, "proof": b"\0" * 32}))
        got.extend([message.data async for message in ws])
        return ws

    server = await asyncio.get_running_loop().create_server(aiohttp.web.Server(pretends), "127.0.0.1", 0)
    async with link(f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}", up=False) as to:
        await until(lambda: "secret" in to.problem)
        assert len(got) == 1
    server.close()


@pytest.mark.parametrize("upgraded", [False, True])
async def test_unauthenticated_connections_cannot_crowd_out_a_peer(
    monkeypatch: pytest.MonkeyPatch, upgraded: bool
) -> None:
    monkeypatch.setattr(port_module, "UNAUTHENTICATED_MAX", 4)
    monkeypatch.setattr("sidecar.base.net.acceptor.GRACE_S", 0)
    monkeypatch.setattr(port_module, "WITHIN_S", 600)
    monkeypatch.setattr(handshake, "WITHIN_S", 600)
    async with port() as end, link(end.url) as earlier, aiohttp.ClientSession() as session:
        at = end.listener.getsockname()
        answer, elsewhere = await asyncio.open_connection(*at, local_addr=("127.0.0.2", 0))
        held = [
            await session.ws_connect(end.url + PATH) if upgraded else (await asyncio.open_connection(*at))[1]
            for _ in range(20)
        ]
        async with link(end.url, side("west")) as later:
            assert await later.gossip(b"ab") == await earlier.gossip(b"ab") == b"ba"
        assert end.refused("crowded") == 18
        elsewhere.write(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")
        assert (await answer.readline()).startswith(b"HTTP/1.1 404"), (
            "the busiest address gives way, not the oldest"
        )
        for each in (elsewhere, *held):
            await each.close() if isinstance(each, aiohttp.ClientWebSocketResponse) else each.close()


@pytest.mark.parametrize(
    ("dialling", "dialled", "connects"),
    [("n", "on", True), ("on", "n", True), ("no", "on", True), ("o", "no", True), ("n", "ox", False)],
)
async def test_peers_need_one_secret_in_common(dialling: str, dialled: str, connects: bool) -> None:
    def knowing(name: str, letters: str) -> HandshakeConfig:
        secret, *fallbacks = (each.encode() * 32 for each in letters)
        return HandshakeConfig(identity(name), secret, fallbacks=tuple(fallbacks))

    async with (
        port(mine=knowing("south", dialled)) as end,
        link(end.url, knowing("north", dialling), up=False) as to,
    ):
        await until(lambda: to.connected or to.refused)
        assert to.connected == connects


async def test_a_peer_with_an_older_incarnation_is_recognised() -> None:
    async with port() as end:
        for life in (1, 2):
            async with link(end.url, HandshakeConfig(identity("north", life=life), SECRET)) as to:
                await to.claim(Claim(TASK, FENCE, "s"))
        assert [peer.identity.incarnation for peer in end.handler.peers] == [1, 2]
        assert len({peer.identity.session for peer in end.handler.peers}) == 2
