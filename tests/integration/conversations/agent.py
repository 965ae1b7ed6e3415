"""An A2A agent that keeps its conversations in memory: ``agent.py DIRECTORY [STORE]``. It needs no framework.

A task's answer lists its conversation's messages, and then the answers of the tasks that it refers to. A message's
words steer it. ``shared`` uses one history for all contexts, and ``stamped`` has a library add the time and an id.
``ask`` asks whether to pay. The context's next message answers that, and all but ``no`` pays.
That question is kept in STORE, which is ``memory``, ``file``, ``log``, ``journal`` or the port of a server.
"""

import json
import os
import secrets
import socket
import sqlite3
import subprocess
import sys
import threading
import time
import urllib.request
from collections import defaultdict, deque
from contextlib import closing
from functools import cache
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

DIRECTORY, STORE = Path(sys.argv[1]), sys.argv[2] if sys.argv[2:] else "memory"
LOG = os.open(DIRECTORY / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)
IS_RESTARTED = os.fstat(LOG).st_size > 0
histories, tasks, asking = defaultdict(list), {}, set()
LIBRARY, JOBS, LOGIN = {}, deque(), {}
STAMP = "import datetime, uuid\ndef stamp(): return f'{datetime.datetime.now().isoformat()} {uuid.uuid4()}'"
exec(compile(STAMP, "site-packages/library.py", "exec"), LIBRARY)


def note(what, **details):
    """Writes to a file that is open already, which the hook does not see."""
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **details}).encode() + b"\n")


def append(name, line):
    with (DIRECTORY / name).open("a") as file:
        print(line, file=file)


def tell(port, line):
    with socket.create_connection(("127.0.0.1", int(port))) as server:
        server.sendall(f"{line}\n".encode())
        return server.recv(100).decode()


def is_asking(context):
    if STORE == "file":
        return (DIRECTORY / "question").exists()
    if STORE == "journal":
        journal = DIRECTORY / "events"
        return journal.exists() and journal.read_text().endswith("True\n")
    return tell(STORE, f"get {context}") == "True" if STORE.isdigit() else context in asking


def set_asking(context, value):
    (asking.add if value else asking.discard)(context)
    if STORE == "file":
        (DIRECTORY / "question").touch() if value else (DIRECTORY / "question").unlink()
    elif STORE in ("log", "journal"):
        append("events", value)
    elif STORE.isdigit():
        tell(STORE, f"set {context} {value}")


def after_go(action):
    while not (DIRECTORY / "go").exists():
        time.sleep(0.01)
    action()
    note("late")


def serve_jobs(outcomes):
    """Takes one job from a queue that the hook does not see."""
    while not outcomes:
        if not JOBS:
            time.sleep(0.01)
            continue
        outcomes.append(pay(*JOBS.popleft()))


def pay(how, url):
    scripts = {"curl": "curl -sf -dx", "direct": "curl -sf -dx --noproxy '*'", "shell": "echo x >>"}
    if how in scripts:
        return "refused" if subprocess.call(["sh", "-c", f"{scripts[how]} {url}"]) else "paid"
    bodies = {"post": b"x", "varying": b"%d" % os.getpid(), "prompt": b'{"model": "m", "messages": []}'}
    try:
        urllib.request.urlopen(url, bodies[how]).read()
    except OSError:
        return "refused"
    return "paid"


def use_worker(word):
    """Carries out the words for a worker, which the first process lacks. Returns what they add to the answer."""
    verb, *job = word.split(":", 2)
    if not IS_RESTARTED:
        if verb == "job":
            pay(*job)
    elif verb in ("job", "rejob"):
        JOBS.append(job)
    elif verb == "pause":
        note("pause")
        after_go(lambda: None)
    elif verb == "worker":
        (worker := threading.Thread(target=serve_jobs, args=[outcomes := []])).start()
        worker.join()
        return f" {outcomes[0]}"
    return ""


def pay_with_pid(word, context):
    verb, _, url = word.partition(":")
    if verb in ("pid", "pidpath", "pidorder"):
        body = json.dumps({"pid": os.getpid()} | ({"order": context} if verb == "pidorder" else {}))
        with urllib.request.urlopen(url + f"/{os.getpid()}" * (verb == "pidpath"), body.encode()) as answer:
            note("answer", status=answer.status, headers=dict(answer.headers), text=answer.read().decode())


def act(word, context, history):
    verb, _, argument = word.partition(":")
    if verb in ("http", "clock", "session"):
        prompt = [*history, time.clock_gettime(time.CLOCK_MONOTONIC)] if verb == "clock" else history
        body = json.dumps({"model": "m", "messages": prompt} | ({"user": context} if verb == "session" else {}))
        url = word if verb == "http" else argument
        urllib.request.urlopen(
            urllib.request.Request(url, body.encode(), {"Content-Type": "application/json"})
        ).read()
    elif verb == "write" or (verb == "rewrite" and IS_RESTARTED):
        append(argument, "line")
    elif verb == "mail" or (verb == "remail" and IS_RESTARTED):
        tell(argument, "mail")
    elif verb == "stamped":
        history[-1] += f" {LIBRARY['stamp']()}"
    elif verb == "late":
        threading.Thread(target=after_go, args=[lambda: tell(argument, "mail")]).start()
    elif verb == "run":
        subprocess.run(["sh", "-c", f"echo line >> {argument}"], cwd=DIRECTORY, check=True)
    elif verb == "insert":
        with closing(sqlite3.connect(DIRECTORY / "orders.db")) as database, database:
            database.execute("INSERT INTO orders VALUES (?)", [context])
    elif verb == "lasting":  # as the hook does for a framework's session service
        proxy, runs = (sys.modules[f"_dhp_hook.{each}"] for each in ("proxy", "runs"))
        proxy.fetch("/.dhp/session", runs.current().token, b'{"place": "recorded"}')
    elif verb == "import":
        sys.path.append(str(DIRECTORY))
        __import__(argument)
    elif verb == "poison" and IS_RESTARTED:
        os._exit(70)
    elif verb == "hold" and not IS_RESTARTED:
        note("hold")
        time.sleep(600)


