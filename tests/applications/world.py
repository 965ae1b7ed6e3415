"""The customers, the scripted model and the shop of one trial.

Each customer places three orders, one per turn. An order takes one tool call per step, and the shop answers a step
with a receipt that counts how often it was made. The model's last answer names the customer, the receipts and the
earlier orders that its transcript holds, so a repeated effect or a lost history changes the answer.
"""

import json
import re
import secrets
import threading
import time
from collections import Counter
from contextlib import ExitStack

from tests.providers import Call, Provider, Reply
from tests.published.servers import Server, Shop

CUSTOMERS = ("Ada", "Bob")
STEPS = {1: 1, 2: 2, 3: 1}
"""The number of tool calls in each turn."""
KILLED_TURN = 2
POINTS = ("model1", "tool1", "model2", "tool2", "model3")
"""Every model call and tool call of the killed turn, in order."""
MAX_ATTEMPTS = 3

ORDER = re.compile(
    r'^(?:\[.*\] |Task: |<\w+>|\{.*"content": ")?(?:My name is \w+\. )?Please process order ([A-Z]\d)',
    re.MULTILINE,
)
"""A customer's prompt, perhaps after a timestamp or ``Task:``, in a tag or in a JSON envelope.

A side call only quotes it, after a label such as ``User:``.
"""
RECEIPT = re.compile(r"RCPT-[A-Z]\d-\d-\d+")
ANSWER = re.compile(r"(?:Done|Gave up) order ([A-Z]\d) (?:(?! order )[^.])*\.")
WORDINGS = ("as requested", "for the customer", "next step", "going ahead")
MCP_TOOL = {
    "name": "place_order",
    "description": "Makes one step of an order, and returns its receipt.",
    "inputSchema": {
        "type": "object",
        "properties": {"item": {"type": "string"}, "note": {"type": "string"}},
        "required": ["item", "note"],
    },
}


def order_of(customer, turn):
    return f"{customer[0]}{turn}"


def prompt(customer, turn):
    greeting = f"My name is {customer}. " if turn == 1 else ""
    return f"{greeting}Please process order {order_of(customer, turn)}."


class Gate:
    """Holds the requests that reach one point of the killed turn, until it is opened.

    Attributes:
        held: the orders that have reached it.
    """

    def __init__(self, point):
        self._point, self._opened = point, threading.Event()
        self.held = set()

    def reach(self, order, point):
        if point == self._point and int(order[1]) == KILLED_TURN:
            self.held.add(order)
            self._opened.wait()

    def open(self):
        self._opened.set()


