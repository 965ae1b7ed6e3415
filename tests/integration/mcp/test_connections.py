"""When a connection keeps and loses its work: on each transport, protocol generation and kind of store."""

from __future__ import annotations

import asyncio
import json
from contextlib import asynccontextmanager

import httpx
import httpx2
import psutil
import pytest
from mcp.client.streamable_http import streamable_http_client

from sidecar.worker.mcp.connection import LEASE_S
from sidecar.worker.mcp.http import RECONNECT_S
from tests.integration.support.mcp_clients import connect, stdio
from tests.integration.support.processes import wait_for
from tests.integration.support.tls import Certificates

SESSIONLESS = "2026-07-28"
TOKEN = "a-token-for-these-tests"
ACCEPT = {"accept": "application/json, text/event-stream"}
INITIALIZE = {
    "jsonrpc": "2.0", "id": 0, "method": "initialize",
    "params": {"protocolVersion": "2025-06-18", "capabilities": {}, "clientInfo": {"name": "t", "version": "1"}},
}  # fmt: skip


@asynccontextmanager
async def bare_session(url):
    """Yields an HTTP client with a session but no event stream, and a function that calls a tool."""
    async with httpx.AsyncClient(headers=ACCEPT, timeout=30) as web:
        web.headers["mcp-session-id"] = (await web.post(url, json=INITIALIZE)).headers["mcp-session-id"]
        await web.post(url, json={"jsonrpc": "2.0", "method": "notifications/initialized"})

        async def call(name, **arguments):
            params = {"name": name, "arguments": arguments}
            answer = await web.post(
                url, json={"jsonrpc": "2.0", "id": 1, "method": "tools/call", "params": params}
            )
            return json.loads(answer.json()["result"]["content"][0]["text"])

        yield web, call


def server_of(store):
    (process,) = (each for each in psutil.Process().children() if str(store) in each.cmdline())
    return process


@pytest.mark.matrix
async def test_a_silent_client_keeps_its_work_beyond_the_lease(served):
    async with (
        connect(served.root) as modern,
        connect(served.root, "legacy") as legacy,
        connect(served.url) as streaming,
        bare_session(served.url) as (web, call),
    ):
        assert modern.client.protocol_version == SESSIONLESS
        claims = [
            (tools, await tools.own("silent", key=str(n))) for n, tools in enumerate((modern, legacy, streaming))
        ]
        bare = {"handoff_id": await streaming.new("silent"), "worker_id": "w"}
        await call("dhp_claim", **bare)
        async with web.stream("GET", served.url) as broken:
            assert broken.status_code == 200
        while (reopened := await web.send(web.build_request("GET", served.url), stream=True)).status_code == 409:
            await reopened.aclose()  # the server has not yet seen the end of the first stream
        await asyncio.sleep(max(LEASE_S, RECONNECT_S) + 1.5)  # the silence under test
        for tools, mine in claims:
            assert await tools.complete(**mine, result={}) == {"ok": True}
        assert await call("dhp_heartbeat", **bare) == {"ok": True}

        request = await call("dhp_request_approval", **bare, action_class="write", details={})
        await reopened.aclose()

        async def is_released():
            return not (await call("dhp_status", handoff_id=bare["handoff_id"]))["held_here"]

        await asyncio.sleep(RECONNECT_S)  # a call would show that the client is alive
        while not await is_released():
            await asyncio.sleep(RECONNECT_S + 1)
        assert (await call("dhp_approve", approval_id=request["approval_id"]))["code"] == "bad_input"


@pytest.mark.matrix
async def test_clients_without_a_stream_lose_their_work_after_the_idle_timeout(serving, tmp_path):
    with serving(tmp_path, "--idle-timeout", "1s") as server:
        async with connect(server.url) as watcher, connect(server.url, SESSIONLESS) as sessionless:
            kept, lost = await watcher.own("streams"), await sessionless.own("sessionless")
            async with bare_session(server.url) as (_, call):
                bare = await watcher.new("bare")
                assert (await call("dhp_claim", handoff_id=bare, worker_id="w"))["ok"]
                for handoff in (lost["handoff_id"], bare):
                    await wait_for(lambda handoff=handoff: watcher.is_in("orphaned", handoff))
            assert await watcher.heartbeat(**kept) == {"ok": True}
            server.process.terminate()
            assert await asyncio.to_thread(server.process.wait) == 0


async def test_a_sidecar_is_a_store_and_orphans_the_work_of_a_killed_server(stage, tmp_path):
    certificates, tokens = Certificates(tmp_path / "tls"), tmp_path / "tokens"
    tokens.write_text(TOKEN)
    await certificates.trusted_by(stage)
    sidecar = stage.sidecar("", gateway=True, operator_token_file=tokens, **certificates.options)
    await wait_for(lambda: stage.web.get(f"{sidecar.control}/healthz"), 60)  # a gateway alone is never ready
    env = {"DHP_SIDECAR_OPERATOR_TOKEN_FILE": str(tokens), "DHP_SIDECAR_TLS_CA_FILE": str(certificates.ca)}
    async with connect(stdio(sidecar.control, **env)) as first:
        mine = await first.own("remote")
        assert await first.checkpoint(**mine, state={"n": 1}) == {"ok": True, "seq": 0}
        assert (await first.claim(handoff_id="../health", worker_id="w"))["code"] == "bad_input"
        server_of(sidecar.control).kill()
    async with connect(stdio(sidecar.control, **env)) as second:
        await wait_for(lambda: second.is_in("orphaned", mine["handoff_id"]))
        assert (await second.recover(**mine))["resume_from"] == {"n": 1}
        assert await second.complete(**mine, result={}) == {"ok": True}


@pytest.mark.parametrize("version", ["2025-06-18", SESSIONLESS])
async def test_requests_from_web_pages_are_refused(served, version):
    async with httpx.AsyncClient(headers=ACCEPT | {"mcp-protocol-version": version}) as web:
        for header, status in (({"origin": "https://page.example"}, 403), ({"host": "page.example"}, 421)):
            assert (await web.post(served.url, json=INITIALIZE, headers=header)).status_code == status


async def test_a_token_and_tls_guard_the_port(serving, tmp_path):
    certificates, tokens = Certificates(tmp_path / "tls"), tmp_path / "tokens"
    tokens.write_bytes(f"\ufeff{TOKEN}\r\n".encode())
    tls = ("--tls-cert-file", certificates.cert, "--tls-key-file", certificates.key)
    with serving(tmp_path, "--token-file", tokens, "--allowed-hosts", "mcp.example", *tls) as server:
        async with httpx2.AsyncClient(verify=certificates.context(), headers=ACCEPT) as web:
            for wrong in ("", "Bearer", f"Bearer {TOKEN}x", f"Basic {TOKEN}"):
                assert (
                    await web.post(server.url, json=INITIALIZE, headers={"authorization": wrong})
                ).status_code == 401
            web.headers.update({"authorization": f"Bearer {TOKEN}", "host": "mcp.example"})
            async with connect(streamable_http_client(server.url, http_client=web)) as tools:
                assert (await tools.health())["ok"]
