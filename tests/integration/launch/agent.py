"""An A2A agent for the launcher's tests. It uses only the standard library, so that it starts in a moment.

It appends what happens to it to ``--log``, as JSON lines. A message's words steer its task: ``hold`` waits for the
file ``go`` beside the log, ``crash`` ends the process, ``kill`` does so by SIGKILL, ``advance`` reports one
more step in each process, a URL is called like a model, and ``pay:URL`` is posted
by a worker that the first such task starts. ``command`` runs a program that waits for ``go``, and
``beat:URL`` starts a thread outside the task that reads the URL for ever. ``script:FILE`` runs a Python file,
which gets ``note``, ``beside`` and the message's ``words``, and whose ``result`` is noted.
"""

import argparse
import collections
import json
import os
import runpy
import signal
import socket
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

parser = argparse.ArgumentParser()
parser.add_argument("--log", type=Path, required=True)
parser.add_argument("--port", type=int, default=0)
parser.add_argument("--host", default="127.0.0.1")
parser.add_argument("--name", default="light")
parser.add_argument("--description", default="")
parser.add_argument("--base", action="append", help="serves a card below each of these paths")
parser.add_argument("--card", default="agent-card.json")
parser.add_argument("--key", type=Path, help="shows its card only for the X-Api-Key in this file")
parser.add_argument("--index", choices=("openapi", "adk"), help="lists the base paths")
parser.add_argument("--more-ports", action="store_true", help="first opens a silent port, and one without a card")
parser.add_argument("--children", action="store_true", help="starts processes that leave its group and session")
parser.add_argument("--remembers", action="store_true", help="reports the tasks of earlier processes as working")
parser.add_argument("--deaf", action="store_true", help="ignores SIGTERM")
parser.add_argument("--blocks", action="store_true", help="serves one request at a time")
parser.add_argument("--polled", action="store_true", help="does not stream")
args = parser.parse_args()
BASES = args.base or [""]
LOG = os.open(args.log, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)


def note(what, **details):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **details}).encode() + b"\n")


def beside(name):
    return args.log.with_name(name).exists()


def on_signal(number, _):
    note("signal", name=signal.Signals(number).name)
    if not args.deaf:
        os._exit(0)


def start_children():
    idle = "sleep 600 >/dev/null 2>&1 & echo $!"
    for kind, env in (("daemon", os.environ), ("bare", {"PATH": os.environ["PATH"]})):
        started = subprocess.check_output(["sh", "-c", idle], env=env, start_new_session=True)
        note("child", kind=kind, child=int(started))
    note("child", kind="setsid", child=subprocess.Popen(["sleep", "600"], start_new_session=True).pid)
    relay = subprocess.Popen(
        ["sh", "-c", f"env -u DHP_STDIO_RELAY {idle}; wait"], env={**os.environ, "DHP_STDIO_RELAY": "1"},
        stdout=subprocess.PIPE, start_new_session=True,
    )  # fmt: skip
    note("child", kind="relay", child=relay.pid)
    note("child", kind="relay", child=int(relay.stdout.readline()))


payments, worker_started = collections.deque(), threading.Lock()
started_tasks, polled_tasks, beats = set(), {}, []


def pay_forever():
    while True:
        if payments:
            url, paid = payments.popleft()
            urllib.request.urlopen(url, b'{"amount": 5}').read()
            paid.set()
        time.sleep(0.01)


def pay(url):
    payments.append((url, paid := threading.Event()))
    if worker_started.acquire(blocking=False):
        threading.Thread(target=pay_forever, daemon=True).start()
    paid.wait()


def beat_forever():
    while not beats:
        time.sleep(0.01)
    while True:
        urllib.request.urlopen(beats[0]).read()
        time.sleep(0.05)


def run_unseen(events, task):
    for event in events:
        if "artifactUpdate" in event:
            parts = [
                *(task.get("artifacts") or [{"parts": []}])[0]["parts"],
                *event["artifactUpdate"]["artifact"]["parts"],
            ]
            task["artifacts"] = [{"artifactId": "a", "parts": parts}]
        else:
            task["status"] = event["statusUpdate"]["status"]


