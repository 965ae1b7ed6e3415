"""Has Gemini CLI's A2A server do one task, alone and under a sidecar, and prints both outcomes as JSON.

    python -m tests.published.gemini NODE NODE_MODULES DIRECTORY [kill]

With ``kill``, it does the task only under a sidecar, and kills the agent at its first question.
It is a program so that it can run in a network namespace of its own.
"""

import json
import re
import shutil
import sys
import threading
import uuid
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil

from tests.frameworks.environments import node_modules
from tests.published import isolation
from tests.published.harness import Served

PINS = Path(__file__).parent / "pins" / "gemini"
STATISTICS = b"usageStatisticsEnabled ?? true"
VARYING = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\dT[\d:._-]+Z|-\d{13}-[0-9a-f]+|PGID: \d+"
    r'|(?<="pid": )\d+|(?<="contentLength": )\d+'
)
"""Ids, times, the shell's process id, and the length of a result that quotes it."""
ANSWER = "I have fixed the greeting and filed an issue."


class Model(BaseHTTPRequestHandler):
    """Orders a read, an edit and a command, and then answers. It is also the tracker that the command calls."""

    def log_message(self, *_):
        pass

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"])).decode()
        self.server.requests.append([self.path, body])
        answer = "issue 7"
        if self.path != "/issues":
            candidate = {"content": {"role": "model", "parts": [self.next_part(body)]}, "finishReason": "STOP"}
            answer = f"data: {json.dumps({'candidates': [candidate]})}\r\n\r\n"
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        self.wfile.write(answer.encode())

    def next_part(self, body):
        edit = {"file_path": "hello.txt", "old_string": "helo", "new_string": "hello", "instruction": "Fix it."}
        command = f"curl -s -d greeting http://127.0.0.1:{self.server.server_port}/issues"
        calls = [
            ("read_file", {"file_path": "hello.txt"}),
            ("replace", edit),
            ("run_shell_command", {"command": command}),
        ]
        parts = [{"functionCall": {"name": name, "args": arguments}} for name, arguments in calls]
        return [*parts, {"text": ANSWER}][body.count('"functionResponse"')]


def converse(agent, at_first_question):
    """Sends the task, and approves each tool. Returns the task's id, the events of each turn, and the tools."""
    parts, ids, turns, approved = [{"kind": "text", "text": "Fix the greeting."}], {}, [], {}
    while parts:
        message = {"kind": "message", "role": "user", "messageId": str(uuid.uuid4()), "parts": parts, **ids}
        turns.append(events := agent.stream("/", "message/stream", {"message": message}))
        ids = {"taskId": events[-1]["taskId"], "contextId": events[-1]["contextId"]}
        said = [part for each in events for part in each.get("status", {}).get("message", {}).get("parts", [])]
        asked = [
            each["data"]["request"] for each in said if each.get("data", {}).get("status") == "awaiting_approval"
        ]
        new = {each["callId"]: each["name"] for each in asked if each["callId"] not in approved}
        parts = [{"kind": "data", "data": {"callId": each, "outcome": "proceed_once"}} for each in new]
        approved |= new
        if len(turns) == 1:
            at_first_question()
    return ids["taskId"], turns, [*approved.values()]


def shown(event):
    """Returns what an event tells its client, or None. The terminal's live output depends on timing."""
    status = event.get("status")
    if event["kind"] != "status-update":
        return None
    parts = status.get("message", {}).get("parts", [])
    return [status["state"], event["final"], parts, event.get("metadata", {}).get("coderAgent")]


def do_task(command, directory, model, *, sidecar, kills=False):
    (workspace := directory / "workspace").mkdir(parents=True)
    (workspace / "hello.txt").write_text("helo\n")
    (ripgrep := directory / "home" / ".gemini" / "tmp" / "bin" / "rg").parent.mkdir(parents=True)
    ripgrep.touch()  # otherwise it is downloaded
    url, model.requests = f"http://127.0.0.1:{model.server_port}", []
    env = {"CODER_AGENT_PORT": "{port}", "GEMINI_API_KEY": "key", "GOOGLE_GEMINI_BASE_URL": url}
    env |= {"EMAIL": "ada@example.com", "GIT_AUTHOR_NAME": "Ada", "GIT_COMMITTER_NAME": "Ada"}
    with Served(command, directory, sidecar=sidecar, env=env, cwd=workspace) as agent:
        start_s = _cpu_s(agent.ready(), command)
        task, turns, approved = converse(agent, lambda: kills and _server(agent, command).kill())
        cpu_s = {"start": start_s, "task": _cpu_s(agent, command) - start_s}
        seen = {
            "turns": [[*filter(None, map(shown, events))] for events in turns],
            "requests": model.requests,
            "approved": approved,
            "file": (workspace / "hello.txt").read_text(),
        }
        calls, log = agent.calls(task) if sidecar else [], agent.log()
    shutil.rmtree(directory)  # both runs have the same paths
    return {"seen": json.loads(VARYING.sub("0", json.dumps(seen))), "calls": calls, "log": log, "cpu_s": cpu_s}


def _cpu_s(agent, command):
    """Returns the CPU time of the agent and its ended children, without the sidecar's."""
    return sum(_server(agent, command).cpu_times()[:4])


def _server(agent, command):
    first = psutil.Process(agent.process.pid)
    return next(each for each in (first, *first.children(recursive=True)) if each.cmdline()[:1] == command[:1])


def compare(node, directory, *options):
    """Returns the outcomes of this program: alone, and under a sidecar. Where permitted, it has no network."""
    return isolation.output_of(__name__, node, node_modules(PINS), directory, *options)


def main(node, modules, directory, kills=""):
    isolation.enable_loopback()
    # The usage statistics have no switch.
    source = Path(modules, "@google/gemini-cli-a2a-server/dist/a2a-server.mjs").read_bytes()
    assert source.count(STATISTICS) == 1
    (program := Path(directory, "a2a-server.mjs")).write_bytes(
        source.replace(STATISTICS, b"usageStatisticsEnabled ?? false")
    )
    Path(directory, "node_modules").symlink_to(modules)
    with ThreadingHTTPServer(("127.0.0.1", 0), Model) as model:
        threading.Thread(target=model.serve_forever, daemon=True).start()
        outcomes = [
            do_task([node, program], Path(directory, "run"), model, sidecar=each, kills=bool(kills))
            for each in (False, True)[bool(kills) :]
        ]
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
