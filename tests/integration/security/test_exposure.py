"""Beyond loopback without ``--insecure``: the agent must authenticate callers, and operators need their token."""

from __future__ import annotations

import asyncio

import pytest

from sidecar.base.config import load
from sidecar.base.errors import ConfigError, RpcError
from sidecar.base.util.background import cancel_and_wait
from sidecar.relay.front import exposure
from tests.hosts.support.faulty_links import BadLine
from tests.integration.support.agents import free_port
from tests.integration.support.processes import wait_for
from tests.integration.support.raw_agent import RawAgent
from tests.integration.support.scripted import COMPLETED, Play, answer, task
from tests.integration.support.stage import V1, message
from tests.integration.support.tls import command

ALICE = {"Authorization": "Bearer alice"}


def everywhere(stage, agent: str, **options):
    """Starts a sidecar, or a gateway, on all addresses."""
    port = free_port()
    url = f"http://127.0.0.1:{port}"
    sidecar = stage.sidecar(agent, gateway=not agent, host="0.0.0.0", port=port, public_url=url, **options)
    sidecar.url, sidecar.probe, sidecar.rpc_path = url, sidecar.probe.replace("0.0.0.0", "127.0.0.1"), "/rpc"
    return sidecar


async def test_only_an_agent_that_refuses_anonymous_callers_is_exposed(stage) -> None:
    play, port = Play(SendMessage=answer(task(COMPLETED))), free_port()

    async def checking(exchange) -> None:
        if exchange.headers.get("authorization") == "Bearer alice":
            await play(exchange)
        else:
            await exchange.answer(b"who?", 401, "text/plain")

    async def ask(at, method: str, params):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        return await stage.web.post(at.url + "/rpc", json=body, headers=V1 | ALICE, timeout=20)

    async with RawAgent(checking, streaming=False, port=port) as agent:
        sidecar, gateway = everywhere(stage, agent.url), everywhere(stage, "")
        await stage.ready()
        done = (await ask(gateway, "SendMessage", message("hello"))).json()["result"]["task"]
        gateway.kill()
    sidecar.kill()
    sidecar.start()

    async def readable() -> bool:
        return (await ask(sidecar, "GetTask", {"id": done["id"]})).status_code == 200

    await wait_for(readable, what="the owner reads after a restart, while the agent is down")
    async with RawAgent(play, streaming=False, port=port):
        await wait_for(lambda: any("all callers are refused" in line for line in sidecar.lines()))
        assert (await ask(sidecar, "SendMessage", message("hello"))).status_code == 503
        assert await stage.reasons(sidecar) == ["the agent serves callers without credentials"]
        sidecar.kill()
        sidecar.start()
        assert await sidecar.exited() == 2
        assert "--insecure" in "".join(sidecar.lines()[-2:])


async def test_a_gateway_does_not_take_a_sidecars_refusal_for_the_agents(stage) -> None:
    keys = stage.directory / "keys"
    assert (await command("token", "alice", "--auth-token-file", keys))[0] == 0
    async with RawAgent(Play()) as agent:
        sidecar, gateway = (
            everywhere(stage, agent.url, auth__mode="token", auth__token_file=keys),
            everywhere(stage, ""),
        )
        assert await gateway.exited() == 2
        await stage.ready(sidecar)


async def test_an_agent_that_never_answers_is_not_trusted() -> None:
    class Empty:
        async def get_value(self, name: str) -> None:
            return None

    async def silent() -> None:
        return None

    config = load({"host": "0.0.0.0", "agent.start_timeout_s": "0.1"}, {})
    with pytest.raises(ConfigError, match="--insecure"):
        await exposure.ExposureGuard(config, silent, Empty()).run_forever()


class Values(dict):
    async def get_value(self, name):
        return self.get(name)

    async def put_value(self, name, value):
        self[name] = value


async def statuses(store, url, refuses, *, is_apart=True, subnets=("10.1.0.0/24",), needs_certificates=False):
    """Returns what the host, a web page there, the agent's neighbour and a stranger get from a new sidecar."""
    was_asked = asyncio.Event()

    async def refuses_anonymous():
        was_asked.set()
        return refuses

    async def served_subnets():
        return subnets

    def status(address, host=b"localhost"):
        try:
            guard.check({"client": (address, 1), "headers": [(b"host", host)]})
        except RpcError as error:
            return error.response.status
        return 200

    config = load({"host": "0.0.0.0", "attach": "/dhp", "public_url": url}, {})
    attached = exposure.Attached(lambda: is_apart, served_subnets, lambda: needs_certificates)
    guard = exposure.ExposureGuard(config, refuses_anonymous, store, attached)
    running = asyncio.create_task(guard.run_forever())
    await was_asked.wait()
    if running.done():
        running.result()
    await cancel_and_wait(running)
    return [status("127.0.0.1"), status("127.0.0.1", b"rebound.example"), status("10.1.0.7"), status("10.2.0.7")]


async def test_the_sidecar_of_a_container_serves_only_callers_that_its_agent_would() -> None:
    local, public, store = "http://127.0.0.1:8470", "http://agent.example:8470", Values()
    assert await statuses(store, local, None, is_apart=False, subnets=None) == [503] * 4
    assert await statuses(store, local, False) == [200, 403, 200, 403]
    assert await statuses(store, local, None, is_apart=False, subnets=None) == [200, 403, 503, 503]
    assert await statuses(store, local, False, subnets=()) == [200, 403, 403, 403]
    assert await statuses(store, local, True) == [200, 403, 200, 403]
    assert await statuses(store, public, True) == [200] * 4
    assert await statuses(store, public, False) == [200, 403, 200, 403]
    assert await statuses(store, local, False, needs_certificates=True) == [503] * 4
    with pytest.raises(ConfigError, match="--insecure"):  # in a pod, the gateway's address may be anybody's
        await statuses(store, local, False, is_apart=False)


@pytest.mark.parametrize("flag", ["operator-token-file", "cluster-secret-file"])
async def test_a_captured_order_cannot_be_replayed(stage, flag: str) -> None:
    (file := stage.directory / "key").write_text("\ufeff" + "k" * 32 + "\r\n")
    async with RawAgent(Play(SendMessage=answer(task(COMPLETED))), streaming=False) as agent:
        sidecar = stage.sidecar(agent.url, **{flag.replace("-", "_"): file})
        await stage.ready()
        done = (await stage.rpc(sidecar, "SendMessage", message("hello")))["task"]["id"]
    async with BadLine(sidecar.control) as relay:
        relay.captured = []
        erase = ["erase", done, "--yes", "--store", f"sqlite:///{stage.store}", "--control-port"]
        status, output = await command(*erase, relay.url.rpartition(":")[2])
        assert (status, "no_proof" in output) == (1, True), output
        status, output = await command(*erase, relay.url.rpartition(":")[2], f"--{flag}", file)
        assert status == 0, output
    [order] = [bytes(each) for each in relay.captured if each.startswith(b"POST") and b"dhp-proof" in each]
    assert b"k" * 32 not in order
    reader, writer = await asyncio.open_connection("127.0.0.1", int(sidecar.control.rpartition(":")[2]))
    writer.write(order)
    assert (await reader.readuntil(b'"code":"replayed"')).startswith(b"HTTP/1.1 403")
    writer.close()
