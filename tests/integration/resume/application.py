"""An A2A application with a tool loop and a store of its own: ``application.py DIRECTORY SETTINGS``.

The settings are JSON: the ``model``, ``shop`` and ``mail`` servers, an ``api`` of ``wires``, and ``traits``.
"""

import asyncio
import fcntl
import json
import os
import queue
import secrets
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import uuid
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from wires import WIRES, post

DIRECTORY, SETTINGS = Path(sys.argv[1]), json.loads(sys.argv[2])
TRAITS, WIRE = SETTINGS["traits"], WIRES[SETTINGS["api"]]
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
IS_RESTARTED = os.fstat(LOG).st_size > 0
DATA = DIRECTORY / "data"
histories, carts, tasks, busy = defaultdict(list), defaultdict(list), {}, set()
TOOLS = (
    "add",
    "mail",
    "write",
    "insert",
    "pay",
    "stamp",
    "checkout",
    "delegate",
    "wait",
    "list",
    "echo",
    "settle",
    "send",
)
unsaved, brokers, folders, queued = [], [], {}, queue.Queue()


def note(what, **details):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), "at": time.time(), **details}).encode() + b"\n")


def sql(statement, *values):
    with closing(sqlite3.connect(DATA / "app.db", timeout=30)) as database, database:
        return database.execute(statement, values).fetchall()


def save(context, items, calls=()):
    histories[context] += items
    for item in items:
        if "jsonl" in TRAITS:
            with (folders.get(context, DATA) / f"{context}.jsonl").open("a") as file:
                print(json.dumps(item), file=file)
        elif "sqlite" in TRAITS:
            stored = json.dumps(item) + " " * 50_000 * ("long rows" in TRAITS)
            row = str(uuid.uuid4()), context, stored, json.dumps(calls)
            unsaved.append(row) if "saver" in TRAITS else sql("INSERT INTO messages VALUES (?, ?, ?, ?)", *row)
    if "checkpoints" in TRAITS:
        sql("INSERT INTO checkpoints VALUES (?, ?, ?)", time.time_ns(), context, json.dumps(histories[context]))
        sql("DELETE FROM checkpoints WHERE context = ? AND at < ?", context, time.time_ns() - 10**8)


def keep_saving():
    while True:
        time.sleep(0.4)
        while unsaved:
            sql("INSERT INTO messages VALUES (?, ?, ?, ?)", *unsaved.pop(0))


def keep_working():
    while True:
        context, message, result = queued.get()
        threading.Thread(target=lambda *job: job[2].put(turn(*job[:2])), args=[context, message, result]).start()


def through_queue(context, message):
    queued.put((context, message, result := queue.Queue()))
    return result.get()


def load():  # noqa: C901
    DATA.mkdir(exist_ok=True)
    for path in () if "shared" in TRAITS else DATA.glob("*.jsonl"):
        histories[path.stem] = [*map(json.loads, path.read_text().splitlines())]
    if {"sqlite", "jobs", "credits"} & {*TRAITS}:
        sql("CREATE TABLE IF NOT EXISTS messages (id TEXT PRIMARY KEY, context, item, calls)")
        sql("CREATE TABLE IF NOT EXISTS jobs (id TEXT PRIMARY KEY, context, status)")
        sql("CREATE TABLE IF NOT EXISTS orders (id TEXT PRIMARY KEY, item)")
        sql("CREATE TABLE IF NOT EXISTS credits AS SELECT 10 AS n")
        sql("CREATE TABLE IF NOT EXISTS checkpoints (at, context, history)")
        open_calls = {}
        for context, item, calls in sql("SELECT context, item, calls FROM messages ORDER BY rowid"):
            histories[context].append(json.loads(item))
            open_calls[context] = json.loads(calls)
        for context, calls in open_calls.items() if "interrupts" in TRAITS else ():
            save(context, WIRE().results([(call, "interrupted") for call in calls]) if calls else [])
    for trait, target in (("saver", keep_saving), ("queue", keep_working)):
        if trait in TRAITS:
            threading.Thread(target=target).start()
    for order, item in sql("SELECT id, item FROM orders WHERE item != 'paid'") if "settles" in TRAITS else ():
        post(SETTINGS["shop"], {"what": item, "order": order})
        sql("UPDATE orders SET item = 'paid' WHERE id = ?", order)
    for kind in (trait.removeprefix("own server: ") for trait in TRAITS if trait.startswith("own server: ")):
        start_server(kind)
    if "flags orders" in TRAITS:
        sql("UPDATE orders SET item = 'check'")
    if "registers" in TRAITS:
        post(SETTINGS["shop"] + "/agents", {"what": "registered"})
    if "refunds" in TRAITS:
        for _ in sql("SELECT id FROM jobs WHERE status = 'running'"):
            sql("UPDATE credits SET n = n + 1")
    if "fails jobs" in TRAITS:
        sql("UPDATE jobs SET status = 'failed' WHERE status = 'running'")
    for job, context in (
        sql("SELECT id, context FROM jobs WHERE status = 'running'") if "continues" in TRAITS else ()
    ):
        threading.Thread(target=continue_job, args=[job, context]).start()


