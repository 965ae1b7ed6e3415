"""The recording proxy's port and ``exec``, with one real sidecar. No task runs, so calls pass unrecorded."""

from __future__ import annotations

import gzip
import json
import socket
import ssl
import subprocess
import sys
import threading
import zlib
from types import SimpleNamespace

import httpx
import pytest
from cryptography import x509

from sidecar.base.net.certs import write_files
from sidecar.testing.processes import SidecarProcess, free_port
from tests.integration.support.origin import Handler, origin

EXEC = [sys.executable, "-m", "sidecar.cli", "exec"]
WAIT_S = 30


class Tool(Handler):
    proceed, hung_up = threading.Semaphore(0), threading.Semaphore(0)

    def answer(self):
        match self.path.partition("?")[0].rpartition("/")[2]:
            case "stream":
                packer = zlib.compressobj(wbits=31)
                self.begin_stream(content_encoding="gzip")
                for word in (b"one\n", b"two\n"):
                    self.chunk(packer.compress(word) + packer.flush(zlib.Z_SYNC_FLUSH))
                    self.proceed.acquire(timeout=WAIT_S)
                self.chunk(packer.flush())
                self.chunk(b"")
            case "silent":
                self.begin_stream()
                self.rfile.read()
                self.hung_up.release()
            case "cut":
                self.begin_stream()
                self.chunk(b"half")
                self.close_connection = True
            case "drop":
                self.close_connection = True
            case "redirect":
                self.respond(b"", 307, location=self.headers["x-to"])
            case "busy":
                self.respond(b"later", 429, retry_after=7)
            case _:
                if "gzip" in self.headers.get("accept-encoding", ""):
                    self.respond(gzip.compress(b"hello"), content_encoding="gzip", set_cookie="a=b")
                else:
                    self.respond(b"hello")


@pytest.fixture(scope="module")
def running(tmp_path_factory):
    directory = tmp_path_factory.mktemp("proxy")
    write_files(directory, ["localhost"])
    with origin(Tool) as plain, origin(Tool, directory) as secure, origin(Tool, directory) as unlisted:
        port, down = free_port(), f"http://127.0.0.1:{free_port()}"
        options = {
            "agent": down, "port": "0", "control_port": "0", "store": f"sqlite:///{directory}/journal.db",
            "record": f"OpenAI={plain.url}/v1/, down={down}", "record_port": str(port),
            "record__hosts": f"LOCALHOST:{plain.server_port},{secure.url}", "record__directory": f"{directory}/ca",
            "front__request_bytes_max": "1MiB",
        }  # fmt: skip
        url, trusted = f"http://127.0.0.1:{port}", {"SSL_CERT_FILE": str(directory / "ca.pem")}
        # The sidecar must ignore a proxy variable that names itself.
        sidecar = SidecarProcess("sidecar", options, directory, env={**trusted, "HTTPS_PROXY": url})
        try:
            with httpx.Client(
                transport=httpx.HTTPTransport(retries=8), timeout=60
            ) as web:  # waits for the sidecar
                ca = web.get(f"{url}/ca.pem").text
            yield SimpleNamespace(
                url=url, port=port, plain=plain, secure=secure, unlisted=unlisted, trusted=trusted, ca=ca
            )  # fmt: skip
        finally:
            sidecar.kill()
        assert not [line for line in sidecar.lines() if "Traceback" in line or "s3cret" in line]


@pytest.fixture
def proxy(running):
    for each in (running.plain, running.secure, running.unlisted):
        each.seen.clear()
    return running


@pytest.fixture(params=["route", "http proxy", "https proxy"])
def client(request, proxy):
    """A client of a recorded upstream, in each of the three ways. ``client.origin`` is that upstream."""
    server = proxy.secure if request.param == "https proxy" else proxy.plain
    routed = request.param == "route"
    with httpx.Client(
        base_url=f"{proxy.url}/openai" if routed else f"{server.url}/v1", proxy=None if routed else proxy.url,
        verify=ssl.create_default_context(cadata=proxy.ca), timeout=WAIT_S, trust_env=False,
    ) as client:  # fmt: skip
        client.origin = server
        yield client


