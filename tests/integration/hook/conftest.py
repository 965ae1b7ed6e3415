"""Agents with the hook loaded, and a stand-in for the proxy that notes what the hook sends it.

``HOOK_PYTHON`` and ``HOOK_NODE`` select other interpreters; tests of a library that they lack are skipped.
"""

import base64
import json
import os
import re
import shutil
import subprocess
import sys
import threading
from contextlib import ExitStack
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from textwrap import dedent
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote_plus

import httpx
import pytest

from bridge.journal import Kind
from bridge.steps.kinds.value import DrawnValues, Report
from sidecar import hook

HERE = Path(__file__).parent
OPTIONAL = "" if "HOOK_PYTHON" in os.environ else "hypercorn|flask"
COMMANDS = {
    "python": [os.environ.get("HOOK_PYTHON", sys.executable), HERE / "scripted.py"],
    "node": [os.environ.get("HOOK_NODE") or shutil.which("node"), HERE / "scripted.mjs"],
}

MCP_RESULT = {
    "protocolVersion": "2025-06-18", "capabilities": {}, "serverInfo": {"name": "shop", "version": "1"},
    "tools": [{"name": "pay", "inputSchema": {"type": "object"}}], "content": [],
}  # fmt: skip
"""Answers each of MCP's requests that the tests make."""


class Seen(NamedTuple):
    target: str
    headers: dict
    body: bytes
    settings: dict

    @property
    def run(self):
        return self.headers.get("dhp-run")

    @property
    def listed(self):
        value = self.headers.get("dhp-fresh")
        return json.loads(base64.urlsafe_b64decode(value + "==")) if value else {}

    @property
    def fresh(self):
        return {name: self.listed.get(name, empty) for name, empty in (("ids", {}), ("varying", []))}


class Server(ThreadingHTTPServer):
    """Answers every request with 200, and ``/.dhp/ids`` with all the ids that it has been sent."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.port, self.seen, self.notes = self.server_port, [], []
        self.foreign_token, self.foreign_questions = "", []
        self.drawn, self.follows, self._values = [], True, {}
        threading.Thread(target=self.serve_forever, args=(0.01,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def exchange_values(self, run, request):
        """Treats all runs as those of one task, and keeps every reported draw."""
        if report := Report.parse(request):
            drawn = report.clocks | report.values | report.secrets | report.reached
            self.drawn.append(
                {"phase": "values", "run": run, "process": report.process, "drawn": drawn, "copied": {}}
            )
        if "scope" not in request:
            return {"follows": self.follows}
        values = self._values.setdefault(run, DrawnValues(run))
        for position, body in enumerate(self.drawn):
            values.apply(position, Kind.CALL, body)
        process, found = values.take(request["scope"], [key for seen in self.seen for key in seen.fresh["ids"]])
        return {"process": process, "values": found, "follows": True}

    def runs(self):
        """The run of each call, by the last part of its path."""
        return {each.target.rpartition("/")[2]: each.run for each in self.seen}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True
    origin, settings = "", None

    def log_message(self, *arguments):
        pass

    def do_POST(self):
        body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        while self.headers.get("Transfer-Encoding") and (size := int(self.rfile.readline(), 16)):
            body += self.rfile.read(size + 2)[:-2]
        if self.headers.get("Transfer-Encoding"):
            self.rfile.readline()
        headers = {name.lower(): ", ".join(self.headers.get_all(name)) for name in self.headers}
        if self.path == "/broken":
            self.close_connection = True
            return
        answer = b"{}"
        if self.path == "/.dhp/ids":
            ids = {key: each for seen in self.server.seen for key, each in seen.fresh["ids"].items()}
            answer = json.dumps({"ids": ids}).encode()
        elif self.path == "/.dhp/values":
            answer = json.dumps(self.server.exchange_values(headers["dhp-run"], json.loads(body))).encode()
        elif self.path.startswith("/.dhp/foreign?peer=") and self.server.foreign_token:
            self.server.foreign_questions.append(dict(parse_qsl(self.path.partition("?")[2])))
            answer = json.dumps({"token": self.server.foreign_token}).encode()
        elif self.path.startswith("/.dhp/note?"):
            self.server.notes.append(unquote_plus(self.path.partition("=")[2]))
        elif not self.path.startswith("/.dhp/"):
            target = self.origin + self.path if self.path.startswith("/") else self.path
            self.server.seen.append(seen := Seen(target, headers, body, self.settings))
            self.server.exchange_values(seen.run, seen.listed.get("drawn", {}))
        if self.path.endswith("/mcp") and "id" in (request := json.loads(body or "{}")):
            answer = json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": MCP_RESULT}).encode()
        location = self.path.partition("redirect=")[2]
        self.send_response(403 if self.command == "CONNECT" else 307 if location else 200)
        self.send_header("Location", location)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(answer)))
        self.end_headers()
        self.wfile.write(answer)

    def do_CONNECT(self):
        if "DHP-Connect" not in self.headers:
            self.do_POST()
            return
        assert self.headers["Proxy-Authorization"].startswith("Basic YWdlbnQ6")
        self.settings = json.loads(base64.urlsafe_b64decode(self.headers["DHP-Connect"] + "=="))
        scheme, port = ("http", ":80") if self.settings.get("tls") is None else ("https", ":443")
        self.origin = f"{scheme}://{self.path.removesuffix(port)}"
        self.wfile.write(b"HTTP/1.1 200 OK\r\nDHP-Connected: 1\r\n\r\n")

    do_GET = do_PUT = do_POST


@pytest.fixture
def serve():
    """Returns a function that starts a ``Server``."""
    with ExitStack() as stack:
        yield lambda tls=None: stack.enter_context(Server(tls))


@pytest.fixture
def proxy(serve):
    return serve()


@pytest.fixture
def hooked(proxy):
    """Returns a function that makes an agent's environment. Calls to loopback are not recorded."""

    def hooked(**variables):
        url = f"http://agent:secret@127.0.0.1:{proxy.port}"
        env = {
            "PATH": os.environ["PATH"],
            "DHP_PROXY": url,
            "DHP_PROXY_EXCEPT": "127.0.0.1,localhost,::1",
            **variables,
        }
        ours = dict.fromkeys(("HTTP_PROXY", "HTTPS_PROXY", "http_proxy", "https_proxy"), url)
        ours |= dict.fromkeys(("NO_PROXY", "no_proxy"), "127.0.0.1")
        hidden = {name: [value, env.get(name), env.get(name)] for name, value in ours.items()}
        return env | ours | hook.environment(env) | {"DHP_PROXY_HIDDEN": json.dumps(hidden)}

    return hooked