@cache
def download(url):
    return urllib.request.urlopen(url).read().decode()


def read_cache(url):
    return download(url)


@cache
def warm_up():
    (DIRECTORY / "made" / str(os.getpid())).mkdir(parents=True, exist_ok=True)
    subprocess.run(["git", "--version"], capture_output=True, check=True)


def produce(word, history):
    """Carries out the words that draw or cache something. Returns what they add to the answer."""
    verb, _, argument = word.partition(":")
    if verb == "cached":
        return f" {download(argument)}"
    if verb == "recorded":
        from sidecar.worker import recorded

        return f" {recorded(repeatable=True)(read_cache)(argument)}"
    if verb == "login":
        if not LOGIN or time.monotonic() - LOGIN["at"] > 5:
            LOGIN.update(token=urllib.request.urlopen(argument).read().decode(), at=time.monotonic())
        return f" {LOGIN['token']}"
    if verb == "nap":
        time.sleep(float(argument))
    elif verb == "warm":
        warm_up()
    elif verb == "token":
        history[-1] += f"={secrets.token_hex(16)}"
        urllib.request.urlopen(argument, history[-1].encode()).read()
    elif verb == "row":
        history[-1] += f"={secrets.token_hex(16)}"
        act("insert", history[-1], history)
    elif verb == "seal":
        from cryptography.hazmat.primitives.ciphers.aead import AESGCM

        nonce = os.urandom(12)
        sealed = f"{nonce.hex()} {AESGCM(bytes(16)).encrypt(nonce, b'%d' % os.getpid(), None).hex()}"
        tell(STORE, f"mail {sealed}") if STORE.isdigit() else append("sealed", sealed)
        urllib.request.urlopen(f"{argument}?nonce={nonce.hex()}").read()
    return ""


def work(message):
    text, context = message["parts"][0]["text"].splitlines()[-1], message.get("contextId") or os.urandom(8).hex()
    note("message", text=text, context=context)
    words = text.split()
    history, id_ = (
        histories["" if "shared" in words else context],
        message.get("taskId") or f"t{time.monotonic_ns()}",
    )
    history.append(text if "shared" in words else words[0])
    referred = [tasks.get(each, {}).get("said", "unknown") for each in message.get("referenceTaskIds", ())]
    said, state = " | ".join([" ".join(each.split()[0] for each in history), *referred]), "COMPLETED"
    task = {"id": id_, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}, "said": said}
    if "reply" not in words:
        tasks[id_] = task
        yield {"task": task}
    if is_asking(context):
        set_asking(context, value=False)
        said += " (kept)" if words[0] == "no" else " (paid)"
        note("kept" if words[0] == "no" else "paid")
    elif "ask" in words:
        set_asking(context, value=True)
        state = "INPUT_REQUIRED"
    try:
        for word in words:
            act(word, context, history)
            pay_with_pid(word, context)
            said += produce(word, history) + use_worker(word)
    except OSError as error:
        said, state = str(error), "FAILED"
    answer = {"messageId": f"m{time.monotonic_ns()}", "role": "ROLE_AGENT", "parts": [{"text": said}]}
    if "reply" in words:
        yield {"message": answer | {"contextId": context}}
        return
    task["status"] = {"state": f"TASK_STATE_{state}", "message": answer}
    if "die" in words and not IS_RESTARTED:
        tasks[id_] = {"dies": True}
    yield {"statusUpdate": {"taskId": id_, "contextId": context, "status": task["status"]}}


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        note("card")
        url = f"http://127.0.0.1:{self.server.server_port}/rpc"
        self.answer({
            "name": "talker", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
            "supportedInterfaces": [{"url": url, "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        })  # fmt: skip

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope, message = {"jsonrpc": "2.0", "id": call["id"]}, call["params"].get("message")
        named = message.get("taskId") if message else call["params"].get("id")
        if (named or not message) and named not in tasks:
            self.answer({**envelope, "error": {"code": -32001, "message": "no such task"}})
        elif not message:
            if "dies" in tasks[named]:
                os._exit(70)
            self.answer({**envelope, "result": tasks[named]})
        elif call.get("method") == "SendMessage":
            *_, last = work(message)
            whole = last if "message" in last else {"task": tasks[last["statusUpdate"]["taskId"]]}
            self.answer({**envelope, "result": whole})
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
while (DIRECTORY / "importing").exists():
    time.sleep(0.01)
ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