def exchange(proxy, *messages):
    """Sends each message after the head of the previous answer, and returns all that follows the last one."""
    with socket.create_connection(("127.0.0.1", proxy.port), WAIT_S) as raw, raw.makefile("rb") as answers:
        for each in messages[:-1]:
            raw.sendall(each.encode())
            while answers.readline().strip():
                pass
        raw.sendall(messages[-1].encode())
        return answers.read().decode()


def head(line, host="127.0.0.1", *headers):
    return "\r\n".join([f"{line} HTTP/1.1", f"Host: {host}", "Connection: close", *headers, "", ""])


# --- forwarding -----------------------------------------------------------------------------------------------


def test_a_call_arrives_as_it_was_sent(client):
    headers = {"authorization": "Bearer s3cret", "connection": "x-hop", "x-hop": "1", "proxy-authorization": "x"}
    for content in (b"\xff" * 200_000, iter([b"\xff" * 100_000] * 2)):
        answer = client.post("/a%2Fb/c:d?key=s3cret&x=%20+", content=content, headers=headers)
        assert (answer.text, answer.headers.get("content-encoding")) == ("hello", "gzip")
        client.cookies.clear()
        method, path, got, body = client.origin.seen.pop()
        assert (method, path, body) == ("POST", "/v1/a%2Fb/c:d?key=s3cret&x=%20+", b"\xff" * 200_000)
        assert (got["host"], got["authorization"]) == (f"localhost:{client.origin.server_port}", "Bearer s3cret")
        assert not {"x-hop", "proxy-authorization", "cookie", "content-type"} & {name.lower() for name in got}


def test_each_event_of_a_compressed_stream_arrives_before_the_next_is_sent(client):
    with client.stream("GET", "/stream") as answer:
        lines = answer.iter_lines()
        for word in ("one", "two"):
            assert next(lines) == word
            Tool.proceed.release()
        assert not list(lines)


def test_an_agent_that_hangs_up_ends_a_silent_stream(client):
    with client.stream("GET", "/silent"):
        pass
    assert Tool.hung_up.acquire(timeout=WAIT_S)


def test_upstream_failures_reach_the_agent_and_are_not_retried(client):
    busy = client.post("/busy")
    assert (busy.status_code, busy.headers["retry-after"], busy.text) == (429, "7", "later")
    assert int(client.head("/busy").headers["content-length"]) == len("later")
    for path in ("/drop?key=s3cret", "/cut"):
        with pytest.raises(httpx.RemoteProtocolError):
            client.put(path)
    assert len(client.origin.seen) == 4


def test_an_upstream_that_is_down_is_named(proxy):
    assert "the upstream down cannot be reached" in httpx.get(f"{proxy.url}/down?key=s3cret").text


def test_a_redirect_is_not_followed_and_stays_on_its_route(proxy):
    for to, expected in {
        f"{proxy.plain.url}/v1/mcp/": f"{proxy.url}/openai/mcp/",
        "/v1/b?c": f"{proxy.url}/openai/b?c",
        "/v1beta": f"{proxy.url}/~http/localhost:{proxy.plain.server_port}/v1beta",
        "b?c": "b?c",
        proxy.unlisted.url: proxy.unlisted.url,
    }.items():
        assert httpx.get(f"{proxy.url}/openai/redirect", headers={"x-to": to}).headers["location"] == expected
    assert (len(proxy.plain.seen), proxy.unlisted.seen) == (5, [])


