"""Has Gemini CLI's A2A server do one task, alone and under a sidecar, and prints both outcomes as JSON.

    python -m tests.published.gemini NODE BUNDLE DIRECTORY [KILL]

With ``KILL``, it does the task only under a sidecar, and kills the agent at its first ``question``,
or in its ``last`` model call.
It is a program so that it can run in a network namespace of its own.
"""

import json
import re
import shutil
import sys
import time
import uuid
from pathlib import Path

from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS, gemini_bundle
from tests.published.coding_agents.comparison import prepare_task
from tests.published.coding_agents.models import Model
from tests.published.harness import Served
from tests.published.servers import Server, Shop

VARYING = re.compile(
    r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{4}-\d\d-\d\dT[\d:._-]+Z|-\d{13}-[0-9a-f]+|PGID: \d+"
    r'|(?<="pid": )\d+|(?<="contentLength": )\d+'
)
"""Ids, times, the shell's process id, and the length of a result that quotes it."""
THINKS_S = 8
"""A person's time for an approval: longer than the sidecar or Node uses an idle connection."""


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
        elif len(turns) == 2:
            time.sleep(THINKS_S)
    return ids["taskId"], turns, [*approved.values()]


def shown(event):
    """Returns what an event tells its client, or None. The terminal's live output depends on timing."""
    status = event.get("status")
    if event["kind"] != "status-update":
        return None
    parts = status.get("message", {}).get("parts", [])
    return [status["state"], event["final"], parts, event.get("metadata", {}).get("coderAgent")]


def do_task(command, directory, model, tracker, *, sidecar, kills=""):
    workspace = prepare_task(AGENTS["gemini"], directory, model, tracker)
    env = {**AGENTS["gemini"].prepare(directory, model.url), "GEMINI_YOLO_MODE": "false"}
    options = ["--workspace", workspace] * (kills == "last")  # by then it has edited a file
    with Served(command, directory, sidecar=sidecar, env=env, options=options, cwd=workspace) as agent:
        start_s = _cpu_s(agent.ready(), command)
        if kills == "last":
            _kill_in_last_call(model, _server(agent, command))
        task, turns, approved = converse(agent, lambda: kills == "question" and _server(agent, command).kill())
        cpu_s = {"start": start_s, "task": _cpu_s(agent, command) - start_s}
        seen = {
            "turns": [[*filter(None, map(shown, events))] for events in turns],
            "requests": [[path, json.dumps(body)] for path, body, _ in model.seen],
            "approved": approved,
            "file": (workspace / "hello.txt").read_text(),
        }
        calls, log = agent.calls(task) if sidecar else [], agent.log()
    if not sidecar:  # both runs have the same paths
        shutil.rmtree(directory)
    return {"seen": json.loads(VARYING.sub("0", json.dumps(seen))), "calls": calls, "log": log, "cpu_s": cpu_s}


def _kill_in_last_call(model, server):
    def reply(*request):
        if not (answer := usual(*request)).tool and server.is_running():
            server.kill()
        return answer

    usual, model.reply = model.reply, reply


def _cpu_s(agent, command):
    """Returns the CPU time of the agent and its ended children, without the sidecar's."""
    return sum(_server(agent, command).cpu_times()[:4])


def _server(agent, command):
    return next(each for each in agent.family() if each.cmdline()[:1] == command[:1])


def compare(node, directory, *options):
    """Returns the outcomes of this program: alone, and under a sidecar. Where permitted, it has no network."""
    return isolation.output_of(__name__, node, gemini_bundle(), directory, *options)


def main(node, program, directory, kills=""):
    isolation.enter()
    with Server(Model) as model, Server(Shop) as tracker:
        outcomes = [
            do_task([node, program], Path(directory, "run"), model, tracker, sidecar=each, kills=kills)
            for each in (False, True)[bool(kills) :]
        ]
    json.dump(outcomes, sys.stdout)


if __name__ == "__main__":
    main(*sys.argv[1:])
