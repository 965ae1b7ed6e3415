"""The agent's own connections that are not recorded are journalled, once for each run and address."""

import json
import shutil
import socket
import ssl
import threading
from contextlib import ExitStack, suppress

import pytest

from sidecar.base.net.certs import Authority
from tests.integration.commands.conftest import NODE, PYTHON
from tests.integration.support.puppet import command


def echo(listener, tls):
    def serve(connection):
        with suppress(OSError), tls.wrap_socket(connection, server_side=True) if tls else connection as stream:
            while data := stream.recv(100):
                stream.sendall(data)

    with suppress(OSError):
        while True:
            threading.Thread(target=serve, args=(listener.accept()[0],), daemon=True).start()


@pytest.fixture
def echo_port(tmp_path):
    """Returns a function that starts a server."""
    pair, tls = Authority.create("private").issue("echo", ["127.0.0.1"]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    (file := tmp_path / "echo.pem").write_bytes(pair.cert + pair.key)
    tls.load_cert_chain(file)

    def start(*, secure):
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        stack.callback(listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=echo, args=(listener, tls if secure else None), daemon=True).start()
        return listener.getsockname()[1]

    with ExitStack() as stack:
        yield start


async def addresses(bench):
    await bench.results()
    calls = [json.loads(each.body) for each in await bench.stage.journal(bench.task) if each.kind == "call"]
    return [each["address"] for each in calls if each["phase"] == "unrecorded"]


@pytest.mark.parametrize(
    ("agent", "ways"),
    [
        (PYTHON, ["plain", "tls", "asyncio", "uvloop"]),
        pytest.param(NODE, ["plain", "tls"], marks=pytest.mark.matrix),
    ],
    ids=["python", "node"],
)
async def test_each_task_that_uses_a_pooled_connection_has_its_address(bench, echo_port, agent, ways):
    if not shutil.which(agent[0]):
        pytest.skip("needs Node")
    ports = {way: echo_port(secure=way == "tls") for way in ways}
    steps = [{"sh": port, "how": "pooled", "way": way} for way, port in ports.items()]
    excepted = bench.url.removeprefix("http://")
    await bench.start("--record-except", excepted, agent=agent)

    for _ in range(2):
        await bench.send(*steps, *steps, {"sh": bench.url, "how": "posted"})
        assert await addresses(bench) == [*(f"127.0.0.1:{each}" for each in ports.values()), excepted]

    shown = await command(bench.stage, "show", bench.task)
    assert f"not recorded: {excepted}" in str(shown)
