"""An attached agent with a network namespace of its own. ``tests/container/test_networks.py`` has the engines."""

import asyncio
import secrets
import select
import shutil
import socket
import subprocess
import sys

import grpc.aio
import pytest
from a2a.types import SendMessageRequest
from a2a.types.a2a_pb2_grpc import A2AServiceStub
from google.protobuf.json_format import ParseDict

from sidecar.testing.processes import free_port, wait_for
from sidecar.testing.stage import message
from tests.integration.launch.conftest import Attached
from tests.integration.support.agents import RPC_PATH

pytestmark = pytest.mark.usefixtures("launch")

ADDRESS = "192.0.2.1"
SDK_AGENT = [sys.executable, "-m", "tests.integration.support.agents", "--agent", "echo"]


@pytest.fixture
def apart():
    """Runs a command in a network without a way out."""
    script = f'ip link set lo up && ip addr add {ADDRESS}/24 dev lo && exec "$@"'
    before = ["unshare", "--map-root-user", "--net", "sh", "-c", script, "sh"]
    if not shutil.which("unshare") or subprocess.run([*before, "true"], check=False).returncode:
        pytest.skip("cannot create a network namespace")
    return before


async def status_at_agent(sidecar, url, *options):
    """Calls a URL from the agent's network, and returns the status."""
    enter = ["nsenter", "--user", "--net", "--preserve-credentials", f"--target={sidecar.keeper.pid}"]
    curl = ["curl", "--silent", "--output", "/dev/null", "--write-out", "%{http_code}", "--noproxy", "", *options]
    done = await asyncio.to_thread(subprocess.run, [*enter, *curl, url], capture_output=True, env={}, check=False)
    return int(done.stdout)


async def test_a_task_survives_a_kill_and_the_next_sidecar_finds_the_agent(stage, agent, apart):
    sidecar = Attached(stage, agent, before=apart)
    await stage.ready()
    sidecar.family()[1].kill()
    stage.send(sidecar, "hello")
    await sidecar.noted("done")
    sidecar.kill()
    await stage.restart(sidecar)
    stage.send(sidecar, "again")
    await sidecar.noted("done", 2)


async def test_an_agent_that_speaks_only_grpc_is_called(stage, apart):
    options = ["--port", free_port(), "--grpc", f"127.0.0.1:{free_port()}", "--grpc-alone"]
    Attached(stage, [*SDK_AGENT, *options], ["--grpc-port", port := free_port()], before=apart)
    await stage.ready()
    async with grpc.aio.insecure_channel(f"127.0.0.1:{port}", [("grpc.enable_http_proxy", 0)]) as channel:
        request = ParseDict(message("hello"), SendMessageRequest())
        answer = await A2AServiceStub(channel).SendMessage(
            request, metadata=[("a2a-version", "1.0")], wait_for_ready=True
        )
    assert "hello" in answer.message.parts[0].text


SHOWS_CALLER = """
import http.server, json, socket, sys

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        interface = {"url": "http://127.0.0.1/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
        card = {"name": "mirror", "supportedInterfaces": [interface], "capabilities": {}, "skills": []}
        self.wfile.write((json.dumps(card) if "well-known" in self.path else self.client_address[0]).encode())

http.server.ThreadingHTTPServer.address_family = socket.AF_INET6 if ":" in sys.argv[1] else socket.AF_INET
http.server.ThreadingHTTPServer((sys.argv[1], 0), Handler).serve_forever()
"""


@pytest.mark.parametrize(("host", "caller"), [("0.0.0.0", ADDRESS), ("::", ADDRESS), ("127.0.0.1", "127.0.0.1")])
async def test_a_client_passes_for_a_local_one_only_at_an_agent_on_loopback(stage, apart, host, caller):
    sidecar = Attached(stage, [sys.executable, "-c", SHOWS_CALLER, host], before=apart)
    await stage.ready()
    assert (await stage.web.get(f"{sidecar.url}/caller")).text.removeprefix("::ffff:") == caller


async def test_the_proxy_does_not_lead_to_the_sidecars_loopback(stage, agent, apart):
    sidecar = Attached(stage, agent, before=apart)
    await stage.ready()
    proxy = ["--proxy", sidecar.family()[1].environ()["DHP_PROXY"]]
    [start, *_] = await wait_for(lambda: sidecar.logged("the agent answers at"))
    assert await status_at_agent(sidecar, f"{start['agent_url']}/.well-known/agent-card.json", *proxy) == 200
    with socket.create_server(("127.0.0.1", free_port())) as server:
        assert await status_at_agent(sidecar, f"http://127.0.0.1:{server.getsockname()[1]}/", *proxy) != 200
        assert not is_called(server)


async def test_its_workers_reach_the_control_port_with_their_token_only(stage, agent, apart):
    (tokens := stage.directory / "tokens").write_text(secrets.token_hex(32))
    sidecar = Attached(stage, agent, ["--operator-token-file", tokens], before=apart)
    await stage.ready()
    url = f"http://127.0.0.1:{sidecar.control_port}/v1/handoffs"
    bearer = f"Authorization: Bearer {sidecar.family()[1].environ()['DHP_WORKER_TOKEN']}"
    assert await status_at_agent(sidecar, url, "--header", bearer) == 200
    assert await status_at_agent(sidecar, url) in (401, 403)


@pytest.mark.parametrize(("allowed", "is_posted"), [("127.0.0.0/8", False), ("localhost", True)])
async def test_a_webhook_beyond_the_agents_reach_needs_the_operators_word(stage, apart, allowed, is_posted):
    (config := stage.directory / "sidecar.toml").write_text(f'[push]\nallow = "{allowed},::1/128"')
    command = [*SDK_AGENT, "--agent", "long", "--port", free_port(), "--push"]
    sidecar = Attached(stage, command, ["--config", config], before=apart)
    sidecar.rpc_path = RPC_PATH
    await stage.ready()
    with socket.create_server(("127.0.0.1", 0)) as server:
        webhook = {"taskPushNotificationConfig": {"url": f"http://localhost:{server.getsockname()[1]}/"}}
        await stage.rpc(sidecar, "SendMessage", message("steps=1") | {"configuration": webhook})
        await wait_for(lambda: is_called(server) or sidecar.logged("the agent cannot connect"))
        assert is_called(server) == is_posted


def is_called(server):
    return bool(select.select([server], [], [], 0)[0])
