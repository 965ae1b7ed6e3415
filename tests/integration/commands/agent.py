"""An A2A agent that runs commands: ``agent.py NOTES``. Its message is a JSON list of steps.

A step is ``"hold"``, which waits for the file ``go``, or has a script in ``sh`` and a function in ``how``.
With ``model``, that URL is first asked with the results so far, and orders the script.
"""

import asyncio
import itertools
import json
import os
import pty
import shlex
import signal
import socket
import ssl
import subprocess
import sys
import threading
import time
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

NOTES = Path(sys.argv[1])
LOG = os.open(NOTES / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT)  # so that no task opens a file
PIPES = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
KEPT, RUNS = {}, itertools.count()


def note(what, **members):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid(), **members}).encode() + b"\n")


def texts(status, *outputs):
    return [status, *((each or b"").decode(errors="backslashreplace") for each in outputs)]


def run(script, cwd, **options):
    options |= {"input": options["input"].encode()} if "input" in options else {}
    try:
        done = subprocess.run(script, shell=isinstance(script, str), cwd=cwd, check=False, **PIPES, **options)
    except OSError as error:
        return [type(error).__name__, error.filename]
    return texts(done.returncode, done.stdout, done.stderr)


def in_session(script, cwd):
    return run(script, cwd, preexec_fn=lambda: os.setsid())  # noqa: PLW0108 - as agents write it


def with_descriptor(script, cwd):
    return run(script, cwd, pass_fds=[LOG])


def with_asyncio(script, cwd):
    async def start():
        process = await asyncio.create_subprocess_shell(script, cwd=cwd, **PIPES)
        outputs = await process.communicate()
        return texts(process.returncode, *outputs)

    return asyncio.run(start())


def system(script, cwd):
    return [os.system(f"cd {cwd}; {script}")]


def terminal(script, cwd, typed=""):
    pid, master = pty.fork()
    if not pid:
        os.chdir(cwd)
        os.execvp("sh", ["sh", "-c", script])
    output = b""
    os.write(master, typed.encode())
    try:
        while data := os.read(master, 4096):
            output += data
    except OSError:
        os.close(master)
    return texts(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]), output)


def signalled(script, cwd, name, group=False):
    """Sends a signal once the script has written its first line."""
    with subprocess.Popen(script, shell=True, cwd=cwd, start_new_session=True, **PIPES) as process:
        first = process.stdout.readline()
        os.kill(-process.pid if group else process.pid, getattr(signal, name))
        return texts(process.wait(), first + process.stdout.read())


def ended(words, cwd, name, group=False, waits=True):
    """Signals a program that has written its first line."""
    KEPT[uuid.uuid4()] = process = subprocess.Popen(words, cwd=cwd, start_new_session=True, **PIPES)
    process.stdout.readline()
    (os.killpg if group else os.kill)(process.pid, getattr(signal, name))
    return texts(process.wait() if waits else None, process.stdout.read())


def job(script, cwd):
    """Starts a script in the background, until it has written a line. Without a script, it stops that job."""
    if script:
        KEPT["job"] = subprocess.Popen(script, shell=True, cwd=cwd, start_new_session=True, **PIPES)
        return texts(None, KEPT["job"].stdout.readline())
    os.killpg(KEPT["job"].pid, signal.SIGTERM)
    return [KEPT["job"].wait()]


def unwaited(words, cwd):
    """Takes the end of a program's output for the end of its answer."""
    KEPT[uuid.uuid4()] = process = subprocess.Popen(words, cwd=cwd, **PIPES)
    return texts(None, process.stdout.read())


def piped(words, cwd):
    """Starts a program that could be given more work."""
    with subprocess.Popen(words, cwd=cwd, stdin=subprocess.PIPE, **PIPES) as process:
        return texts(None, *process.communicate())


def with_loop(words, cwd, kills=False, loop=asyncio):
    async def start():
        process = await asyncio.create_subprocess_exec(*words, cwd=cwd, **PIPES)
        if kills:
            await process.stdout.readline()
            process.kill()
        outputs = await process.communicate()
        return texts(process.returncode, *outputs)

    return loop.run(start())


def with_uvloop(words, cwd, **options):
    import uvloop

    return with_loop(words, cwd, loop=uvloop, **options)


def served(words, cwd, text):
    """Posts to a server that the first such step starts."""
    if words[0] not in KEPT:
        process = subprocess.Popen(words, cwd=cwd, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        KEPT[words[0]] = process, int(process.stdout.readline())
    return [urllib.request.urlopen(f"http://127.0.0.1:{KEPT[words[0]][1]}/prompt", text.encode()).status]


def later(url, _cwd):
    """Posts from a thread that outlives the task, once the file ``late`` is there."""

    def post():
        while not (NOTES / "late").exists():
            time.sleep(0.01)
        posted(url, "")

    threading.Thread(target=post, daemon=True).start()


def posted(url, _cwd):
    return [urllib.request.urlopen(url, b"x").status]


def pooled(port, _cwd, way):
    """Uses a connection to an echo server, which the first such step opens."""
    if way in ("plain", "tls"):
        if port not in KEPT:
            context, connection = ssl._create_unverified_context(), socket.create_connection(("127.0.0.1", port))
            KEPT[port] = context.wrap_socket(connection) if way == "tls" else connection
        KEPT[port].sendall(b"x")
        return [KEPT[port].recv(1).decode()]

    async def use():
        reader, writer = KEPT[port] = KEPT.get(port) or await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"x")
        return [(await reader.read(1)).decode()]

    KEPT[way] = KEPT.get(way) or __import__(way).new_event_loop()
    return KEPT[way].run_until_complete(use())


