"""The services that the agents in ``agents/`` use. They count each step, and can hold its answer back."""

import json
import secrets
import ssl
import threading
from collections import defaultdict
from contextlib import ExitStack, contextmanager, suppress
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import StreamRequestHandler, ThreadingTCPServer

from sidecar.base.net.certs import Authority
from sidecar.testing.postgres import PostgresServer
from tests.integration.support.mail_server import mail_server

LOOPBACK = "127.0.0.1"
STEPS = ("plan", "command", "payment", "summary")


class World:
    """A model and a payment service behind a private CA, Postgres, a mail server, and a port for commands.

    Attributes:
        answers: by step and order, one for each time that the step has arrived. No two are equal.
        prompts: by order, the model's earlier answers that its last call has shown.
        callers: by order, the address from which that call has come.
        env: tells an agent the addresses.
        pause: called before each answer.
    """

    def __init__(self, postgres, mail, host):
        self.postgres, self._mail, self.host, self.callers = postgres, mail, host, {}
        self.authority = Authority.create("shop")
        self.answers, self.prompts, self._held = defaultdict(list), {}, {}
        self.pause = lambda: None
        self.env = {"MAIL_HOST": host, "MAIL_PORT": str(mail.ports["plain"])}
        self.env["DATABASE_URL"] = postgres.url().replace(LOOPBACK, host)
        postgres.query("CREATE TABLE orders (name text)")

    def hold(self, step, order):
        self._held[step, order] = threading.Event()

    def release(self, only=None):
        """Sends the answers that are held back, of all orders or of one."""
        for (_, order), each in self._held.items():
            if only in (None, order):
                each.set()

    def answer(self, step, order):
        self.answers[step, order].append(text := f"{step}-{secrets.token_hex(4)}.")
        if held := self._held.get((step, order)):
            held.wait()
        self.pause()
        return text

    def counts(self, order):
        """How often each step of an order has happened."""
        inserts = self.postgres.query("SELECT name FROM orders").count((order,))
        answered = {step: len(self.answers[step, order]) for step in STEPS}
        return answered | {"insert": inserts, "mail": self._mail.subjects.count(order)}

    def last_answers(self, order, *steps):
        return [self.answers[step, order][-1] for step in steps]


class Api(BaseHTTPRequestHandler):
    def do_POST(self):
        world, request = self.server.world, json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/payments":
            answer = {"receipt": world.answer("payment", request["order"])}
        else:
            step, order = request["messages"][-1]["content"].split()
            world.callers[order] = self.client_address[0]
            world.prompts[order] = [each["content"] for each in request["messages"] if each["role"] == "assistant"]
            message = {"role": "assistant", "content": world.answer(step, order)}
            answer = {"object": "chat.completion", "choices": [{"message": message, "finish_reason": "stop"}]}
        body = json.dumps(answer).encode()
        with suppress(OSError):  # the caller was killed
            self.send_response_only(200)
            self.send_header("Content-Type", "application/json")
            self.send_header("Content-Length", str(len(body)))
            self.end_headers()
            self.wfile.write(body)


class Shipping(StreamRequestHandler):
    def handle(self):
        self.server.world.answer("command", self.rfile.readline().decode().strip())
        with suppress(OSError):
            self.wfile.write(b"shipped\n")


@contextmanager
def _serving(world, handler, tls=None):
    with ThreadingTCPServer((world.host, 0), handler) as server:
        server.world, server.daemon_threads = world, True
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            world.release()
            server.shutdown()


@contextmanager
def running_world(directory, host=LOOPBACK):
    """Yields a ``World`` that listens at an address of this machine."""
    with ExitStack() as stack:
        settings = {"fsync": "off", "listen_addresses": ",".join({LOOPBACK, host})}
        postgres = stack.enter_context(PostgresServer(settings))
        if host != LOOPBACK:
            Path(postgres.query("SHOW hba_file")[0][0]).write_text("host all all all scram-sha-256")
            postgres.restart()
        world = World(postgres, stack.enter_context(mail_server(directory, host)), host)
        pair = world.authority.issue("api", [host, "api.shop.test"])
        (directory / "api.pem").write_bytes(pair.cert + pair.key)
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(directory / "api.pem")
        world.env["API_URL"] = f"https://{host}:{stack.enter_context(_serving(world, Api, tls))}"
        port = stack.enter_context(_serving(world, Shipping))
        world.env["SHIP"] = f'exec 3<>/dev/tcp/{host}/{port} && echo "$0" >&3 && read -r <&3'
        yield world
