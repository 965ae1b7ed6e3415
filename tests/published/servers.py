"""The servers that programs call, alone and inside a task: a shop, and a company's proxy."""

import select
import socket
import threading
from contextlib import suppress
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import urlsplit

PASSWORD = "YWRhOnNlY3JldA=="  # ada:secret


class Server(ThreadingHTTPServer):
    def __init__(self, handler, tls=None, port=0, host="127.0.0.1"):
        super().__init__((host, port), handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True, do_handshake_on_connect=False)
        self.url, self.seen = f"{'https' if tls else 'http'}://{host}:{self.server_port}", []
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

    def has_password(self):
        return self.headers.get("Proxy-Authorization", "").partition(" ")[2] == PASSWORD

    def do_CONNECT(self):
        if not self.has_password():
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
        if not self.has_password():
            self.answer(407)
            return
        target = HTTPConnection("127.0.0.1", self.server.ports[url.port])
        target.request("POST", url.path, body, {name: "1" for name in self.headers if name.lower()[:4] == "dhp-"})
        self.answer(200, target.getresponse().read())
        target.close()
