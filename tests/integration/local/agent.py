"""An A2A agent that runs each message as Python code: ``agent.py DIRECTORY``. Its answer is ``repr(result)``.

The code may ``await``, and may use the names of this module, and ``send`` an event with the task's ``ids``.
"""

import ast
import asyncio
import inspect
import json
import os
import sys
import time
import traceback
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY = Path(sys.argv[1])
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
IS_RESTARTED = os.fstat(LOG).st_size > 0
CANCELED = set()
"""With ``--cancels``, the tasks that it calls canceled. Their code goes on."""


def note(what, **details):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **details}).encode() + b"\n")


def hold():
    """Waits to be killed, in the agent's first process."""
    note("hold")
    if not IS_RESTARTED:
        time.sleep(600)


def post(url, body):
    request = urllib.request.Request(url, json.dumps(body).encode(), {"Content-Type": "application/json"})
    with urllib.request.urlopen(request) as answer:
        return answer.read().decode()


def evaluate(source, **given):
    names = globals() | given
    try:
        if inspect.iscoroutine(
            waiting := eval(compile(source, "task.py", "exec", ast.PyCF_ALLOW_TOP_LEVEL_AWAIT), names)
        ):
            asyncio.run(waiting)
    except Exception:  # noqa: BLE001
        return traceback.format_exc()
    return repr(names.get("result"))


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        self.begin("application/json")
        self.wfile.write(json.dumps({
            "name": "local", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        }).encode())  # fmt: skip

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] == "CancelTask" and "--cancels" in sys.argv:
            CANCELED.add(call["params"]["id"])
        if (task := call.get("params", {}).get("id")) in CANCELED:
            self.begin("application/json")
            result = {"id": task, "contextId": "c", "status": {"state": "TASK_STATE_CANCELED"}}
            self.wfile.write(json.dumps({**envelope, "result": result}).encode())
            return
        if call["method"] != "SendStreamingMessage":
            self.begin("application/json")
            self.wfile.write(json.dumps({**envelope, "error": {"code": -32001, "message": "unknown"}}).encode())
            return
        self.begin("text/event-stream")

        def send(event):
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())

        for event in self.work(call["params"]["message"]["parts"][0]["text"], send):
            send(event)

    def work(self, source, send):
        task, context = os.urandom(16).hex(), str(uuid.uuid1(1))
        ids = {"taskId": task, "contextId": context}
        yield {"task": {"id": task, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}}
        text = evaluate(source, send=send, ids=ids)
        yield {"artifactUpdate": {**ids, "artifact": {"artifactId": "a", "parts": [{"text": text}]}}}
        yield {"statusUpdate": {**ids, "status": {"state": "TASK_STATE_COMPLETED"}}}

    def begin(self, content_type):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()


class Server(ThreadingHTTPServer):
    request_queue_size = 64


if os.environ.get("AGENT_LOOP") == "uvloop":
    asyncio.set_event_loop_policy(__import__("uvloop").EventLoopPolicy())
note("start")
Server(("127.0.0.1", int(os.environ.get("LOCAL_AGENT_PORT", "0"))), Agent).serve_forever()