def test_plain_http_in_a_tunnel_expectations_and_upgrade_offers(proxy):
    host = f"localhost:{proxy.plain.server_port}"
    assert "hello" in exchange(proxy, f"CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n\r\n", head("GET /a", host))
    waiting = head("POST /openai", "localhost", "Expect: 100-continue", "Content-Length: 2", "Upgrade: h2c")
    assert "hello" in exchange(proxy, waiting, "hi")
    assert "hello" in exchange(proxy, head(f"GET {proxy.url}/openai/b"))
    assert [(path, body) for _, path, _, body in proxy.plain.seen] == [("/a", b""), ("/v1", b"hi"), ("/v1/b", b"")]


# --- refusals -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("message", "status", "code"),
    [
        (head("GET http://{other}/"), 403, "proxy_host_not_recorded"),
        (head("GET http://{other}/", "{listed}"), 403, "proxy_host_not_recorded"),
        (head("CONNECT {other}"), 403, "proxy_host_not_recorded"),
        (head("CONNECT {other}", "x", "Proxy-Authorization: Basic YWdlbnQ6"), 403, "proxy_host_not_recorded"),
        (head("GET http://{listed}@{other}/"), 400, "proxy_bad_request"),
        (head("GET http://{other}#@{listed}/"), 400, "proxy_bad_request"),
        (head("GET //{other}/"), 404, "proxy_unknown_route"),
        (head("GET /openai@{other}/"), 404, "proxy_unknown_route"),
        (head("GET /openai/../admin"), 400, "proxy_bad_request"),
        (head("GET /openai/%2e%2E%2fadmin"), 400, "proxy_bad_request"),
        (head("GET /openai/a\\..;/"), 400, "proxy_bad_request"),
        (head("GET /openai/a", "rebound.invalid"), 403, "proxy_foreign_host"),
        (head("GET /", "rebound.invalid"), 403, "proxy_foreign_host"),
        (head("POST /openai/a", "localhost", "Origin: null"), 403, "proxy_foreign_origin"),
        (head("GET /openai/a", "localhost", "Sec-Fetch-Site: cross-site"), 403, "proxy_foreign_origin"),
        (head("GET /~http/{other}/"), 403, "proxy_host_not_recorded"),
        (head("GET /.dhp/ids"), 403, "proxy_secret_required"),
        (head("POST /openai/a", "localhost", "Content-Length: 1048577"), 413, "proxy_request_too_large"),
        ("Authorization: s3cret\r\n\r\n", 400, "proxy_bad_request"),
    ],
)
def test_only_listed_upstreams_are_reached(proxy, message, status, code):
    listed, other = (f"localhost:{each.server_port}" for each in (proxy.plain, proxy.unlisted))
    answer = exchange(proxy, message.format(listed=listed, other=other))
    assert answer.startswith(f"HTTP/1.1 {status} ")
    assert json.loads(answer.partition("\r\n\r\n")[2])["error"]["code"] == code
    assert proxy.plain.seen == proxy.unlisted.seen == []


def test_a_tunnel_serves_only_its_own_host(proxy):
    host = f"localhost:{proxy.plain.server_port}"
    connect = f"CONNECT {host} HTTP/1.1\r\nHost: {host}\r\n\r\n"
    assert "proxy_foreign_host" in exchange(proxy, connect, head("GET /a", "fronted.invalid"))
    assert not proxy.plain.seen


def test_the_ca_is_limited_to_the_recorded_hosts(proxy):
    extensions = x509.load_pem_x509_certificate(proxy.ca.encode()).extensions
    constraints = extensions.get_extension_for_class(x509.NameConstraints).value
    assert constraints.permitted_subtrees == [x509.DNSName("localhost")]
    assert {str(each.value) for each in constraints.excluded_subtrees} == {"0.0.0.0/0", "::/0"}


@pytest.mark.parametrize(
    ("arguments", "text"), [(["--", "true"], "needs --attach"), (["--attach", "shared", "--"], "needs a command")]
)
def test_exec_explains_why_it_starts_nothing(arguments, text, tmp_path):
    done = subprocess.run([*EXEC, *arguments], capture_output=True, text=True, check=False, cwd=tmp_path)
    assert (done.returncode, text in done.stderr) == (2, True)
