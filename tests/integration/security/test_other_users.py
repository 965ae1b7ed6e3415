"""Without any token, the control port and the peer port are closed to the host's other users."""

import asyncio
import json
import socket
import subprocess
from pathlib import Path

import aiohttp
import pytest

from sidecar.cluster.rpc.client import PATH
from sidecar.worker.storage.routes import ROUTES
from tests.integration.support.agents import free_port
from tests.integration.support.users import NOBODY, needs_curl, needs_nobody

pytestmark = [needs_nobody, needs_curl]
PAGES = ("/console", "/console/reviews", "/console/tasks/0/journal.jsonl", "/production")
ORDERS = ("/tasks", "/drain", "/console/orders")


async def as_nobody(url, *options, body=None):
    data = () if body is None else ("-H", "Content-Type: application/json", "-d", json.dumps(body))
    line = ["curl", "-sg", "--noproxy", "*", "-w", "\n%{http_code}", *data, *options, url]
    done = await asyncio.to_thread(subprocess.run, line, capture_output=True, text=True, **NOBODY.process_options)
    text, _, status = done.stdout.rpartition("\n")
    return int(status), json.loads(text) if text.startswith("{") else text


@pytest.mark.parametrize("host", ["127.0.0.1", pytest.param("::1", marks=pytest.mark.matrix)])
async def test_another_user_needs_the_token_except_for_probes_and_its_own_handoffs(stage, host):
    sidecar = stage.sidecar("", gateway=True, host=host)
    url = f"http://{f'[{host}]' if ':' in host else host}:{sidecar.control.rpartition(':')[2]}"
    sidecar.probe = f"{url}/healthz"
    await stage.ready()
    work = {"task_kind": "count", "inputs": {"n": 1}}
    foreign = (await stage.web.post(f"{url}/v1/handoffs", json=work)).json()["handoff"]

    for path in ("/healthz", "/metrics", "/v1/health"):
        assert (await as_nobody(url + path))[0] == 200
    assert await as_nobody(f"{url}/v1/handoffs", body=work) == (200, {"handoff": foreign})
    closed = [
        *(("GET", each) for each in PAGES), *(("POST", each) for each in ORDERS),
        *(route for name, route in ROUTES.items() if name not in ("health", "dispatch")),
    ]  # fmt: skip
    for method, path in closed:
        status, _ = await as_nobody(url + path.format(handoff=foreign), body={} if method == "POST" else None)
        assert status == 401, path
    assert (await as_nobody(f"{url}/console", "-H", "Accept: text/event-stream"))[0] == 401
    assert (await stage.web.get(f"{url}/console")).status_code == 200

    own = f"{url}/v1/handoffs/" + (await as_nobody(f"{url}/v1/handoffs", body=work | {"key": "k"}))[1]["handoff"]
    fence = (await as_nobody(f"{own}/claim", body={"worker_id": "w"}))[1]["fence"]
    sidecar.kill()
    await stage.restart(sidecar)
    assert (await as_nobody(f"{own}/approve", body={}))[0] == 401
    assert (await as_nobody(f"{own}/complete", body={"fence": fence, "result": 1}))[0] == 200

    _, refusal = await as_nobody(f"{url}/tasks", body={})
    file = Path(f"{stage.store}-{url.rpartition(':')[2]}.token")
    assert (refusal["code"], str(file) in refusal["hint"]) == ("no_proof", True)
    for path in ("/console", "/v1/handoffs"):
        assert (await as_nobody(url + path, "--oauth2-bearer", file.read_text().strip()))[0] == 200


async def test_another_user_is_no_peer_without_a_secret(stage):
    port = free_port()
    sidecar = stage.sidecar("", gateway=True, peer_port=port, peers=f"http://127.0.0.1:{port}")
    sidecar.probe = f"{sidecar.control}/healthz"
    await stage.ready()

    def socket_of_nobody(address):
        return NOBODY.call(socket.socket, *address[:3])

    connector = aiohttp.TCPConnector(socket_factory=socket_of_nobody)
    async with (
        aiohttp.ClientSession(connector=connector) as web,
        web.ws_connect(f"http://127.0.0.1:{port}{PATH}") as peer,
    ):
        assert "loopback_only" in str(await peer.receive(10))
    assert (await as_nobody(f"{sidecar.control}/cluster"))[0] == 401