def start_server(kind):
    """With ``-S``, it runs without the hook, as a native server does."""
    target = SETTINGS["shop"] if kind == "payment" else DATA / "ledger"
    command = [sys.executable, *["-S"] * ("native" in TRAITS), Path(__file__).with_name("own_server.py")]
    server = subprocess.Popen([*command, kind, target], stdout=subprocess.PIPE)
    SETTINGS["own"] = int(server.stdout.readline())


def continue_job(job, context):
    busy.update([context] if "one at a time" in TRAITS else ())
    try:
        loop(context, [*histories[context]])
        sql("UPDATE jobs SET status = 'done' WHERE id = ?", job)
    finally:
        busy.discard(context)


def hold():
    if not IS_RESTARTED:
        note("hold")
        time.sleep(600)


def use(context, tool, what):  # noqa: C901
    """``what`` may end in ``!``, after which the first process waits to be killed."""
    if tool == "add":
        carts[context].append(what)
        if "mails additions" in TRAITS:
            use(context, "mail", what)
        if "notes additions" in TRAITS:
            use(context, "write", what)
    elif tool == "list":
        what = " ".join(carts[context])
    elif tool == "mail":
        with socket.create_connection(("127.0.0.1", SETTINGS["mail"])) as server:
            server.sendall(f"{what} {uuid.uuid4()}\n".encode())
            server.recv(2)
    elif tool == "send":
        post(f"http://127.0.0.1:{SETTINGS['own']}/orders", {"what": what})
    elif tool == "publish":  # its connection stays open, as a message broker's does
        brokers.append(socket.create_connection(("127.0.0.1", SETTINGS["mail"])))
        brokers[-1].sendall(f"{what}\n".encode())
        brokers[-1].recv(2)
    elif tool == "write":
        with (DATA / "ledger").open("a") as file:
            print(what, file=file)
    elif tool == "insert":
        sql("INSERT INTO orders VALUES (?, ?)", str(uuid.uuid4()), what)
    elif tool in ("pay", "stamp"):
        post(SETTINGS["shop"], {"what": what, "id": str(uuid.uuid4())} | {"pid": os.getpid() * (tool == "stamp")})
    elif tool == "token":
        post(SETTINGS["shop"], {"what": what, "token": secrets.token_hex(16)})
    elif tool == "ship":
        post(SETTINGS["shop"] + "/parcels", {"what": what, "worker": os.getpid()})
    elif tool == "settle":
        for order, item in sql("SELECT id, item FROM orders WHERE item != 'paid'"):
            post(SETTINGS["shop"], {"what": item, "order": order})
            use(context, "wait", what)
            sql("UPDATE orders SET item = 'paid' WHERE id = ?", order)
    elif tool == "read":
        what = subprocess.run(["cat", __file__], capture_output=True, check=True).stdout[:3].decode() + what
    elif tool == "echo":
        script = f"echo {what} >> ledger" + "; sleep 600" * (what == "slowly" and not IS_RESTARTED)
        subprocess.run(["sh", "-c", script], cwd=DATA, check=True)
    elif tool == "smtp":
        mail = {"sender": "shop@shop.test", "recipients": [f"{what}@shop.test"], "hostname": "127.0.0.1"}
        mail["start_tls"] = False
        asyncio.run(__import__("aiosmtplib").send("Subject: tea", port=int(os.environ["SMTP_PORT"]), **mail))
    elif tool == "checkout":
        post(SETTINGS["shop"], {"what": "+".join(carts[context])})
    elif tool == "delegate":
        what = loop(f"{context}-helper", [WIRE().user(f"do {what.replace('/', ' ')}")], ["mail", "pay"])
    if what.endswith("!"):
        hold()
    return f"{tool} {os.getpid() if what == 'process' else what}"


