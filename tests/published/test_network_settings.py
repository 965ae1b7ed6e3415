"""Python's clients, pip and curl reach their servers, or fail, inside a task as they do alone."""

import json
import os
import shutil
import socket
import ssl
import struct
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from textwrap import dedent
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from sidecar.base.net.certs import Authority
from sidecar.testing.processes import free_port
from tests import runtimes
from tests.matrix import matrix
from tests.published.harness import Tools
from tests.published.pythons import PROGRAMS, with_libraries
from tests.published.servers import Server, Shop, UsersProxy

CLIENTS = 7


def intermediate_of(root):
    """Returns an authority that another has signed."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.now(UTC)
    name, day = x509.Name.from_rfc4514_string("CN=intermediate"), timedelta(1)
    builder = x509.CertificateBuilder(root.certificate.subject, name, key.public_key(), 2, now - day, now + day)
    signer = serialization.load_pem_private_key(root.pair.key, None)
    for extension in (
        x509.BasicConstraints(ca=True, path_length=0),
        x509.KeyUsage(*[False] * 5, *[True] * 2, *[False] * 2),
        x509.SubjectKeyIdentifier.from_public_key(key.public_key()),
        x509.AuthorityKeyIdentifier.from_issuer_public_key(signer.public_key()),
    ):
        builder = builder.add_extension(extension, critical=isinstance(extension, x509.BasicConstraints))
    return Authority(builder.sign(signer, hashes.SHA256()), key)


@pytest.fixture(scope="module")
def net(tmp_path_factory):
    """Servers, the files of their CAs, and a proxy that alone reaches the servers at the ``hidden`` URLs."""
    directory, root = tmp_path_factory.mktemp("net"), Authority.create("private")
    authorities = {"ca": root, "other": Authority.create("other"), "intermediate": intermediate_of(root)}
    with ExitStack() as stack:
        servers = {"http": stack.enter_context(Server(Shop))}
        for name, authority in authorities.items():
            pair, tls = authority.issue("server", ["127.0.0.1"]), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
            (directory / f"{name}.pem").write_bytes(authority.pair.cert)
            (directory / "own.pem").write_bytes(pair.cert + pair.key)
            tls.load_cert_chain(directory / "own.pem")
            servers[name] = stack.enter_context(Server(Shop, tls))
        proxy, hidden = stack.enter_context(Server(UsersProxy)), {"http": free_port(), "https": free_port()}
        proxy.ports = {hidden["http"]: servers["http"].server_port, hidden["https"]: servers["ca"].server_port}
        # A listener whose queue is full drops further connections, as a firewall does.
        full = stack.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        stack.enter_context(socket.create_connection(full.getsockname()))
        yield SimpleNamespace(
            directory=directory, urls={name: each.url for name, each in servers.items()},
            proxy=proxy.url.replace("//", "//ada:secret@"), silent=f"http://127.0.0.1:{full.getsockname()[1]}",
            hidden={scheme: f"{scheme}://127.0.0.1:{port}" for scheme, port in hidden.items()},
        )  # fmt: skip
        names = [name for each in servers.values() for headers in each.seen for name in headers]
        assert not [each for each in names if each.startswith("dhp")]


@pytest.fixture(scope="module")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


def compare(tools, net, version, cases):
    """Returns each case's outcomes, which are equal alone and inside a task, and the task's calls."""
    command = [with_libraries(version), "-W", "ignore", PROGRAMS / "clients.py", json.dumps(cases)]
    alone, inside = tools.both(command, cwd=net.directory)
    assert (alone.status, alone.stderr, inside.stderr) == (0, "", "")
    assert inside.stdout.splitlines() == alone.stdout.splitlines()
    return {name: [*each.values()] for name, each in json.loads(alone.stdout).items()}, inside.calls


@pytest.mark.parametrize("version", matrix(runtimes.PYTHON_VERSIONS))
def test_the_users_proxy_and_cas_are_used_and_the_calls_recorded(tools, net, version):
    variables = f"HTTP_PROXY={net.proxy}\nHTTPS_PROXY={net.proxy}\nSSL_CERT_FILE=ca.pem\nREQUESTS_CA_BUNDLE=ca.pem"
    cases = {
        "plain": {"url": net.urls["http"]},
        "CA in code": {"url": net.urls["ca"], "verify": "ca.pem"},
        "unverified": {"url": net.urls["ca"], "verify": False},
        "CA in .env": {"url": net.urls["ca"], "dotenv": variables.split("\n", 2)[2]},
        **{
            f"{name} proxy": {"url": url, "proxy": net.proxy, "verify": "ca.pem"}
            for name, url in net.hidden.items()
        },
        **{f"{name} proxy in .env": {"url": url, "dotenv": variables} for name, url in net.hidden.items()},
    }
    outcomes, calls = compare(tools, net, version, cases)

    assert outcomes == dict.fromkeys(cases, ["a"] * CLIENTS)
    assert len(calls) == len(cases) * CLIENTS


def test_pip_takes_its_cert_option(tools, net):
    command = [with_libraries(), "-m", "pip", "--isolated", "index", "versions", "shop", "--retries", "0", "-vv"]
    command += ["--disable-pip-version-check", "--no-cache-dir", "-i", net.urls["ca"], "--cert", "ca.pem"]
    alone, inside = tools.both(command, cwd=net.directory)

    assert '"GET /shop/ HTTP/1.1" 200' in alone.stdout
    assert (inside.status, inside.stdout, inside.stderr) == (alone.status, alone.stdout, alone.stderr)
    assert len(inside.calls) == 1


@pytest.mark.matrix
@pytest.mark.skipif(not shutil.which("curl"), reason="curl is not installed")
def test_curl_keeps_the_users_settings_and_trusts_no_more(tmp_path, net):
    """The sidecar starts with a CA for curl, and with another for Python."""
    env = {"CURL_CA_BUNDLE": net.directory / "intermediate.pem", "REQUESTS_CA_BUNDLE": net.directory / "other.pem"}
    ca, hidden = str(net.directory / "ca.pem"), net.hidden["https"]
    with Tools(tmp_path, env=env) as tools:
        for script, changed, status, recorded in (
            (f"curl -d a {net.urls['intermediate']}", {}, 0, 1),
            (f"curl -d a {net.urls['other']}", {}, 60, 0),
            (f"curl -k -d a {net.urls['other']}", {}, 0, 1),
            (f"curl --cacert intermediate.pem -d a {net.urls['intermediate']}", {}, 0, 0),
            (f"curl -d a {hidden}", {"HTTPS_PROXY": net.proxy, "CURL_CA_BUNDLE": ca}, 0, 1),
            (f"curl -d a {net.hidden['http']}", {"http_proxy": net.proxy}, 0, 1),
            (f"HTTPS_PROXY={net.proxy} curl -k -d a {hidden}", {}, 0, 1),
        ):
            alone, inside = tools.both(["sh", "-c", script], cwd=net.directory, env=changed)
            assert (alone.status, inside.status, inside.stdout) == (status, status, alone.stdout), script
            assert len(inside.calls) == recorded, script


PROGRAMS_BY_NAME = {
    "gevent": """
        from gevent import monkey
        monkey.patch_all()
        import requests
        print(requests.post(URL, "a", verify="ca.pem").text)
    """,
    "a request that waits behind a canceled one": """
        import asyncio, httpx, ssl
        async def main():
            async with httpx.AsyncClient(http2=True, verify=ssl.create_default_context(cafile="ca.pem")) as client:
                connecting = asyncio.Event()
                backend = client._transport._pool._network_backend
                async def stall(*args, **kwargs):
                    del backend.connect_tcp
                    connecting.set()
                    await asyncio.Future()
                backend.connect_tcp = stall
                first = asyncio.ensure_future(client.get(URL))
                await connecting.wait()
                second = asyncio.ensure_future(client.post(URL, content="a"))
                while len(client._transport._pool._requests) < 2:
                    await asyncio.sleep(0)
                first.cancel()
                print((await second).text)
        asyncio.run(main())
    """,
    "a child after NO_PROXY has changed": """
        import os, subprocess
        os.environ.update(HTTPS_PROXY=CLOSED, NO_PROXY="127.0.0.1", CURL_CA_BUNDLE=os.path.abspath("ca.pem"))
        subprocess.run(["curl", "-s", "-w", "\\n", "-d", "a", URL], env=os.environb)
    """,
}


@pytest.mark.parametrize("name", PROGRAMS_BY_NAME)
def test_a_call_is_recorded_also_in(tools, net, name):
    code = f"URL, CLOSED = {net.urls['ca']!r}, 'http://127.0.0.1:{free_port()}'{dedent(PROGRAMS_BY_NAME[name])}"
    alone, inside = tools.both([with_libraries(), "-c", code], cwd=net.directory)

    assert (alone.stdout, inside.stdout, len(inside.calls)) == ("a\n", "a\n", 1), inside.stderr


def test_a_proxys_password_stays_out_of_a_child_that_is_not_given_it(tmp_path, net):
    with Tools(tmp_path, env={"HTTPS_PROXY": net.proxy}) as tools:
        shown = tools.run(["env"], inside=True, env={"HTTPS_PROXY": ""}).stdout
    assert "DHP_PROXY_HIDDEN" in shown
    assert "ada:secret" not in shown


def test_a_reset_reaches_the_client_as_one(tools):
    class Resetting(Shop):
        def do_POST(self):
            self.body()
            self.connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            self.close_connection = True
            os.close(self.connection.detach())

    with Server(Resetting) as server:
        code = f"import httpx\ntry: httpx.post({server.url!r})\nexcept Exception as error: print(repr(error))"
        alone, inside = tools.both([with_libraries(), "-c", code])

    assert inside.stdout == alone.stdout
    assert alone.stdout.startswith("ReadError")


@pytest.mark.parametrize("language", ["python", "node"])
def test_a_call_to_an_agent_waits_for_its_sidecar_to_start(tools, language):
    """Alone it is refused. A child's sidecar may be restarting, and that must not fail its parent."""
    port = free_port()
    url = f"http://127.0.0.1:{port}/.well-known/agent-card.json"
    command = [with_libraries(), "-c", f"import httpx; print(httpx.get({url!r}).status_code)"]
    if language == "node":
        command = [runtimes.node(24), "-e", f"fetch({url!r}).then((each) => console.log(each.status))"]
    with ThreadPoolExecutor(1) as pool:
        called = pool.submit(tools.run, command, inside=True)
        while not (
            wait([called], 0.05).done or f"waiting for the agent at 127.0.0.1:{port}" in tools.protected.log()
        ):
            pass
        with Server(Shop, port=port):
            assert called.result().stdout == "200\n"