@pytest.fixture
def agent_of(hooked, proxy, tmp_path, agent_loop):
    """Returns a function that starts a scripted agent. The agent is a function that runs code in a run."""
    with ExitStack() as stack:
        web = stack.enter_context(httpx.Client(trust_env=False, timeout=60, verify=False))

        def start(language, prefix=(), **variables):
            if not COMMANDS[language][0]:
                pytest.skip("Node.js is not installed")
            if agent_loop == "uvloop" and "HOOK_PYTHON" in os.environ:
                pytest.skip("that interpreter may lack uvloop")
            log, variables = tmp_path / "agent.log", variables | {"AGENT_LOOP": agent_loop}
            process = subprocess.Popen(
                [*prefix, *COMMANDS[language]], env=hooked(**variables), cwd=tmp_path, stdout=subprocess.PIPE,
                stderr=stack.enter_context(log.open("a")),
            )  # fmt: skip
            stack.enter_context(process)
            stack.callback(process.kill)
            port = process.stdout.readline().decode().strip()
            assert port, log.read_text()

            def agent(run, code, *, rerun=False):
                headers = ({"DHP-Run": run} if run else {}) | ({"DHP-Rerun": "1"} if rerun else {})
                answer = web.post(f"http://127.0.0.1:{port}", content=dedent(code), headers=headers).json()
                if re.search(f"No module named '({OPTIONAL})", answer.get("error", "")):
                    pytest.skip(answer["error"].splitlines()[-1])
                assert "error" not in answer, answer["error"]
                return answer["result"]

            agent.log = lambda: "\n".join([log.read_text(), *proxy.notes])
            return agent

        yield start


@pytest.fixture
def python(agent_of):
    return agent_of("python")


@pytest.fixture
def node(agent_of):
    return agent_of("node")
