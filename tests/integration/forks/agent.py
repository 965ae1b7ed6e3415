"""An LLM agent with a local tool, a recorded function and a payment. ``behaviour.json`` stands for its code."""

import ctypes
import datetime as dt
import json
import multiprocessing
import os
import random
import secrets
import shutil
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from contextlib import closing, suppress
from functools import cache
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from sidecar.worker import recorded

UPSTREAM, KEY = os.environ["UPSTREAM"], os.environ["OPENAI_API_KEY"]
REPO = Path(os.environ.get("REPO", "repo"))
TASKS, MEMORY, LISTED, START = {}, [], [], dt.datetime.now(dt.UTC).isoformat()
MEETING, AT_WORK, PROBED = threading.Barrier(3), threading.Event(), threading.Event()


def post(path, body, opener=urllib.request.urlopen, **headers):
    headers |= {"content-type": "application/json", "authorization": f"Bearer {KEY}"}
    with opener(urllib.request.Request(UPSTREAM + path, json.dumps(body).encode(), headers)) as answer:
        return json.load(answer)


def ask(messages, text, **more):
    messages.append({"role": "user", "content": text})
    reply = {"choices": [{"message": {"role": "assistant", "content": f"Noted: {text[:12]}"}}], "echo": None}
    answer = post("/v1/chat/completions", {"model": "gpt-4o", "messages": messages, "reply": reply, **more})
    messages.append(answer["choices"][0]["message"])
    return answer["text"]


@recorded
def send_mail(to):
    with Path(os.environ["MAILBOX"]).open("a") as mailbox:
        mailbox.write(to + "\n")
    return "sent"


def stray():
    """Calls that no task records: a plain one, one that the hook leaves alone, and a function."""
    for attempt in (lambda: post("/plain", {}), lambda: post("/own", {}, Host="other"), lambda: send_mail("x")):
        with suppress(OSError, RuntimeError):
            attempt()


def count(port):
    with socket.create_connection(("127.0.0.1", port)) as counter:
        counter.sendall(b"INCR tasks\r\n")
        counter.recv(9)


def book(file, item):
    with closing(sqlite3.connect(file)) as db, db:
        db.execute("CREATE TABLE IF NOT EXISTS orders (item)")
        before = db.execute("SELECT count(*) FROM orders").fetchall()
        return before, db.execute("INSERT INTO orders VALUES (?)", [item]).lastrowid


def probe(file):
    """Makes a query that no recording has."""
    with closing(sqlite3.connect(file)) as db:
        db.execute("SELECT ?", [os.getpid()]).fetchall()


def native_write(file):
    """Adds a row or a line behind the hook's back, as a library in C or Rust would."""
    if file.endswith(".db"):
        library, database = ctypes.CDLL(getattr(sys.modules["_sqlite3"], "__file__", None)), ctypes.c_void_p()
        library.sqlite3_open(file.encode(), ctypes.byref(database))
        script = "PRAGMA journal_mode=WAL; CREATE TABLE IF NOT EXISTS notes (id, text);"
        script += "INSERT INTO notes VALUES (hex(randomblob(6)), 'tea')"
        library.sqlite3_exec(database, script.encode(), None, None, None)
    else:
        libc = ctypes.CDLL(None)
        libc.write(number := libc.open(file.encode(), os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o644), b"tea\n", 4)
        libc.close(number)


def ask_in_child():
    child = multiprocessing.get_context("fork").Process(target=ask, args=([], "Think."))
    child.start()
    child.join()
    if child.exitcode and "--exits" in sys.argv:
        os._exit(1)
    if child.exitcode:
        raise OSError("the child has died")


def process_id():
    return os.getpid()


def play(messages):
    """Makes a random number of calls, and returns a secret that it has sent."""
    for _ in range(random.randint(1, 3)):
        ask(messages, f"Up since {START}. Rolled {random.randint(1, 1000)}.")
    time.sleep(0.5)
    post("/pay", {"voucher": (voucher := secrets.token_hex(16)), "reply": {"echo": None}})
    return voucher


def count_in_redis(messages):
    with __import__("redis").from_url(os.environ["REDIS_URL"]) as client:
        ask(messages, f"From {client.get('tasks')} to {client.incr('tasks')}, so {client.get('tasks')}.")


@cache
def download(path):
    """Is made once in each process, which works without its answer only if it is ``/optional``."""
    with (
        suppress(*[OSError] * (path == "/optional")),
        urllib.request.urlopen(f"{UPSTREAM}{path}/version") as answer,
    ):
        answer.read()


def call_itself(path, *, on_new_port):
    server = SERVER
    if on_new_port:
        server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        threading.Thread(target=server.handle_request, daemon=True).start()
    urllib.request.urlopen(f"http://127.0.0.1:{server.server_port}{path}", b"{}").close()


