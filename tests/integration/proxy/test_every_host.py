"""The proxy of an agent that the sidecar starts: every host is recorded, and nothing that worked stops working.

The proxy is real, and runs in a thread. Its recorder only notes what it is given.
"""

from __future__ import annotations

import asyncio
import base64
import json
import select
import socket
import ssl
import tempfile
import threading
from contextlib import ExitStack, contextmanager
from pathlib import Path
from types import SimpleNamespace

import httpx
import psutil
import pytest
import uvloop

from sidecar.base.config import load
from sidecar.base.errors import ConfigError
from sidecar.base.net.certs import write_files
from sidecar.recorder.proxy.messages import Response, forward, single_chunk
from sidecar.recorder.proxy.routes import Origin
from sidecar.recorder.proxy.server import ProxyServer
from sidecar.testing.processes import free_port
from tests.integration.support.origin import Handler, origin

WAIT_S = 30
LIMIT = 1 << 20


class Tool(Handler):
    begun = threading.Semaphore(0)

    def do_PUT(self):
        self.begun.release()
        self.do_GET()

    def answer(self):
        if self.headers.get("upgrade") != "websocket":
            return self.respond(b"hello")
        self.wfile.write(b"HTTP/1.1 101 Switching\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nfirst\n")
        self.wfile.write(self.rfile.readline().upper())
        self.close_connection = True
        return None


class CompanyProxy(Handler):
    """Serves every name under ``.test`` from loopback."""

    def answer(self):
        self.respond(b"from the company's proxy")

    def do_CONNECT(self):
        self.server.seen.append((self.command, self.path, self.headers, b""))
        with socket.create_connection(("127.0.0.1", int(self.path.rpartition(":")[2]))) as server:
            self.begin()
            other = {server: self.connection, self.connection: server}
            while data := (ready := select.select([*other], [], [])[0][0]).recv(1 << 16):
                other[ready].sendall(data)
        self.close_connection = True


class Notes:
    def __init__(self):
        self.calls, self.idle, self.replays = [], False, False
        self.attribution = self.gate = self.connections = self.steps = self.bursts = self
        self.record_readings = self.take = None  # no hook writes to the channel

    async def handle(self, request, send, reply):
        self.calls.append(request)
        await forward(request, send, reply)

    async def may_replay(self, token, target):
        return self.replays

    def refuses_local_port(self, target, label):
        return False

    def close_all(self):
        pass

    def runs_of(self, token):
        return []

    async def note_unreadable(self, token, address, **_):
        return {}

    async def is_idle(self):
        return self.idle

    async def recorded_ids(self, token):
        return {"asked": token}

    def active(self, token):
        return None


@contextmanager
def serving(env, **flags):
    """Yields a proxy with the user's variables ``env``, and its agent's environment."""
    flags = {"record.port": "0", "control_port": "0", "front.request_bytes_max": str(LIMIT), **flags}
    with pytest.MonkeyPatch.context() as patch, tempfile.TemporaryDirectory() as directory:
        flags["record.directory"] = directory
        for name in ("http_proxy", "https_proxy", "all_proxy", "no_proxy"):
            patch.delenv(name, raising=False)
            patch.delenv(name.upper(), raising=False)
        for name, value in env.items():
            patch.setenv(name, value)
        server, notes = ProxyServer(load(flags, {}, ["agent"]), env), Notes()
        loop = uvloop.new_event_loop()
        task = loop.create_task(server.run_forever(notes))
        thread = threading.Thread(target=loop.run_until_complete, args=(asyncio.wait([task]),))
        thread.start()
        try:
            url = f"http://127.0.0.1:{server.record.port}"
            yield SimpleNamespace(server=server, notes=notes, url=url, env=server.agent_environment(env))
        finally:
            loop.call_soon_threadsafe(task.cancel)
            thread.join()
            loop.close()


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    trusted, private = (tmp_path_factory.mktemp(each) for each in ("trusted", "private"))
    write_files(trusted, ["localhost,tool.test"], ["client"])
    write_files(private, ["localhost"])
    with ExitStack() as stack:
        yield SimpleNamespace(
            trusted=trusted, private=private, plain=stack.enter_context(origin(Tool)),
            secure=stack.enter_context(origin(Tool, trusted)), unknown=stack.enter_context(origin(Tool, private)),
            mutual=stack.enter_context(origin(Tool, trusted, mutual=True)),
        )  # fmt: skip