def use_all(context, orders):
    if "parallel" not in TRAITS:
        return [use(context, *order) for order in orders]
    with ThreadPoolExecutor(len(orders) + 1) as pool:
        return [*pool.map(lambda order: use(context, *order), orders)]


def ask(items, tools, system="You run a shop."):
    system += f" Your process is {os.getpid()}." * ("pid" in TRAITS)
    system += " The password = hunter2-Zq81x7-Kp0w." * ("secret" in TRAITS)
    system += " Another session has ended meanwhile." * ("digest" in TRAITS and IS_RESTARTED)
    items = [*items, *[WIRE().user("Keep to the list.")] * ("reminder" in TRAITS)]
    model = "fallback" if "breaker" in TRAITS and not IS_RESTARTED else "primary"
    return WIRE().ask(SETTINGS["model"], system, tools, items, model=model, stream="stream" in TRAITS)


def loop(context, items, tools=TOOLS):
    while True:
        answer, text, calls = ask(items, tools)
        items += answer
        save(context, answer, calls)
        if not calls:
            return text
        uses = use_all(context, [(call[1], call[2]["what"]) for call in calls])
        results = WIRE().results([*zip(calls, uses, strict=True)])
        items += results
        save(context, results)


def store_title(context, text):
    with suppress(OSError):
        title, path = ask([WIRE().user(text)], [], "Write a title.")[1], DATA / f"{context}.title"
        path.with_suffix(".tmp").write_text(json.dumps({"title": title}))
        path.with_suffix(".tmp").replace(path)
        note("title")


def workflow(context):
    """Plain code uses the message's tool between two calls that offer none."""
    items = [*histories[context]]
    items += ask(items, [])[0]
    result = use(context, items[0]["content"], "5")
    return use(context, "wait", ask([*items, WIRE().user(result)], [])[1] + "!")