def hand_over(behaviour):
    """Gives work to other parts of the same process."""
    if behaviour.get("queues"):
        __import__("redis").from_url(os.environ["REDIS_URL"]).rpush("jobs", "job")
    if path := behaviour.get("calls_itself"):
        call_itself(path, on_new_port=behaviour.get("on_new_port"))
    if "trace_s" in behaviour:  # with a delay, the background write loses its race with the answer
        (tracer := threading.Timer(behaviour["trace_s"], post, ["/trace", {"reply": {"echo": None}}])).start()
        tracer.join(0 if behaviour["trace_s"] else None)


def pay_for_both():
    """A worker that pays once while two tasks wait for it."""
    MEETING.wait()
    post("/pay", {"reply": {"echo": None}})
    MEETING.wait()


def brief_work(text, behaviour):
    """Two model calls round a payment, with the faults that ``behaviour`` names."""
    steady, messages = (
        recorded if behaviour.get("wrapped") else lambda each: each,
        MEMORY * behaviour.get("remembers", 0),
    )
    ask(messages, f"{text} {os.getpid() if behaviour.get('tells_pid') else ''}")
    if LISTED:
        ask(messages, f"Tools: {LISTED}")
    if tools := behaviour.get("tools"):
        ask(messages, "Choose " + next(iter({f"tool{each}" for each in range(tools)})))
    if behaviour.get("mcp"):
        opening = {"jsonrpc": "2.0", "id": 1, "method": "initialize", "params": {"protocolVersion": "2025-11-25"}}
        version = post("/mcp", opening)["result"].get("protocolVersion", "2025-03-26")
        post("/mcp", {"jsonrpc": "2.0", "id": 2, "method": "tools/list"}, **{"mcp-protocol-version": version})
    if path := behaviour.get("downloads"):
        download(path)
    voucher = play(messages) if behaviour.get("dice") else ""
    if behaviour.get("redis"):
        count_in_redis(messages)
    if port := behaviour.get("counter"):
        steady(count)(port)
    if file := behaviour.get("probes"):
        probe(file)
    for file in behaviour.get("databases", ()):
        booked = book(file, behaviour.get("item", "tea").format(pid=os.getpid()))
        ask(messages, f"Booked {booked}")
    for file in behaviour.get("native", ()):
        native_write(file)
    if behaviour.get("child"):
        ask_in_child()
    if file := behaviour.get("writes"):
        Path(file).write_text(f"by {os.getpid()}" if behaviour.get("signs") else "done")
    post("/pay", {"worker": steady(process_id)() if behaviour.get("posts_pid") else 0, "reply": {"echo": None}})
    last = ask([] if behaviour.get("no_loop") else messages, "Sum up.")
    hand_over(behaviour)
    MEMORY[:] = messages
    return last + voucher


def work(text):
    behaviour, messages, reference = json.loads(Path("behaviour.json").read_text()), [], str(uuid.uuid4())
    for _ in range(behaviour.get("meets", 0)):
        MEETING.wait()
    if behaviour.get("awaits_probe"):
        AT_WORK.set()
        PROBED.wait()
    if behaviour.get("brief"):
        return brief_work(text, behaviour)
    ask(messages, f"{text} It is {dt.datetime.now(dt.UTC).isoformat()}.")
    with (REPO / "notes.txt").open("a") as notes:
        notes.write("checked\n")
    if not behaviour.get("forgets"):
        post("/pay", {"sum": behaviour.get("sum", 5), "reference": reference, "reply": {"echo": None}})
    send_mail("ann")
    ask(messages, f"{(REPO / 'notes.txt').read_text()} in {REPO.absolute()}")
    last = ask(messages, behaviour.get("prompt", "Sum up."), do=behaviour.get("do", []))
    if behaviour.get("more"):
        post("/refund", {})
    return f"{behaviour.get('word', 'Paid')} {reference}: {last}"


def with_session(context, text):
    """Returns a text after the earlier ones in a framework's stored session, if the agent has one."""
    if "SESSIONS" not in os.environ:
        return text
    session, run = __import__("agents").SQLiteSession(context, os.environ["SESSIONS"]), __import__("asyncio").run
    run(session.add_items([{"role": "user", "content": text}]))
    return " ".join(each["content"] for each in run(session.get_items()))


def pay_after_the_task():
    while not Path("ended").exists():
        time.sleep(0.01)
    post("/late", {})


