"""TLS between peers: what a relay sees, which certificates are accepted, and the switch in a running cluster."""

from __future__ import annotations

import asyncio
import signal
from contextlib import AsyncExitStack
from dataclasses import replace
from io import BytesIO
from itertools import cycle
from operator import xor

import pytest

from sidecar.base.config import Config
from sidecar.base.config.tls import TlsOptions
from sidecar.base.net.certs import Authority
from sidecar.cluster.transport.tls import PeerTls
from tests.hosts.support.cluster import LEASE, alive, completed
from tests.hosts.support.faulty_links import BadLine
from tests.hosts.support.release import server_of
from tests.hosts.support.rpc_endpoint import link, port, side, until
from tests.integration.support.agents import free_port
from tests.integration.support.processes import Process, wait_for
from tests.integration.support.stage import message
from tests.integration.support.tls import Certificates
from tests.matrix import matrix


def unmasked(stream: bytearray) -> bytes:
    """Returns captured bytes without the mask that a WebSocket client puts on its frames: it is no cipher."""
    if not stream.startswith(b"GET "):
        return bytes(stream)
    frames, plain = BytesIO(stream.partition(b"\r\n\r\n")[2]), b""
    while len(head := frames.read(2)) == 2:
        size = head[1] & 127
        size = size if size < 126 else int.from_bytes(frames.read(2 if size == 126 else 8))
        plain += bytes(map(xor, cycle(frames.read(4)), frames.read(size)))
    return plain


@pytest.mark.parametrize("layout", matrix(["peers", "pair"], ci=["pair"]))
async def test_a_running_cluster_switches_to_tls_and_to_a_new_secret(  # noqa: C901
    stage, release_0_6, monkeypatch, layout
) -> None:
    certificates, agent = Certificates(stage.directory / "certs"), stage.agent("long")
    old, new = stage.directory / "old", stage.directory / "new"
    old.write_text("o" * 32)
    new.write_text("n" * 32)
    usual = Process.popen

    def popen(command, **options):
        """Host c is of 0.6.0 until it gets its certificate."""
        if options["env"].get("DHP_SIDECAR_NAME") == "c" and "DHP_SIDECAR_TLS__PORTS" not in options["env"]:
            return server_of(release_0_6).popen(command, **options)
        return usual(command, **options)

    monkeypatch.setattr(Process, "popen", staticmethod(popen))
    async with AsyncExitStack() as stack:
        ports = dict(zip("abc" if layout == "peers" else "ab", iter(free_port, None), strict=False))
        relays = [await stack.enter_async_context(BadLine(f"http://127.0.0.1:{each}")) for each in ports.values()]
        for relay in relays:
            relay.captured = []
        urls = ",".join(relay.url for relay in relays)

        def start(name: str, **options):
            store = f"sqlite:///{stage.directory / name}.db"
            return stage.sidecar(options.pop("agent", agent), name, store=store, **LEASE, **options)

        hosts = [
            start(name, peer_port=at, cluster_secret_file=old, **{layout: urls}) for name, at in ports.items()
        ]
        await stage.ready()

        async def seen_by_relays(at, text: str) -> bool:
            await stage.ready()
            done = (await stage.rpc(at, "SendMessage", message("steps=2 pace=0", metadata={"text": text})))["task"]
            for host in hosts:
                await wait_for(lambda host=host: completed(stage, host, done["id"]))
            return any(text.encode() in unmasked(each) for relay in relays for each in relay.captured)

        async def roll(**options) -> None:
            for host in hosts:
                host.signal(signal.SIGTERM)
                assert await host.exited() == 0
                host._env |= {f"DHP_SIDECAR_{name.upper()}": str(value) for name, value in options.items()}
                await stage.restart(host)
                await seen_by_relays(host, "meanwhile")

        assert await seen_by_relays(hosts[0], "before the switch")
        tls = {**certificates.options, "tls__ports": "peer"}
        await roll(**tls, cluster_secret_fallback_file=new)
        assert not await seen_by_relays(hosts[0], "with certificates")
        https = urls.replace("http:", "https:")
        await roll(**{layout: https}, cluster_secret_file=new, cluster_secret_fallback_file=old)
        for relay in relays:
            relay.captured.clear()
            relay.cut()

        async def reconnected() -> bool:
            reports = [(await stage.web.get(f"{host.control}/cluster")).json() for host in hosts]
            others = [each for report in reports for each in report["members"] if not each["itself"]]
            return all(each["reached"] and each["encrypted"] for each in others)

        await wait_for(reconnected)
        if layout == "peers":
            joined = start("g", agent="", gateway=True, join=https, peer_port=0, cluster_secret_file=new, **tls)
            assert not await seen_by_relays(joined, "from a non-voter")
            await wait_for(lambda: alive(stage, joined, 4))  # gossip
        assert not await seen_by_relays(hosts[1], "with https")
        streams = [each for relay in relays for each in relay.captured if each]
        assert {each[:1].hex() for each in streams} == {"16"}, "every connection starts with a TLS handshake"
        for host in hosts:
            host.kill()


@pytest.mark.parametrize(
    ("dialling", "dialled", "outcome"),
    [
        ("optional", "none", "plaintext"),
        ("none", "optional", "plaintext"),
        ("optional", "strict", "encrypted"),
        ("strict", "mutual", "encrypted"),
        ("strict", "none", "does not answer with TLS"),
        ("none", "strict", "closed the connection"),
        ("optional", "foreign", "certificate is not accepted"),
        ("optional", "misnamed", "mismatch"),
        ("advertised", "misnamed", "encrypted"),
        ("foreign", "mutual", "cannot be reached"),
    ],
)
async def test_which_peers_connect(tmp_path, dialling: str, dialled: str, outcome: str) -> None:
    own, foreign, at = Certificates(tmp_path / "own"), Certificates(tmp_path / "foreign"), free_port()
    authority = Authority.load(own.ca.read_bytes(), own.ca.with_suffix(".key").read_bytes())
    authority.issue("x", ["x.example"]).write(tmp_path / "x.pem", tmp_path / "x.key")

    def config(name: str, kind: str):
        cert = {"foreign": foreign.cert, "misnamed": tmp_path / "x.pem"}.get(kind, own.cert)
        tls = TlsOptions(str(cert), str(cert.with_suffix(".key")), str(own.ca))
        tls = {"none": TlsOptions(), "mutual": replace(tls, require_client_certs="peer")}.get(kind, tls)
        url = f"{'http' if kind in ('none', 'optional') else 'https'}://127.0.0.1:{at}"
        peers = "https://other.example" if kind == "advertised" else url
        return url, replace(side(name), tls=PeerTls.load(Config(tls=tls, peers=peers)))

    async with (
        port(mine=config("south", dialled)[1], at=at) as end,
        link(*config("north", dialling), up=False) as to,
    ):
        await until(lambda: "dialled yet" not in to.problem)
        assert outcome in (to.problem or ("encrypted" if to.encrypted else "plaintext"))
        if to.connected:
            large = bytes(range(256)) * 2048
            assert await asyncio.wait_for(to.gossip(large), 20) == large[::-1]
        elif dialling == "none":
            assert end.refused("tls") >= 1
