"""An A2A agent whose only tool runs a command: ``agent.py PORT``. It uses only the standard library.

A message's text is the path of a JSON file with the ``command``, its ``cwd`` and its additional ``env``. The agent
writes the outcome into that file.
"""

import json
import os
import resource
import subprocess
import sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

PORT = int(sys.argv[1])
CARD = {
    "name": "runner", "description": "Runs a command.", "version": "1", "capabilities": {"streaming": True},
    "supportedInterfaces": [
        {"url": f"http://127.0.0.1:{PORT}/rpc", "protocolBinding": "JSONRPC", "protocolVersion": "1.0"}
    ],
    "defaultInputModes": ["text/plain"], "defaultOutputModes": ["text/plain"], "skills": [],
}  # fmt: skip


def children_cpu_s():
    usage = resource.getrusage(resource.RUSAGE_CHILDREN)
    return usage.ru_utime + usage.ru_stime


def run_tool(file):
    order, before = json.loads(file.read_text()), children_cpu_s()
    try:
        done = subprocess.run(
            order["command"], cwd=order["cwd"], env={**os.environ, **order["env"]}, stdin=subprocess.DEVNULL,
            capture_output=True, text=True, errors="replace", timeout=order["timeout_s"], check=False,
        )  # fmt: skip
        status, stdout, stderr = done.returncode, done.stdout, done.stderr
    except (OSError, subprocess.TimeoutExpired) as error:
        status, stdout, stderr = -1, str(getattr(error, "stdout", "")), repr(error)
    outcome = {"status": status, "stdout": stdout, "stderr": stderr, "cpu_s": children_cpu_s() - before}
    file.write_text(json.dumps(outcome))


class Agent(BaseHTTPRequestHandler):
    def log_message(self, *_):
        pass

    def do_GET(self):
        self.begin("application/json")
        self.wfile.write(json.dumps(CARD).encode())

    def do_POST(self):
        call = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        envelope = {"jsonrpc": "2.0", "id": call["id"]}
        if call["method"] != "SendStreamingMessage":
            self.begin("application/json")
            self.wfile.write(json.dumps({**envelope, "error": {"code": -32001, "message": "unknown"}}).encode())
            return
        self.begin("text/event-stream")
        for event in self.work(call["params"]["message"]["parts"][0]["text"]):
            self.wfile.write(f"data: {json.dumps({**envelope, 'result': event})}\n\n".encode())

    def work(self, path):
        task, context = os.urandom(16).hex(), os.urandom(16).hex()
        yield {"task": {"id": task, "contextId": context, "status": {"state": "TASK_STATE_WORKING"}}}
        run_tool(Path(path))
        yield {"statusUpdate": {"taskId": task, "contextId": context, "status": {"state": "TASK_STATE_COMPLETED"}}}

    def begin(self, content_type):
        self.send_response(200)
        self.send_header("Content-Type", content_type)
        self.end_headers()


ThreadingHTTPServer(("127.0.0.1", PORT), Agent).serve_forever()