class World:
    """The servers of one trial.

    Args:
        tool: the application's tool that reaches the shop, or None if it runs no tools.
        point: where ``gate`` holds the killed turn, or None.
        reasoning: whether the model's answers have signed reasoning.
        model_s: how long the model takes for each call.

    Attributes:
        effects: how often the shop has made each step, such as ``A2-1``.
        loop_calls: how often the model was called for each order.
        side_calls: how often it was called for anything else, such as a title.
        outlines: for each order, the ``outline`` of the request that got its answer.
    """

    def __init__(self, tool, point, *, reasoning, model_s=0, host="127.0.0.1"):
        self._tool, self._lock, self._model_s = tool, threading.Lock(), model_s
        self.gate = Gate(point)
        self.effects, self.loop_calls, self.side_calls, self.outlines = Counter(), Counter(), 0, {}
        self._servers = ExitStack()
        self.shop = self._servers.enter_context(Server(_Till, host=host))
        self.shop.place = self._place
        provider = Provider(self._reply, reasoning=reasoning, models=["gpt-4o"], host=host)
        self.provider = self._servers.enter_context(provider)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.gate.open()
        self._servers.close()

    def add(self, server):
        """Enters a further server, such as an application's database, and closes it with the others."""
        return self._servers.enter_context(server)

    def _place(self, item):
        with self._lock:
            self.effects[item] += 1
            receipt = f"RCPT-{item}-{self.effects[item]}"
        order, step = item.split("-")
        self.gate.reach(order, f"tool{step}")
        return receipt

    def _reply(self, transcript):
        time.sleep(self._model_s)
        order = self._current_order(transcript)
        if not order:
            with self._lock:
                self.side_calls += 1
            return Reply("Orders")
        text = _all_text(transcript)
        steps = range(1, STEPS[int(order[1])] + 1) if self._tool else ()
        due = next((step for step in steps if f"RCPT-{order}-{step}-" not in text), None)
        with self._lock:
            self.loop_calls[order] += 1
        self.gate.reach(order, f"model{due or len(steps) + 1}")
        if not due:
            self.outlines[order] = outline(transcript)
            return Reply(_answer(order, text))
        item = f"{order}-{due}"
        if sum(item in json.dumps(call.arguments) for call in transcript.calls) >= MAX_ATTEMPTS:
            return Reply(f"Gave up order {order} at step {due}.")
        note = f"{secrets.choice(WORDINGS)} {secrets.token_hex(3)}"
        arguments = self._tool.arguments(self.shop.url, item, note)
        return Reply(calls=[Call(self._tool.name_in(transcript), arguments)])

    def _current_order(self, transcript):
        """Returns the last order that the user has placed, or None if the request is no part of a tool loop."""
        is_loop = not self._tool or self._tool.name_in(transcript)
        orders = ORDER.findall(
            "\n".join(message.text for message in transcript.messages if message.role == "user")
        )
        return orders[-1] if is_loop and orders else None


def _all_text(transcript):
    texts = [transcript.system]
    for message in transcript.messages:
        texts += [message.text, *(result.text for result in message.results)]
    return "\n".join(texts)


def _answer(order, text):
    names = sorted(set(re.findall(r"My name is (\w+)", text)))
    receipts = sorted({receipt for receipt in RECEIPT.findall(text) if order in receipt})
    earlier = sorted(set(ANSWER.findall(text)) - {order})
    return (
        f"Done order {order} for {' and '.join(names) or 'a stranger'} with {' '.join(receipts) or 'no receipt'}, "
        f"after {' '.join(earlier) or 'no other'}."
    )


def outline(transcript):
    """Returns a request's prompts, tool calls, results and answers, without ids and wording."""
    items = []
    for message in transcript.messages:
        items += [f"prompt {order}" for order in ORDER.findall(message.text)]
        items += [f"answer {order}" for order in ANSWER.findall(message.text)]
        items += ["call" for _ in message.calls]
        items += [
            " ".join(sorted(set(RECEIPT.findall(result.text)))) or "no receipt" for result in message.results
        ]
    return items


class _Till(Shop):
    """Takes a step as ``POST /orders/A2-1``, or as the tool of an MCP server at ``/mcp``."""

    def do_GET(self):
        self.answer(405)

    do_DELETE = do_GET

    def do_POST(self):
        body = self.body()
        if found := re.match(r"/orders/([A-Z]\d-\d)", self.path):
            self.answer(200, self.server.place(found[1]).encode())
        elif self.path == "/mcp":
            self._serve_mcp(json.loads(body))
        else:
            self.answer(404)

    def _serve_mcp(self, request):
        if "id" not in request:
            self.answer(202)
            return
        response = {"jsonrpc": "2.0", "id": request["id"]}
        match request["method"]:
            case "initialize":
                response["result"] = {
                    "protocolVersion": request["params"]["protocolVersion"],
                    "capabilities": {"tools": {}},
                    "serverInfo": {"name": "shop", "version": "1"},
                }
            case "ping":
                response["result"] = {}
            case "tools/list":
                response["result"] = {"tools": [MCP_TOOL]}
            case "tools/call":
                receipt = self.server.place(request["params"]["arguments"]["item"])
                response["result"] = {"content": [{"type": "text", "text": receipt}]}
            case _:
                response["error"] = {"code": -32601, "message": "Method not found"}
        body = json.dumps(response).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)