OWN_ROUTES = {
    "/asks": lambda: ask([], "For the task."),
    "/writes": lambda: Path("ledger.txt").write_text("paid"),
    "/lingers": lambda: threading.Thread(target=pay_after_the_task).start(),
}


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if not self.path.startswith(os.environ.get("CARD_BELOW", "")):
            return self.send_error(404)
        if "PRIVATE_CARD" in os.environ and self.headers["x-api-key"] != os.environ["CLIENT_KEY"]:
            return self.send_error(401)
        if AT_WORK.is_set() and not PROBED.is_set():  # as middleware that audits each request
            Path("audit.txt").write_text("probed")
            download("/optional")
            PROBED.set()
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        interface = {"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
        card = {"name": "clerk", "description": "Pays.", "version": "1", "capabilities": {}, "skills": []}
        return self.answer(card | {"supportedInterfaces": [interface]})

    def do_POST(self):
        rpc = json.loads(self.rfile.read(int(self.headers["content-length"])))
        if self.path in OWN_ROUTES:
            OWN_ROUTES[self.path]()
            return self.answer({})
        if self.headers["x-api-key"] != os.environ.get("CLIENT_KEY"):
            return self.send_error(401)
        frame = {"jsonrpc": "2.0", "id": rpc["id"]}
        if "message" not in rpc["params"]:
            task = TASKS.get(rpc["params"].get("id"))
            return self.answer(frame | ({"result": task} if task else {"error": {"code": -32001, "message": "?"}}))
        message = rpc["params"]["message"]
        if "OWN_CONTEXTS" in os.environ and message.get("contextId"):
            return self.answer(frame | {"error": {"code": -32602, "message": "no such context"}})
        task = {
            "id": message.get("taskId") or str(uuid.uuid4()),
            "contextId": message.get("contextId") or str(uuid.uuid4()),
        }
        try:
            text = with_session(task["contextId"], message["parts"][0]["text"])
            task["artifacts"] = [{"artifactId": "a", "parts": [{"text": work(text)}]}]
            task["status"] = {"state": "TASK_STATE_COMPLETED"}
            if message["parts"][0]["text"] == "Ask me.":
                said = {"messageId": task["id"], "role": "ROLE_AGENT", "parts": [{"text": "Again?"}]}
                task |= {"status": {"state": "TASK_STATE_INPUT_REQUIRED", "message": said}, "artifacts": []}
        except OSError as error:
            said = {"messageId": str(uuid.uuid4()), "role": "ROLE_AGENT", "parts": [{"text": str(error)}]}
            task["status"] = {"state": "TASK_STATE_FAILED", "message": said}
        if json.loads(Path("behaviour.json").read_text()).get("replies"):
            reply = {"messageId": task["id"], "contextId": task["contextId"], "role": "ROLE_AGENT"}
            reply["taskId"] = task["id"]
            TASKS[task["id"]] = task | {"artifacts": [{"artifactId": "b", "parts": [{"text": "Only stored."}]}]}
            return self.answer(frame | {"result": {"message": reply | {"parts": task["artifacts"][0]["parts"]}}})
        TASKS[task["id"]] = task
        return self.answer(frame | {"result": {"task": task}})

    def answer(self, body):
        data = json.dumps(body).encode()
        self.send_response(200)
        self.send_header("content-type", "application/json")
        self.send_header("content-length", str(len(data)))
        self.end_headers()
        self.wfile.write(data)

    def log_message(self, *_):
        pass


def start_own_server():
    """Finds a port closed, starts a server on it, and calls that."""
    server = ThreadingHTTPServer(("127.0.0.1", 0), BaseHTTPRequestHandler, bind_and_activate=False)
    server.server_bind()
    with suppress(ConnectionRefusedError):
        HTTPConnection(*server.server_address).connect()
        sys.exit("the port is taken")
    try:
        urllib.request.urlopen(f"http://127.0.0.1:{server.server_port}/")  # in a test, it is sent to the proxy
    except OSError as error:
        if hasattr(error, "status"):
            raise
    server.server_activate()
    threading.Thread(target=server.serve_forever, daemon=True).start()
    (connection := HTTPConnection(*server.server_address)).request("GET", "/")
    assert connection.getresponse().status == 501


if url := os.environ.get("CURL"):
    subprocess.run(["env", "-i", shutil.which("curl"), "-s", url], check=False)
if "--connect" in sys.argv:
    socket.create_connection((sys.argv[-2], int(sys.argv[-1]))).close()
if "--writes" in sys.argv:
    native_write(sys.argv[-1])
if "--worker" in sys.argv:
    jobs = __import__("redis").from_url(os.environ["REDIS_URL"], socket_timeout=None)
    jobs.blpop("jobs", 0.01)
    threading.Thread(target=jobs.blpop, args=["jobs"], daemon=True).start()
if "--own-server" in sys.argv:
    start_own_server()
if "--lists" in sys.argv:
    listing = {"jsonrpc": "2.0", "id": 1, "method": "tools/list"}
    LISTED.append(post("/mcp", listing)["result"])
if "--version-check" in sys.argv:
    with urllib.request.urlopen(f"{UPSTREAM}/v1/version") as version:
        LISTED.append(json.load(version))
if "--payer" in sys.argv:
    threading.Thread(target=pay_for_both, daemon=True).start()
if "--stray" in sys.argv:
    stray()
SERVER = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
SERVER.serve_forever()
