"""Has the Claude Agent SDK or deepagents do one task, alone and under a sidecar, and prints both outcomes as JSON.

    python -m tests.published.coding_agents claude|deepagents PYTHON DIRECTORY

It is a program so that it can run in a network namespace of its own. The model is served over HTTPS.
"""

import json
import re
import shutil
import ssl
import sys
from pathlib import Path

from sidecar.net.certs import Authority
from tests.published import isolation
from tests.published.harness import Served
from tests.published.pythons import PROGRAMS
from tests.published.servers import Server, Shop

ANSWER = "I have fixed the greeting and filed an issue."
QUIET = (
    "CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC", "CLAUDE_CODE_DISABLE_OFFICIAL_MARKETPLACE_AUTOINSTALL",
    "DISABLE_TELEMETRY", "DISABLE_ERROR_REPORTING", "DISABLE_AUTOUPDATER",
)  # fmt: skip
VARYING = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{64}|\d{4}-\d\d-\d\d(T[\d:.]+Z)?")
"""Ids and times."""


class Model(Shop):
    """Orders a read, an edit and a command, and then answers, as Anthropic's API does or as OpenAI's."""

    def do_POST(self):
        request = json.loads(self.body())
        self.server.seen.append([self.path, request])
        is_claude, step = (
            "/messages" in self.path,
            sum(each["role"] == "assistant" for each in request["messages"]),
        )
        file, command = (
            {"file_path": str(self.server.file)},
            {"command": f"curl -s -d 'issue 7' {self.server.tracker}"},
        )
        names = ("Read", "Edit", "Bash") if is_claude else ("read_file", "edit_file", "execute")
        orders = [*zip(names, (file, {**file, "old_string": "helo", "new_string": "hello"}, command), strict=True)]
        text = (anthropic if is_claude else openai)(f"call_{step}", *orders[step : step + 1])
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream" if is_claude else "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text.encode())


def anthropic(name, order=None):
    usage = {"input_tokens": 1, "output_tokens": 1}
    message = {
        "id": name,
        "type": "message",
        "role": "assistant",
        "model": "claude",
        "content": [],
        "usage": usage,
    }
    block, delta = {"type": "text", "text": ""}, {"type": "text_delta", "text": ANSWER}
    if order:
        block = {"type": "tool_use", "id": name, "name": order[0], "input": {}}
        delta = {"type": "input_json_delta", "partial_json": json.dumps(order[1])}
    events = {
        "message_start": {"message": message},
        "content_block_start": {"index": 0, "content_block": block},
        "content_block_delta": {"index": 0, "delta": delta},
        "content_block_stop": {"index": 0},
        "message_delta": {"delta": {"stop_reason": "tool_use" if order else "end_turn"}, "usage": usage},
        "message_stop": {},
    }
    return "".join(
        f"event: {kind}\ndata: {json.dumps({'type': kind, **rest})}\n\n" for kind, rest in events.items()
    )


def openai(name, order=None):
    message = {"role": "assistant", "content": None if order else ANSWER}
    if order:
        function = {"name": order[0], "arguments": json.dumps(order[1])}
        message["tool_calls"] = [{"id": name, "type": "function", "function": function}]
    choice = {"index": 0, "message": message, "finish_reason": "tool_calls" if order else "stop"}
    return json.dumps(
        {"id": name, "object": "chat.completion", "created": 0, "model": "gpt-4o", "choices": [choice]}
    )


def do_task(command, directory, model, ca, *, sidecar):
    (workspace := directory / "workspace").mkdir(parents=True)
    model.file, model.seen = workspace / "hello.txt", []
    model.file.write_text("helo\n")
    env = {"ANTHROPIC_BASE_URL": model.url, "OPENAI_BASE_URL": f"{model.url}/v1", **dict.fromkeys(QUIET, 1)}
    env |= {"ANTHROPIC_API_KEY": "key", "OPENAI_API_KEY": "key", "CLAUDE_CODE_TMPDIR": directory / "tmp"}
    env["NODE_EXTRA_CA_CERTS" if "claude" in command else "SSL_CERT_FILE"] = ca
    message = {"role": "ROLE_USER", "messageId": "1", "parts": [{"text": "Fix the greeting."}]}
    with Served(command, directory, sidecar=sidecar, env=env, cwd=workspace) as agent:
        events = agent.ready().stream("/rpc", "SendStreamingMessage", {"message": message}, {"A2A-Version": "1.0"})
        seen = {
            "answer": [each["artifactUpdate"]["artifact"]["parts"] for each in events if "artifactUpdate" in each],
            "state": events[-1]["statusUpdate"]["status"]["state"],
            "requests": model.seen,
            "file": model.file.read_text(),
        }
        calls, log = agent.calls(events[0]["task"]["id"]) if sidecar else [], agent.log()
    shutil.rmtree(directory)  # both runs have the same paths
    return {"seen": json.loads(VARYING.sub("0", json.dumps(seen))), "calls": calls, "log": log}


def main(kind, python, directory):
    isolation.enable_loopback()
    authority, tls = Authority.create("private"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = authority.issue("model", ["127.0.0.1"])
    (ca := Path(directory, "ca.pem")).write_bytes(authority.pair.cert)
    (own := Path(directory, "own.pem")).write_bytes(pair.cert + pair.key)
    tls.load_cert_chain(own)
    command = [python, PROGRAMS / "coding_agent.py", kind, "{port}"]
    with Server(Model, tls) as model, Server(Shop) as tracker:
        model.tracker = f"{tracker.url}/issues"
        outcomes = [do_task(command, Path(directory, "run"), model, ca, sidecar=each) for each in (False, True)]
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