class Nothing(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        self.send_error(404)


class Agent(Nothing):
    def do_GET(self):
        cards = {f"{base}/.well-known/{args.card}": base for base in BASES if not beside("no card")}
        if args.key and self.headers["X-Api-Key"] != args.key.read_text():
            self.send_error(401)
        elif (base := cards.get(self.path)) is not None:
            url = f"http://127.0.0.1:{self.server.server_port}{base}/rpc"
            self.answer({
                "name": args.name + (base if len(BASES) > 1 else ""), "version": "1",
                "description": args.description,
                "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
                "capabilities": {"streaming": not args.polled}, "skills": [],
                "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
            })  # fmt: skip
        elif (args.index, self.path) == ("openapi", "/openapi.json"):
            self.answer({"paths": {path: {} for path in cards}})
        elif (args.index, self.path) == ("adk", "/list-apps"):
            self.answer([base.removeprefix("/a2a/") for base in BASES])
        else:
            self.send_error(404)

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        stale = {"id": call["params"].get("id"), "contextId": "c", "status": {"state": "TASK_STATE_WORKING"}}
        if call["method"] == "SendStreamingMessage":
            self.stream(envelope, self.work(call["params"]["message"]["parts"][0]["text"]))
        elif call["method"] == "SendMessage":
            events = self.work(call["params"]["message"]["parts"][0]["text"])
            task = next(events)["task"]
            polled_tasks[task["id"]] = task
            if not (args.polled or call["params"].get("configuration", {}).get("returnImmediately")):
                run_unseen(events, task)
            self.answer({**envelope, "result": {"task": task}})
            threading.Thread(target=run_unseen, args=(events, task), daemon=True).start()
        elif stale["id"] in polled_tasks:
            self.answer({**envelope, "result": polled_tasks[stale["id"]]})
            note("poll")
        elif args.remembers and call["method"] == "SubscribeToTask":
            self.stream(envelope, [{"task": stale}])
            threading.Event().wait()
        elif args.remembers and stale["id"] not in started_tasks:
            self.answer({**envelope, "result": stale})
        else:
            self.answer({**envelope, "error": {"code": -32001, "message": "no such task"}})

    def work(self, text):
        ids = {"taskId": str(uuid.uuid4()), "contextId": str(uuid.uuid4())}
        started_tasks.add(ids["taskId"])

        def chunk(said, **more):
            return {"artifactUpdate": {**ids, "artifact": {"artifactId": "a", "parts": [{"text": said}]}, **more}}

        yield {
            "task": {"id": ids["taskId"], "contextId": ids["contextId"], "status": {"state": "TASK_STATE_WORKING"}}
        }
        for url in (word for word in text.split() if word.startswith("http://")):
            body = json.dumps({"model": "m", "messages": [{"role": "user", "content": text}]}).encode()
            urllib.request.urlopen(urllib.request.Request(url, body, {"Content-Type": "application/json"})).read()
        for word in (word for word in text.split() if word.startswith("pay:")):
            pay(word.removeprefix("pay:"))
        for file in (word.removeprefix("script:") for word in text.split() if word.startswith("script:")):
            note(
                "result",
                value=runpy.run_path(file, {"note": note, "beside": beside, "words": text.split()})["result"],
            )
        beats.extend(word.removeprefix("beat:") for word in text.split() if word.startswith("beat:"))
        if "command" in text.split():
            note("command")
            subprocess.run(
                ["sh", "-c", 'until [ -e "$0" ]; do sleep 0.05; done', args.log.with_name("go")], check=True
            )
        yield chunk(f"{args.name}: ")
        for step in range(args.log.read_text().count('"serving"') if "advance" in text.split() else 0):
            message = {"messageId": f"s{step}", "role": "ROLE_AGENT", "parts": [{"text": f"step {step}"}]}
            yield {"statusUpdate": {**ids, "status": {"state": "TASK_STATE_WORKING", "message": message}}}
        note("run", text=text)
        if "crash" in text.split():
            os._exit(70)
        if "kill" in text.split():
            os.kill(os.getpid(), signal.SIGKILL)
        while "hold" in text.split() and not beside("go"):
            time.sleep(0.01)
        yield chunk(text, append=True, lastChunk=True)
        state = "TASK_STATE_FAILED" if "fail" in text.split() else "TASK_STATE_COMPLETED"
        note("done", text=text)
        yield {"statusUpdate": {**ids, "status": {"state": state}}}

    def answer(self, value):
        body = json.dumps(value).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def stream(self, envelope, events):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        for event in events:
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())


class Server(ThreadingHTTPServer):
    request_queue_size = 64

    def process_request(self, *request):
        (self.process_request_thread if args.blocks else super().process_request)(*request)

    def handle_error(self, *_):
        if not isinstance(sys.exception(), ConnectionError):  # a probe that has given up
            super().handle_error(*_)


signal.signal(signal.SIGTERM, on_signal)
signal.signal(signal.SIGINT, on_signal)
if args.children:
    start_children()
if args.blocks:
    threading.Thread(target=beat_forever, daemon=True).start()
note("start")
if beside("broken"):
    sys.stdout.write("loading\n")
    sys.stderr.write("KeyError: 'API_KEY'\n")
    sys.exit(7)
if args.more_ports:
    silent = socket.create_server(("127.0.0.1", 0))
    threading.Thread(target=Server(("127.0.0.1", 0), Nothing).serve_forever, daemon=True).start()
while beside("importing"):
    time.sleep(0.01)
Server.address_family = socket.AF_INET6 if ":" in args.host else socket.AF_INET
server = Server((args.host, args.port), Agent)
note("serving", port=server.server_port)
server.serve_forever()
