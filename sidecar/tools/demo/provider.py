"""A stand-in for the services that ``accountant`` pays for: a streaming chat model and a billing service.

    python -m sidecar.tools.demo.provider --port 9190
    curl http://127.0.0.1:9190/counts      model calls and invoices so far

A report takes six model calls, and the third asks for an invoice. As with a real model, the wording and the ids
differ at each call. The server does the counting, so the bill is measured independently of agents and sidecars.
"""

from __future__ import annotations

import argparse
import json
import random
import time
import uuid
from collections.abc import Sequence
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

STEPS = (
    ("lookup", "I will start with the oldest open order."),
    ("lookup", "That one is settled, so on to the next order."),
    ("send_invoice", "This order was never billed: I am sending the invoice."),
    ("lookup", "The invoice is out, and two orders are left to check."),
    ("lookup", "Nothing is due there, which leaves only the newest order."),
    (None, "All four orders are delivered, and one invoice was sent."),
)
"""For each call of a report, the tool that the model asks for and what it says."""

OPENINGS = ("Right.", "Good.", "Very well.", "Let me see.", "Fine.", "All right.", "So.", "Understood.")


class Provider(ThreadingHTTPServer):
    """An HTTP server that counts model calls and invoices."""

    daemon_threads = True
    model = "fake"

    def __init__(self, address: tuple[str, int], seconds_per_word: float) -> None:
        super().__init__(address, Request)
        self.seconds_per_word = seconds_per_word
        self.counts = {"calls": 0, "invoices": 0}


class Request(BaseHTTPRequestHandler):
    """The handler of one HTTP request."""

    server: Provider

    def do_GET(self) -> None:
        """Responds with the counts."""
        self._begin("application/json")
        self.wfile.write(json.dumps(self.server.counts).encode())

    def do_POST(self) -> None:
        """Takes an invoice, or streams the model's next step. A call is paid for even if its agent dies."""
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with suppress(ConnectionError):
            if self.path == "/invoices":
                self.server.counts["invoices"] += 1
                self._begin("text/plain")
                self.wfile.write(f"invoice {self.server.counts['invoices']} was sent".encode())
            else:
                self.server.counts["calls"] += 1
                self._complete(request["messages"])

    def _complete(self, messages: list[dict[str, Any]]) -> None:
        step = sum(message["role"] == "assistant" for message in messages)
        tool, sentence = STEPS[step]
        words = f"({step + 1}) {random.choice(OPENINGS)} {sentence}".split()  # noqa: S311 - not a secret
        self._begin("text/event-stream")
        for word in words:
            time.sleep(self.server.seconds_per_word)
            self._send({"content": f"{word} "})
        if tool:
            function = {"name": tool, "arguments": json.dumps({"order": uuid.uuid4().hex[:6]})}
            call = {"index": 0, "id": f"call_{uuid.uuid4().hex}", "type": "function", "function": function}
            self._send({"tool_calls": [call]})
        usage = {"prompt_tokens": len(json.dumps(messages).split()), "completion_tokens": len(words)}
        self._send({}, "tool_calls" if tool else "stop", usage=usage)
        self.wfile.write(b"data: [DONE]\n\n")

    def _begin(self, media_type: str) -> None:
        self.send_response(200)
        self.send_header("Content-Type", media_type)
        self.end_headers()

    def _send(self, delta: dict[str, Any], finish: str | None = None, **more: object) -> None:
        choice = {"index": 0, "delta": delta, "finish_reason": finish}
        chunk = {"object": "chat.completion.chunk", "model": self.server.model, "choices": [choice], **more}
        self.wfile.write(f"data: {json.dumps(chunk)}\n\n".encode())

    def log_message(self, *_: object) -> None:
        """Suppresses the access log."""


def main(argv: Sequence[str] | None = None) -> None:
    """Serves until Ctrl-C."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--host", default="127.0.0.1")
    parser.add_argument("--port", type=int, default=9190, help="default 9190")
    parser.add_argument("--pace", type=float, default=0.02, help="seconds a word, default 0.02")
    parser.add_argument("--model", default=Provider.model, help="the name in its answers, which sets their price")
    args = parser.parse_args(argv)
    with Provider((args.host, args.port), args.pace) as server, suppress(KeyboardInterrupt):
        server.model = args.model
        server.serve_forever()


if __name__ == "__main__":
    main()
