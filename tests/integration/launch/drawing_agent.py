"""An A2A agent whose tasks depend on drawn values. ``drawing_agent.cjs`` is its twin in Node.

A message is ``SCENARIO SHOP``. Each scenario says ``waiting`` and waits for the file ``go``, where tests kill it.
"""

import functools
import json
import os
import random
import secrets
import signal
import subprocess
import sys
import time
import urllib.request
import uuid
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from sidecar.worker.agents.decorator import recorded

DIRECTORY = Path(sys.argv[1])
PUT = "import sys, uuid, urllib.request as r; r.urlopen(sys.argv[1], str(uuid.uuid4()).encode()).read()"
WAIT = object()


class Question(dict):
    """The data with which a scenario asks its client."""


def post(url, body):
    return urllib.request.urlopen(url, json.dumps(body).encode()).read().decode()


def is_first_run():
    return not (DIRECTORY / "go").exists()


def invoice(shop):
    reference = f"INV-{int(time.time())}-{datetime.now(UTC):%f}"
    post(f"{shop}/invoices", reference)
    yield WAIT
    post(f"{shop}/mails", reference)


def branches(shop):
    for number in range(12):
        side = "heads" if random.random() < 0.5 and time.time_ns() // 1000 % 3 else "tails"
        post(f"{shop}/{side}", number)
    post(f"{shop}/set", [*{f"item {each}" for each in range(20)}])
    yield WAIT


def lottery(_):
    yield f"number {random.randint(0, 10**12)}"
    with (DIRECTORY / "late").open("a") as file:
        while not (DIRECTORY / "die").exists():
            time.sleep(0.01)
        is_first = not file.tell()
        print(random.random(), file=file, flush=True)
        if is_first:  # at once, since the answer to any probe would report the draw
            os.kill(os.getpid(), signal.SIGKILL)


def password(shop):
    word = secrets.token_urlsafe(24)
    post(f"{shop}/users", {"greeting": f"Welcome, use {word}"})
    yield WAIT
    post(f"{shop}/mails", word)


def nonce(shop):
    urllib.request.urlopen(f"{shop}/read?iv={os.urandom(12).hex()}&text={is_first_run()}").read()
    yield WAIT


def sealed(_):
    yield f"{os.urandom(12).hex()} {is_first_run()}"
    while is_first_run():
        time.sleep(0.01)


def voucher(shop):
    code = secrets.token_urlsafe(16)
    yield f"your code: {code}"
    yield WAIT
    post(f"{shop}/vouchers", code)
    yield f"{code} is valid"


@functools.cache
def process_key():
    return secrets.token_hex(16)


def keeper(shop):
    post(f"{shop}/keys", process_key())
    yield WAIT


def teller(_):
    yield process_key()


def processes(shop):
    subprocess.run(["sh", "-c", '"$0" -c "$1" "$2"; "$0" -c "$1" "$2"', sys.executable, PUT, shop], check=True)
    yield WAIT


def closures(shop):
    def charger(customer):
        @recorded
        def charge():
            return post(f"{shop}/charges", customer["name"])

        return charge

    for name in ["ada"] if is_first_run() else ["bob", "ada"]:  # as parallel calls may come
        charger({"name": name})()
    yield WAIT


def approval(shop):
    form = Question(form={"request": {"id": f"request_{random.randint(10**6, 10**7)}"}})
    answer = yield form
    post(f"{shop}/refunds", [form["form"], answer])


tasks = {}


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def begin(self, content_type):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()

    def do_GET(self):
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        card = {
            "name": "drawing", "description": "", "version": "1", "capabilities": {"streaming": True},
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"], "skills": [],
        }  # fmt: skip
        self.begin("application/json")
        self.wfile.write(json.dumps(card).encode())

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] != "SendStreamingMessage":
            self.begin("application/json")
            self.wfile.write(json.dumps({**envelope, "error": {"code": -32001, "message": "no task"}}).encode())
            return
        self.begin("text/event-stream")
        for event in work(call["params"]["message"]):
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())


def work(message):
    text, task = message["parts"][0]["text"], message.get("taskId") or str(uuid.uuid4())
    ids, answer = {"taskId": task, "contextId": message.get("contextId") or task}, text if task in tasks else None

    def status(state, part=None):
        said = {"message": {"messageId": str(uuid.uuid4()), "role": "ROLE_AGENT", "parts": [part]}} if part else {}
        return {"statusUpdate": {**ids, "status": {"state": f"TASK_STATE_{state}", **said}}}

    if task not in tasks:
        yield {"task": {"id": task, "contextId": ids["contextId"], "status": {"state": "TASK_STATE_WORKING"}}}
        tasks[task] = globals()[text.split()[0]](text.split()[1])
    while (said := next_of(tasks[task], answer)) is not None:
        if isinstance(said, Question):
            yield status("INPUT_REQUIRED", {"data": said})
            return
        artifact = {"artifactId": "a", "parts": [{"text": "waiting" if said is WAIT else said}]}
        yield {"artifactUpdate": {**ids, "artifact": artifact}}
        while said is WAIT and is_first_run():
            time.sleep(0.01)
    yield status("COMPLETED")


def next_of(scenario, answer):
    try:
        return scenario.send(answer)
    except StopIteration:
        return None


(DIRECTORY / "pid").write_text(str(os.getpid()))
ThreadingHTTPServer.request_queue_size = 64
ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
