"""An A2A agent that runs the lines of its message in a shell. It starts in a moment, without site-packages.

The line ``hold`` waits for the file ``go`` in ``--notes``, and a URL is called like a model. If the working
directory has ``plugin.py``, the agent runs it as it starts.
"""

import argparse
import json
import os
import subprocess
import time
import urllib.request
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

parser = argparse.ArgumentParser()
parser.add_argument("--notes", type=Path, required=True)
parser.add_argument("--directory", required=True, help="{context} stands for the message's contextId")
args = parser.parse_args()
plugin = {"directory": Path(args.directory)}
LOG = os.open(args.notes / "notes.log", os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)


def note(what):
    os.write(LOG, json.dumps({"what": what, "pid": os.getpid()}).encode() + b"\n")


def carry_out(line, directory):
    if line == "hold":
        note("hold")
        while not (args.notes / "go").exists():
            time.sleep(0.01)
    elif line.startswith("http://"):
        body = json.dumps({"model": "m", "messages": [{"role": "user", "content": line}]}).encode()
        urllib.request.urlopen(urllib.request.Request(line, body, {"Content-Type": "application/json"})).read()
    else:
        subprocess.run(["sh", "-ec", line], cwd=directory, check=True)
    plugin.get("after_step", lambda _: None)(line)


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        interface = {"url": f"http://127.0.0.1:{self.server.server_port}/rpc", "protocolBinding": "JSONRPC"}
        self.begin("application/json")
        self.wfile.write(json.dumps({
            "name": "shell", "description": "", "version": "1", "capabilities": {"streaming": True}, "skills": [],
            "supportedInterfaces": [interface | {"protocolVersion": "1.0"}],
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
        for event in self.work(call["params"]["message"]):
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())

    def work(self, message):
        task, context, state = str(uuid.uuid4()), message.get("contextId") or str(uuid.uuid4()), "COMPLETED"
        yield {"task": {"id": task, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}}
        try:
            for line in message["parts"][0]["text"].splitlines():
                carry_out(line, args.directory.replace("{context}", context))
        except (subprocess.CalledProcessError, OSError):
            state = "FAILED"
        artifact = {"artifactId": "a", "parts": [{"text": "done"}]}
        yield {"artifactUpdate": {"taskId": task, "contextId": context, "artifact": artifact}}
        yield {"statusUpdate": {"taskId": task, "contextId": context, "status": {"state": f"TASK_STATE_{state}"}}}

    def begin(self, media_type):
        self.send_response(200 if self.command == "POST" or self.path == "/.well-known/agent-card.json" else 404)
        self.send_header("Content-Type", media_type)
        self.end_headers()


if (source := Path(args.directory, "plugin.py")).exists():
    exec(source.read_text(), plugin)
note("start")
while (args.notes / "importing").exists():
    time.sleep(0.01)
ThreadingHTTPServer(("127.0.0.1", 0), Agent).serve_forever()