def kept(program, _cwd, line):
    """Exchanges a line with a program that lives on between turns."""
    if program not in KEPT or KEPT[program].poll() is not None:
        KEPT[program] = subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    print(line, file=KEPT[program].stdin, flush=True)
    return [KEPT[program].stdout.readline() or KEPT[program].wait()]


def native(script, cwd):
    """Has a program without the hook run the script, as Claude's CLI does, and reads its last directory."""
    last = Path(os.environ["TMPDIR"], f"cwd-{uuid.uuid4().hex[:8]}-{os.getpid()}")
    wrapped = f"eval {shlex.quote(script)} < /dev/null && pwd -P >| {last}"
    found = run([NOTES / "claude", wrapped], cwd, input="")
    found.append(last.read_text() if last.exists() else "")
    last.unlink(missing_ok=True)
    return found


def ordered(url, text, script, results):
    body = {
        "model": "m",
        "messages": [{"role": "user", "content": text}, {"role": "tool", "content": json.dumps(results)}],
    }
    request = urllib.request.Request(url, json.dumps(body).encode(), {"X-Request-Id": json.dumps(script)})
    urllib.request.urlopen(request).read()


def framed(script, cwd, url, then=""):
    """Shows a model the script's output with the agent's process id, which the model's next order may use."""
    ordered(url, "", script, [])
    call = {"id": "c", "function": {"arguments": json.dumps({"command": script})}}
    result = {"role": "tool", "tool_call_id": "c", "content": f"{run(script, cwd)[1]}\n[pid {os.getpid()}]"}
    body = {"model": "m", "messages": [{"role": "assistant", "tool_calls": [call]}, result]}
    headers = {"X-Request-Id": json.dumps(then.format(pid=os.getpid()))}
    urllib.request.urlopen(urllib.request.Request(url, json.dumps(body).encode(), headers)).read()


def overtaken(script, cwd, url, starts=True):
    """Tells the model that its command runs in the background, before a coding agent has started that."""
    run([NOTES / "claude", ":"], cwd)
    ordered(url, "", script, [])
    ordered(url, script, None, [])
    return native(script, cwd) if starts else []


def written(text, cwd):
    return [Path(cwd, "written").write_text(text)]


def work(text, directory):
    results, number = [], next(RUNS)
    for step in json.loads(text):
        if step == "hold":
            note("hold")
            while not (NOTES / "go").exists():
                time.sleep(0.01)
            continue
        if url := step.pop("model", ""):
            ordered(url, text, step.get("sh"), results)
        if "sh" in step:
            results.append(globals()[step.pop("how", "run")](step.pop("sh"), directory, **step))
    note("results", run=number, results=results, directory=directory)


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        interface = {"url": f"http://127.0.0.1:{self.server.server_port}/rpc", "protocolBinding": "JSONRPC"}
        self.begin("application/json")
        self.wfile.write(json.dumps({
            "name": "commands", "description": "", "version": "1", "capabilities": {"streaming": True},
            "skills": [], "supportedInterfaces": [interface | {"protocolVersion": "1.0"}],
            "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"],
        }).encode())  # fmt: skip

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] != "SendStreamingMessage":
            self.begin("application/json")
            self.wfile.write(json.dumps({**envelope, "error": {"code": -32001, "message": "no task"}}).encode())
            return
        self.begin("text/event-stream")
        message = call["params"]["message"]
        task, context = str(uuid.uuid4()), message.get("contextId") or str(uuid.uuid4())
        self.event(envelope, task={"id": task, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}})
        steps = message["parts"][0]["text"].splitlines()[-1]  # a transcript may precede them
        work(steps.replace("{task}", task), os.environ["WORK"].replace("{context}", context))
        ids = {"taskId": task, "contextId": context}
        self.event(envelope, statusUpdate=ids | {"status": {"state": "TASK_STATE_COMPLETED"}})

    def event(self, envelope, **result):
        self.wfile.write(f"data: {json.dumps({**envelope, 'result': result})}\n\n".encode())

    def begin(self, media_type):
        self.send_response(200 if self.command == "POST" or self.path == "/.well-known/agent-card.json" else 404)
        self.send_header("Content-Type", media_type)
        self.end_headers()


if sys.argv[2:]:  # the control, without a sidecar
    work(Path(sys.argv[2]).read_text(), os.environ["WORK"])
elif __name__ == "__main__":
    note("start")
    if engine := os.environ.get("ENGINE"):
        KEPT[engine] = subprocess.Popen([engine], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
    ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
