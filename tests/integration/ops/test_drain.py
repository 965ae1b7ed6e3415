"""``dhp-sidecar drain``, and an agent that exits just before its sidecar is stopped."""

from __future__ import annotations

import asyncio
import signal
import sys

import httpx
import pytest
from starlette.applications import Starlette

from sidecar.net.server import REUSE_S
from sidecar.ops import drain
from sidecar.ops.cluster import awaited_voters
from sidecar.ops.operators import Operators
from sidecar.runtime.ownership.lease import LAST_RESPONSES_S
from sidecar.testing.processes import CARD_PATH, Process
from tests.hosts.support.cluster import cluster
from tests.integration.support.stage import V1, message, wait_for
from tests.integration.support.tls import command


async def test_only_an_operator_can_order_the_drain(stage):
    (token := stage.directory / "token").write_text("t" * 32)
    sidecar = stage.sidecar(stage.agent("long"), operator_token_file=token)
    await stage.ready()
    order = ("drain", "--control-port", sidecar.control.rpartition(":")[2])
    status, output = await command(*order)
    assert (status, "--operator-token-file" in output) == (1, True), output
    assert await stage.reasons(sidecar) == []

    assert (await command(*order, "--operator-token-file", token))[0] == 0
    assert await stage.reasons(sidecar) == ["draining"]
    assert (await stage.web.get(f"{sidecar.control}/drained")).json() == {"status": "drained"}
    sidecar.signal(signal.SIGTERM)
    await sidecar.exited()


async def test_waiting_for_a_drain_does_not_start_one(monkeypatch):
    monkeypatch.setattr(drain, "ORDER_S", 0.05)
    order = drain.DrainOrder(lambda: pytest.fail("it drains"))
    running = asyncio.create_task(order.run_forever())
    transport = httpx.ASGITransport(Starlette(routes=order.routes(Operators())))
    async with httpx.AsyncClient(transport=transport, base_url="http://localhost") as web:
        answer = await web.get("/drained")
    assert (answer.status_code, answer.json()["code"], running.done()) == (409, "not_draining", False)
    running.cancel()


@pytest.mark.parametrize(
    ("stopped", "wait_s", "outcome"), [(True, 60, "TASK_STATE_COMPLETED"), (False, 0.2, "TASK_STATE_FAILED")]
)
async def test_an_agent_s_exit_uses_an_attempt_unless_its_sidecar_is_stopped_too(stage, stopped, wait_s, outcome):
    agents = [stage.agent("long"), stage.agent("long")]
    first, _ = (stage.sidecar(each, agent__exit_wait_s=wait_s, takeover__attempts_max=1) for each in agents)
    await stage.ready()
    seen = stage.send(first, "steps=4 pace=0 hold=3")
    await seen.at_least(2)
    agents[0].kill()
    stage.go()
    if stopped:
        await wait_for(lambda: stage.reasons(first))
        first.signal(signal.SIGTERM)
    await seen.ended()
    assert seen.state == outcome


async def test_a_stopping_gateway_serves_a_reused_connection_and_then_closes_it(stage):
    stage.sidecar(stage.agent("long"))
    gateway = stage.gateway(drain_s=60)
    await stage.ready()
    body = {
        "jsonrpc": "2.0",
        "id": 1,
        "method": "SendStreamingMessage",
        "params": message("steps=4 pace=0 hold=3"),
    }
    async with httpx.AsyncClient(headers=V1, timeout=60, limits=httpx.Limits(max_connections=1)) as web:
        async with web.stream("POST", gateway.url + gateway.rpc_path, json=body) as first:
            gateway.signal(signal.SIGTERM)

            async def closes():
                return (await stage.web.get(gateway.url + CARD_PATH)).headers.get("connection") == "close"

            await wait_for(closes)
            stage.go()
            assert b"TASK_STATE_COMPLETED" in await first.aread()
        second = await web.post(
            gateway.url + gateway.rpc_path, json=body | {"params": message("steps=4 pace=0.3")}
        )
    assert first.extensions["network_stream"] is second.extensions["network_stream"]
    assert ("TASK_STATE_COMPLETED" in second.text, second.headers["connection"]) == (True, "close")
    assert await gateway.exited() == 0


@pytest.mark.matrix
async def test_a_stopping_gateway_keeps_its_streams_while_no_sidecar_is_ready(stage):
    sidecar, gateway = stage.sidecar(stage.agent("long")), stage.gateway(drain_s=120)
    await stage.ready()
    seen = stage.send(gateway, "steps=4 pace=0 hold=3")
    await seen.at_least(2)
    sidecar.kill()
    await wait_for(lambda: stage.reasons(gateway), 60)
    gateway.signal(signal.SIGTERM)
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(gateway.exited(), 2 * REUSE_S + LAST_RESPONSES_S)
    await stage.restart(sidecar)
    stage.go()
    await seen.ended()
    assert seen.completed


async def test_after_an_order_a_stopping_gateway_leaves_an_idle_connection_to_its_client(stage):
    stage.sidecar(stage.agent("long"))
    gateway = stage.gateway(drain_s=120)
    await stage.ready()
    async with httpx.AsyncClient(limits=httpx.Limits(keepalive_expiry=None), timeout=60) as web:
        first = await web.get(gateway.url + CARD_PATH)
        assert (await command("drain", "--control-port", gateway.control.rpartition(":")[2]))[0] == 0
        gateway.signal(signal.SIGTERM)
        await asyncio.sleep(2 * REUSE_S)  # the client's pause
        second = await web.get(gateway.url + CARD_PATH)
    assert first.extensions["network_stream"] is second.extensions["network_stream"]
    assert second.headers["connection"] == "close"


@pytest.mark.parametrize(
    ("me", "states", "awaited"),
    [
        ("c", "up up stopping", []),
        ("c", "down up stopping", ["a"]),
        ("c", "up stopping stopping", []),
        ("b", "up stopping stopping", ["c"]),
        ("a", "stopping stopping down", []),
        ("c", "down down stopping", []),
        ("c", "down up removed", []),
        ("c", "up up stopping removed", []),
        ("c", "down up stopping up up", ["a"]),
    ],
)
def test_a_voter_waits_for_the_others_unless_the_whole_cluster_stops(me, states, awaited):
    named = dict(zip("abcde", states.split(), strict=False))
    members = [
        {"name": name, "itself": name == me, "member": state != "removed", "reached": state in ("up", "stopping")}
        for name, state in named.items()
    ]
    sessions = [{"name": name, "lives": True, "draining": state == "stopping"} for name, state in named.items()]
    assert awaited_voters({"sidecar": me, "members": members, "sessions": sessions}) == awaited


async def test_keep_majority_returns_only_when_the_missing_voter_is_back(stage):
    a, _, c = cluster(stage, [None] * 3, lease__ttl_ms=10_000)

    async def is_formed():
        return (await stage.web.get(f"{c.control}/cluster")).json()["well"]

    await wait_for(is_formed, 60)
    a.kill()
    port = c.control.rpartition(":")[2]
    order = [sys.executable, "-m", "sidecar.cli", "drain", "--keep-majority", "--control-port", port]
    stage.processes.append(hook := Process("hook", order, {}, stage.directory, ""))
    await wait_for(lambda: "waiting for the voters a" in hook.lines(), 60)
    assert hook.alive
    a.start()
    assert await hook.exited(60) == 0
