"""Has an agent behind the executor do a short task, alone and under a sidecar, and prints both outcomes as JSON.

    python -m tests.published.coding_agents.comparison claude|deepagents DIRECTORY

It is a program so that it can run in a network namespace of its own. The model is served over HTTPS.
"""

import json
import re
import shutil
import ssl
import sys
from pathlib import Path

from sidecar.base.net.certs import Authority
from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS
from tests.published.coding_agents.models import Answer, Model
from tests.published.harness import Served
from tests.published.servers import Server, Shop

ANSWER = "I have fixed the greeting and filed an issue."
VARYING = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|[0-9a-f]{64}|\d{4}-\d\d-\d\d(T[\d:.]+Z)?")
"""Ids and times."""


def prepare_task(agent, directory, model, tracker):
    """Has the model order a read, an edit and a command, always in the same words. Returns the workspace."""
    (workspace := directory / "workspace").mkdir(parents=True)
    (file := workspace / "hello.txt").write_text("helo\n")
    values = {"path": file, "old": "helo", "new": "hello", "command": f"curl -s -d 'issue 7' {tracker.url}/issues"}
    answers = [Answer(each, "Next.", *agent.order(each, **values)) for each in ("read", "edit", "shell")]
    model.seen, model.reply = [], lambda _, results: [*answers, Answer("last", ANSWER)][len(results)]
    return workspace


def do_task(kind, directory, model, tracker, ca, *, sidecar):
    workspace, command = prepare_task(AGENTS[kind], directory, model, tracker), AGENTS[kind].install()
    env = {**AGENTS[kind].prepare(directory, model.url), "WORKSPACE": workspace}
    env["NODE_EXTRA_CA_CERTS" if kind == "claude" else "SSL_CERT_FILE"] = ca
    message = {"role": "ROLE_USER", "messageId": "1", "parts": [{"text": "Fix the greeting."}]}
    with Served(command, directory, sidecar=sidecar, env=env, cwd=workspace) as agent:
        events = agent.ready().stream("/rpc", "SendStreamingMessage", {"message": message}, {"A2A-Version": "1.0"})
        seen = {
            "answer": [each["artifactUpdate"]["artifact"]["parts"] for each in events if "artifactUpdate" in each],
            "state": events[-1]["statusUpdate"]["status"]["state"],
            "requests": [each[:2] for each in model.seen],
            "file": (workspace / "hello.txt").read_text(),
        }
        calls, log = agent.calls(events[0]["task"]["id"]) if sidecar else [], agent.log()
    shutil.rmtree(directory)  # both runs have the same paths
    return {"seen": json.loads(VARYING.sub("0", json.dumps(seen))), "calls": calls, "log": log}


def main(kind, directory):
    isolation.enter()
    authority, tls = Authority.create("private"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    pair = authority.issue("model", ["127.0.0.1"])
    (ca := Path(directory, "ca.pem")).write_bytes(authority.pair.cert)
    (own := Path(directory, "own.pem")).write_bytes(pair.cert + pair.key)
    tls.load_cert_chain(own)
    with Server(Model, tls) as model, Server(Shop) as tracker:
        outcomes = [
            do_task(kind, Path(directory, "run"), model, tracker, ca, sidecar=each) for each in (False, True)
        ]
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