@pytest.fixture
def proxy(servers):
    with serving({"SSL_CERT_FILE": str(servers.trusted / "ca.pem"), "NO_PROXY": "localhost"}) as found:
        yield found


def client(proxy, tls=None):
    tls = tls or ssl.create_default_context(cafile=proxy.env["SSL_CERT_FILE"])
    return httpx.Client(proxy=proxy.env["HTTPS_PROXY"], verify=tls, trust_env=False, timeout=WAIT_S)


def secret(proxy):
    return {
        "Proxy-Authorization": "Basic " + base64.b64encode(proxy.server.credentials.userinfo.encode()).decode()
    }


def warnings(caplog):
    return [each.getMessage() for each in caplog.records if getattr(each, "why", "") == "proxy_unprotected"]


# --- what is recorded -----------------------------------------------------------------------------------------


def test_every_host_is_recorded_also_on_loopback(proxy, servers):
    with client(proxy) as web:
        assert [web.post(each.url).text for each in (servers.plain, servers.secure)] == ["hello"] * 2
    assert [each.url for each in proxy.notes.calls] == [f"{servers.plain.url}/", f"{servers.secure.url}/"]
    assert "localhost" not in proxy.env["NO_PROXY"]


def test_a_providers_variable_leads_an_agent_in_any_language_to_the_proxy(servers, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    env = {"OPENAI_BASE_URL": f"{servers.plain.url}/v1", "ANTHROPIC_API_KEY": "k"}
    with serving(env) as proxy:
        assert httpx.post(proxy.env["OPENAI_BASE_URL"] + "/models", trust_env=False).text == "hello"
        assert [(each.target, each.path) for each in proxy.notes.calls] == [(servers.plain.url[7:], "/v1/models")]
        assert proxy.env["ANTHROPIC_BASE_URL"].endswith("/~https/api.anthropic.com")
        restored = json.loads(proxy.env["DHP_PROXY_RESTORE"])
        assert restored == {
            "OPENAI_BASE_URL": env["OPENAI_BASE_URL"],
            "ANTHROPIC_BASE_URL": None,
            "BASH_ENV": None,
        }
        Path(".env").touch()  # it may name another address for that key
        assert "ANTHROPIC_BASE_URL" not in proxy.server.agent_environment(env)


@pytest.mark.parametrize("path", ["/messages", "/v1/messages"])
def test_the_default_address_works_whether_or_not_a_client_adds_the_version(tmp_path, monkeypatch, path):
    monkeypatch.chdir(tmp_path)

    async def echo_address(request, _send, reply):
        await reply(Response(200, [], single_chunk(f"{request.target}{request.path}".encode())))

    with serving({"ANTHROPIC_API_KEY": "k"}) as proxy:
        proxy.notes.handle = echo_address  # nothing is sent to the provider
        answer = httpx.post(proxy.env["ANTHROPIC_BASE_URL"] + path, trust_env=False)
    assert answer.text == "api.anthropic.com/v1/messages"


def test_a_companys_proxy_and_cas_are_used(servers):
    with origin(CompanyProxy) as company:
        address = company.url.replace("//", "//ann:p%40ss@")
        env = {"HTTPS_PROXY": address, "HTTP_PROXY": address, "SSL_CERT_FILE": f"{servers.trusted}/ca.pem"}
        with serving(env) as proxy, client(proxy) as web:
            assert web.post(f"https://tool.test:{servers.secure.server_port}").text == "hello"
            assert web.post("http://tool.test/a").text == "from the company's proxy"
            assert web.post(servers.plain.url).text == "hello"
            assert len(proxy.notes.calls) == 3
    assert {path for _, path, _, _ in company.seen} == {
        f"tool.test:{servers.secure.server_port}",
        "http://tool.test/a",
    }
    assert {headers["proxy-authorization"] for _, _, headers, _ in company.seen} == {"Basic YW5uOnBAc3M="}


def test_a_socks_proxy_is_not_bypassed():
    with pytest.raises(ConfigError, match="SOCKS"), serving({"ALL_PROXY": f"socks5://127.0.0.1:{free_port()}"}):
        pass


# --- what passes untouched ------------------------------------------------------------------------------------


def test_exceptions_and_credential_endpoints_are_not_recorded(servers):
    env = {"IDENTITY_ENDPOINT": f"{servers.plain.url}/token"}
    with serving(env, **{"record.except_hosts": servers.secure.url}) as proxy:
        with client(proxy, ssl.create_default_context(cafile=servers.trusted / "ca.pem")) as web:
            assert web.get(servers.secure.url).text == "hello"
            assert web.get(servers.plain.url, headers={"DHP-Run": "1", "DHP-Fresh": "2"}).text == "hello"
        assert not {"dhp-run", "dhp-fresh"} & set(map(str.lower, servers.plain.seen[-1][2]))
        assert not proxy.notes.calls
        assert not proxy.server.routes.records(Origin("http", "169.254.169.254", 80))
        assert {"169.254.169.254", servers.plain.url[7:]} <= set(proxy.env["NO_PROXY"].split(","))
        assert proxy.server.summary.endswith(f"except to {servers.secure.url[8:]}")


def test_a_server_in_the_agents_own_processes_is_not_recorded_and_learns_the_run(proxy, servers):
    proxy.server.side.tree = SimpleNamespace(members=lambda: [psutil.Process()])
    with client(proxy) as web:
        assert web.post(servers.plain.url, headers={"DHP-Run": "1"}).text == "hello"
    assert (servers.plain.seen[-1][2]["dhp-run"], proxy.notes.calls) == ("1", [])


@pytest.mark.parametrize("secure", [False, True])
def test_a_websocket_passes_and_is_logged_once(proxy, servers, caplog, secure):
    url = (servers.secure if secure else servers.plain).url
    for _ in range(2):
        with (
            client(proxy) as web,
            web.stream("GET", url, headers={"Connection": "Upgrade", "Upgrade": "websocket"}) as answer,
        ):
            stream, got = answer.extensions["network_stream"], b""
            stream.write(b"second\n")
            while more := stream.read(100, WAIT_S):
                got += more
        assert (answer.status_code, got) == (101, b"first\nSECOND\n")
    assert (len(warnings(caplog)), proxy.notes.calls) == (1, [])


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_a_client_with_its_own_certificate_passes(proxy, servers, caplog, version):
    servers.mutual.socket.context.maximum_version = version
    tls = ssl.create_default_context(cafile=proxy.env["SSL_CERT_FILE"])
    tls.load_cert_chain(servers.trusted / "client.pem", servers.trusted / "client.key")
    with client(proxy, tls) as web:
        assert web.post(servers.mutual.url).text == "hello"
    assert (len(warnings(caplog)), proxy.notes.calls) == (1, [])


# --- only the agent -------------------------------------------------------------------------------------------


def test_a_process_without_the_secret_gets_nothing(servers):
    with serving({}, **{"record.routes": f"tool={servers.plain.url}"}) as proxy:
        for path in (
            "/",
            "/ca.pem",
            "/.dhp/ids",
            "/tool/a",
            f"/~http/{servers.plain.url[7:]}",
            f"/{'0' * 32}/tool",
        ):
            answer = httpx.get(proxy.url + path, trust_env=False)
            assert (answer.status_code, answer.json()["error"]["code"]) == (403, "proxy_secret_required")
        with httpx.Client(proxy=proxy.url, trust_env=False) as web:
            assert web.get(servers.plain.url).status_code == 407
            with pytest.raises(httpx.ProxyError, match="407"):
                web.get(servers.secure.url)
        assert not proxy.notes.calls
        assert httpx.get(proxy.env["DHP_RECORD_TOOL_URL"], trust_env=False).text == "hello"
        ids = httpx.get(f"{proxy.url}/.dhp/ids", headers={**secret(proxy), "DHP-Run": "a"}, trust_env=False)
        assert ids.json() == {"ids": {"asked": "a"}}


def test_no_record_turns_the_proxy_off():
    assert load({}, {}, ["agent"]).recording
    assert not load({"record.disabled": "true", "record.hosts": "a.example"}, {}, ["agent"]).recording
