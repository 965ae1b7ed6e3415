"""A server that the application starts: ``own_server.py KIND TARGET``. It stores or pays what it is sent."""

import json
import sys
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

from wires import post

KIND, TARGET = sys.argv[1:]
LEDGER = Path(TARGET).open("a", buffering=1) if KIND == "open file" else None  # noqa: SIM115


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_POST(self):
        order = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if KIND == "payment":
            post(TARGET, order)
        elif KIND == "open file":
            print(order["what"], file=LEDGER)
        elif KIND == "file":
            with Path(TARGET).open("a") as file:
                print(order["what"], file=file)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"{}")


server = HTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)  # noqa: T201
server.serve_forever()
