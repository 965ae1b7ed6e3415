"""A cluster's gateway authenticates and limits callers, also if the peers have no secret in common."""

from __future__ import annotations

import asyncio

from tests.hosts.support.cluster import BRIEF, cluster
from tests.integration.security.test_credentials import _works
from tests.integration.security.test_requirements import refused_until_it_exits
from tests.integration.security.test_scoping import BY_HEADER, named
from tests.integration.support.agents import free_port
from tests.integration.support.auth_modes import MODES
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import WORKING
from tests.integration.support.stage import V1, message
from tests.integration.support.users_agent import Users


async def test_a_gateway_names_its_caller_and_counts_its_tasks(stage):
    async def script(exchange):
        if exchange.path == "/whoami":
            await exchange.answer(exchange.headers["dhp-caller"].encode(), content_type="text/plain")
        else:
            await _works(exchange, exchange.rpc["params"].get("id", ""))

    mode = MODES["token"](stage.directory)
    alice, _, bob, nobody, _ = (each.headers for each in mode.credentials)
    async with RawAgent(script) as agent:
        options = {"auth__mode": "token", "limits__running_tasks": 1, **mode.options}
        *hosts, gateway = cluster(stage, [agent.url, agent.url, None], **options)
        await stage.ready()

        async def call(at, headers, method, params):
            body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
            return await stage.web.post(f"{at.url}/rpc", json=body, headers=V1 | headers, timeout=30)

        assert (await stage.web.get(f"{gateway.url}/whoami", headers=alice)).text == "token:alice"
        start = {"configuration": {"returnImmediately": True}}
        gateway.rpc_path = "/rpc"
        await (seen := stage.stream(gateway, "SendStreamingMessage", message("go"), **alice)).reaches(WORKING)
        assert (await call(gateway, alice, "SendMessage", message("go") | start)).status_code == 429
        for at in (*hosts, gateway):
            own, other, refused = [
                await call(at, each, "GetTask", {"id": seen.task_id}) for each in (alice, bob, nobody)
            ]
            assert own.json()["result"]["id"] == seen.task_id
            assert (other.json()["error"]["code"], refused.status_code) == (-32001, 401)


async def test_every_host_learns_the_requirement_and_keeps_it_without_the_sidecars(stage):
    users = Users(None)
    async with RawAgent(users) as agent:
        hosts = cluster(stage, [agent.url, None, None], group="raw", **BY_HEADER)
        await stage.ready()
        await named(stage, hosts[1], "alice").send("hello", contextId="chat")
        hosts[0].kill()
        joining = {"join": hosts[1]._env["DHP_SIDECAR_PEERS"], "group": "raw", **BRIEF}
        forgetful = [
            stage.sidecar(
                url, gateway=not url, store=f"sqlite:///{stage.directory}/{n}.db", peer_port=free_port(), **joining
            )
            for n, url in enumerate(("", agent.url))
        ]
        await asyncio.gather(*(refused_until_it_exits(stage, each, "auth.mode=header") for each in forgetful))
    assert [text for text, _ in users.messages()] == ["hello"]
