"""An A2A agent with a model loop, a payment and an approval: ``agent.py DIRECTORY URL``. Tests edit a copy.

It remembers each context in its memory. The model's words ``pay``, ``ask``, ``read`` and ``hold`` are its tools.
"""

import json
import os
import sys
import time
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PROMPT = "You are version one."
QUESTION = "May I pay?"
AMOUNT = 10
DIRECTORY, URL = Path(sys.argv[1]), sys.argv[2]
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
CONTEXTS, CONTEXT_OF, TASKS = {}, {}, set()


def note(what):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid()}).encode() + b"\n")


def call(path, body=None):
    data = None if body is None else json.dumps(body).encode()
    with urllib.request.urlopen(
        urllib.request.Request(URL + path, data, {"Content-Type": "application/json"})
    ) as answer:
        return json.load(answer)


def instructions():
    return PROMPT


def use(tool, name):
    if tool == "pay":
        return call("/pay", {"name": name, "amount": AMOUNT})
    if tool == "read":
        return call("/rates")
    if (DIRECTORY / "hold").exists():
        note("hold")
        time.sleep(600)
    return "held"


def work(messages, name):
    """Returns the state in which the turn ends, and its text."""
    while True:
        request = {"model": "m", "messages": [{"role": "system", "content": instructions()}, *messages]}
        messages.append(answer := call("/v1/chat/completions", request)["choices"][0]["message"])
        tool = answer["content"].split()[0]
        if tool in ("ask", "done"):
            return ("INPUT_REQUIRED", QUESTION) if tool == "ask" else ("COMPLETED", answer["content"])
        messages.append({"role": "tool", "content": json.dumps(use(tool, name))})


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        self.begin("application/json")
        self.wfile.write(json.dumps({
            "name": "payer", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        }).encode())  # fmt: skip

    def do_POST(self):
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope, message = {"jsonrpc": "2.0", "id": request["id"]}, request["params"].get("message", {})
        if request["method"] != "SendStreamingMessage" or message.get("taskId", None) not in {None, *TASKS}:
            self.begin("application/json")
            self.wfile.write(json.dumps({**envelope, "error": {"code": -32001, "message": "unknown"}}).encode())
            return
        self.begin("text/event-stream")
        for event in self.events(message):
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())

    def events(self, message):
        task, context = (message.get(name) or str(uuid.uuid1(1)) for name in ("taskId", "contextId"))
        TASKS.add(task)
        context = CONTEXT_OF.setdefault(task, context)
        yield {"task": {"id": task, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}}
        (messages := CONTEXTS.setdefault(context, [])).append(
            {"role": "user", "content": message["parts"][0]["text"]}
        )
        try:
            state, text = work(messages, messages[0]["content"].split()[0])
        except OSError as error:
            state, text = "FAILED", str(error)
        said = {"messageId": str(uuid.uuid1(1)), "role": "ROLE_AGENT", "parts": [{"text": text}]}
        status = {"state": f"TASK_STATE_{state}", "message": said}
        yield {"statusUpdate": {"taskId": task, "contextId": context, "status": status}}

    def begin(self, content_type):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()


note("start")
ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