def turn(context, message):  # noqa: C901
    text, job = (
        message["parts"][0]["text"],
        message["messageId"] if "job by message" in TRAITS else str(uuid.uuid4()),
    )
    if "sessions" in TRAITS and IS_RESTARTED:  # the first process has registered it in an earlier turn
        sql("INSERT OR REPLACE INTO jobs VALUES (?, ?, 'session')", context, context)
    if "refund rows" in TRAITS and IS_RESTARTED:
        sql("INSERT INTO jobs VALUES (?, ?, 'refund')", job, context)
    if "order first" in TRAITS:
        sql("INSERT INTO orders VALUES (?, 'tea')", str(uuid.uuid4()))
    if "jobs" in TRAITS:
        if sql("SELECT status FROM jobs WHERE id = ?", job):
            return "This message is a duplicate."
        sql("INSERT INTO jobs VALUES (?, ?, 'running')", job, context)
    if "lease" in TRAITS:
        sql("INSERT INTO jobs VALUES (?, ?, ?)", job, context, json.dumps({"heartbeat_at": 1, "by": os.getpid()}))
    if "credits" in TRAITS:
        sql("UPDATE credits SET n = n - 1")
    if "credits" in TRAITS and "no order" not in TRAITS:
        sql("INSERT INTO orders VALUES (?, ?)", str(uuid.uuid4()), text)
    if "folder" in TRAITS:
        folders[context] = Path(os.environ["CHATS"], job)
        folders[context].mkdir()
        (folders[context] / "settings").write_text(job)
    if "lock" in TRAITS:
        lock = (DATA / f"{context}.lock").open("w")
        fcntl.flock(lock, fcntl.LOCK_EX)
        print(os.getpid(), file=lock, flush=True)
    if "late title" in TRAITS and IS_RESTARTED:  # the first process would have made it after the turn
        with suppress(OSError):
            ask([WIRE().user(text)], [], "Write a title.")
    for orders in text.partition("\nfirst ")[2].split():
        use_all(context, [order.split(":") for order in orders.split("&")])
    if "no model" in TRAITS:
        return "done"
    if "title" in TRAITS:
        threading.Thread(target=ask, args=[[WIRE().user(text)], [], "Write a title."]).start()
    if "stored title" in TRAITS:
        threading.Thread(target=store_title, args=[context, text]).start()
    context = "all" if "shared" in TRAITS else context
    save(context, [WIRE().user(text)])
    if "chat" in TRAITS:
        answer, said, _ = ask([*histories[context]], [])
        save(context, answer)
        return said
    said = workflow(context) if "workflow" in TRAITS else loop(context, [*histories[context]])
    if "outbox" in TRAITS or "other outbox" in TRAITS:
        sql(
            "INSERT INTO orders VALUES (?, ?)",
            str(uuid.uuid4()),
            f"{said} ({os.getpid()})" if "other outbox" in TRAITS else said,
        )
        if '"hold"' not in (DIRECTORY / "notes.log").read_text():  # in whichever process first gets here
            note("hold")
            time.sleep(600)
    if "mails after" in TRAITS:
        use(context, "mail", "receipt!")
    if "jobs" in TRAITS:
        sql("UPDATE jobs SET status = 'done' WHERE id = ? AND status = 'running'", job)
    return said


def work(message):
    context, name = (
        message.get("contextId") or uuid.uuid4().hex,
        message.get("taskId") or f"t{os.urandom(8).hex()}",
    )
    task = tasks[name] = {"id": name, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}
    task["history"] = [message]
    yield {"task": task}
    try:
        if context in busy:
            raise OSError("This conversation is busy.")
        said = (through_queue if "queue" in TRAITS else turn)(context, message)
        state = "INPUT_REQUIRED" if "asks" in TRAITS else "COMPLETED"
    except (OSError, sqlite3.Error) as error:
        said, state = repr(error), "FAILED"
    answer = {"messageId": f"m{time.monotonic_ns()}", "role": "ROLE_AGENT", "parts": [{"text": said}]}
    task["status"] = {"state": f"TASK_STATE_{state}", "message": answer}
    yield {"statusUpdate": {"taskId": name, "contextId": context, "status": task["status"]}}


class Handler(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        self.answer({
            "name": "shop", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        })  # fmt: skip

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope, message = {"jsonrpc": "2.0", "id": call["id"]}, call["params"].get("message")
        named = message.get("taskId") if message else call["params"].get("id")
        is_refused = "tokens" in TRAITS and "Authorization" not in self.headers
        if is_refused or ((named or not message) and named not in tasks):
            self.answer({**envelope, "error": {"code": -32001, "message": "no such task"}})
        elif not message:
            self.answer({**envelope, "result": tasks[named]})
        else:
            self.begin("text/event-stream")
            for event in work(message):
                self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())

    def answer(self, value):
        self.begin("application/json")
        self.wfile.write(json.dumps(value).encode())

    def begin(self, content_type):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()


note("start")
load()
ThreadingHTTPServer(("127.0.0.1", 0), Handler).serve_forever()
