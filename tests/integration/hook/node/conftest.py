"""Node programs as the tools of an agent, alone and under a real sidecar, and the servers that they call."""

import json
import select
import shutil
import socket
import ssl
import subprocess
import threading
from contextlib import ExitStack, suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from textwrap import dedent
from types import SimpleNamespace
from urllib.parse import urlsplit

import pytest

from sidecar.net.certs import Authority
from sidecar.testing.processes import free_port
from tests import runtimes
from tests.frameworks.environments import node_modules
from tests.published.harness import Tools

HERE = Path(__file__).parent
PASSWORD = "Basic YWRhOnNlY3JldA=="  # ada:secret


class Server(ThreadingHTTPServer):
    def __init__(self, handler, tls=None):
        super().__init__(("127.0.0.1", 0), handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.url, self.seen = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}", []
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def handle_error(self, *_):
        pass  # clients refuse its certificate

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()


class Shop(BaseHTTPRequestHandler):
    """Answers with the request's body, or at ``/drop`` not at all."""

    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def log_message(self, *_):
        pass

    def body(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while self.headers.get("Transfer-Encoding") and (size := int(self.rfile.readline(), 16)):
            body += self.rfile.read(size + 2)[:-2]
        if self.headers.get("Transfer-Encoding"):
            self.rfile.readline()
        return body

    def answer(self, status, body=b""):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def do_POST(self):
        body = self.body()
        self.server.seen.append([name.lower() for name in self.headers])
        self.close_connection = self.path == "/drop"
        if not self.close_connection:
            self.answer(200, body)

    do_GET = do_POST


class UsersProxy(Shop):
    """Needs a password, and leads to ``server.ports[PORT]``. So a call that goes past it fails."""

    def do_CONNECT(self):
        if self.headers["Proxy-Authorization"] != PASSWORD:
            self.answer(407)
            return
        with socket.create_connection(("127.0.0.1", self.server.ports[int(self.path.split(":")[1])])) as target:
            self.wfile.write(b"HTTP/1.1 200 OK\r\n\r\n")
            self.close_connection, other = True, {target: self.connection, self.connection: target}
            with suppress(OSError):
                while chunk := (ready := select.select([*other], [], [])[0][0]).recv(1 << 16):
                    other[ready].sendall(chunk)

    def do_POST(self):
        body, url = self.body(), urlsplit(self.path)
        if self.headers["Proxy-Authorization"] != PASSWORD:
            self.answer(407)
            return
        target = HTTPConnection("127.0.0.1", self.server.ports[url.port])
        target.request("POST", url.path, body, {name: "1" for name in self.headers if name.lower()[:4] == "dhp-"})
        self.answer(200, target.getresponse().read())
        target.close()


@pytest.fixture(scope="session")
def project(tmp_path_factory):
    """A directory with the libraries, certificates, the programs, and ``clients.mjs`` as ``bundle.cjs``."""
    directory = tmp_path_factory.mktemp("project")
    (directory / "node_modules").symlink_to(node_modules(HERE / "node_libraries"))
    for name in ("clients.mjs", "connections.mjs"):
        shutil.copy(HERE / name, directory)
    bundle(directory, "clients.mjs", "bundle.cjs")
    authority = Authority.create("private")
    pair = authority.issue("server", ["127.0.0.1", "shop.test"])
    (directory / "ca.pem").write_bytes(authority.pair.cert)
    (directory / "other.pem").write_bytes(Authority.create("other").pair.cert)
    (directory / "own.pem").write_bytes(pair.cert + pair.key)
    return directory


def bundle(directory, source, target):
    options = ["--bundle", "--minify", "--platform=node", f"--outfile={target}", "--log-level=error"]
    subprocess.run([directory / "node_modules/.bin/esbuild", source, *options], cwd=directory, check=True)


@pytest.fixture
def net(project):
    """The servers ``http`` and ``https``, and the user's ``proxy``. Only that reaches them at ``hidden``."""
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(project / "own.pem")
    tls.maximum_version = ssl.TLSVersion.TLSv1_2
    with ExitStack() as stack:
        plain, secure, proxy = map(stack.enter_context, (Server(Shop), Server(Shop, tls), Server(UsersProxy)))
        first, second = free_port(), free_port()
        proxy.ports = {first: plain.server_port, second: secure.server_port}
        yield SimpleNamespace(
            http=plain.url, https=secure.url, proxy=proxy.url.replace("//", "//ada:secret@"),
            hidden={"http": f"http://127.0.0.1:{first}", "https": f"https://shop.test:{second}"},
        )  # fmt: skip
        assert not [
            name for each in plain.seen + secure.seen for name in each if name.startswith(("dhp", "proxy"))
        ]


@pytest.fixture(scope="session")
def tools(tmp_path_factory):
    with Tools(tmp_path_factory.mktemp("tools")) as started:
        yield started


@pytest.fixture(params=runtimes.NODE_MAJORS, ids="node{}".format)
def major(request):
    return request.param


@pytest.fixture
def compare(tools, project, major):
    """Returns a function that runs Node alone and in a task, and returns the equal output and the calls."""

    def compare(*arguments, **env):
        alone, inside = tools.both([runtimes.node(major), "--no-warnings", *arguments], cwd=project, env=env)
        assert alone.status == 0, alone.stderr
        assert (inside.status, inside.stderr, inside.stdout) == (0, alone.stderr, alone.stdout)
        assert "the hook failed" not in tools.protected.log()
        return json.loads(alone.stdout), inside.calls

    return compare


@pytest.fixture
def script(project, request):
    """Returns a function that writes code to a file in the project, and returns its name."""

    def script(code, suffix=".mjs"):
        (project / (name := request.node.originalname + suffix)).write_text(dedent(code))
        return name

    return script
