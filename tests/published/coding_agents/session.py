"""Kills a coding agent or its CLI once in each turn of a real session, which it works on as an ordinary user.

    python -m tests.published.coding_agents.session claude-key /tmp/claude --kills 20
    python -m tests.published.coding_agents.session codex-key /tmp/codex --at agent:push:100

Each turn adds a row to rows.jsonl in the directory, and --kills goes on after the kills that are there.
A person edits the README between the turns.
"""

import argparse
import json
import shutil
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
from random import Random
from typing import NamedTuple

import psutil

from bridge.lifecycle.states import FINAL
from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import free_port
from tests.published import isolation
from tests.published.coding_agents.defaults import DEFAULTS
from tests.published.coding_agents.flask_job import TURNS, FlaskJob, materials
from tests.published.coding_agents.providers import Providers
from tests.published.harness import Served

DEADLINE_S = 240
ORDINARY_USER = ["unshare", "--map-user=1000", "--map-group=1000"]
"""A user without capabilities, who can still read a checkout and a Python that are root's."""
OWN_PROCESSES = ["unshare", "--pid", "--fork", "--mount-proc"]
"""The model orders a kill by a process id, which must not reach a process outside the session."""


def moments(steps):
    """Returns a turn's steps, with those of its sub-agent."""
    return [*steps, *["count", "counted"] * ("delegate" in steps)]


class Kill(NamedTuple):
    """Kills the ``agent`` or its ``cli`` while the model orders a step, or some time after that."""

    victim: str
    step: str
    delay_ms: int = 0

    @classmethod
    def parse(cls, text):
        victim, step, *delay = text.split(":")
        return cls(victim, step, *map(int, delay))

    @classmethod
    def draw(cls, random, steps):
        step = random.choice(moments(steps))
        is_later = step != steps[-1] and random.random() < 2 / 3
        return cls(random.choice(["agent", "cli"]), step, is_later * (1 + int(600 * random.random() ** 2)))


class Session:
    """One conversation, with a sidecar of its own."""

    def __init__(self, given, command, directory, model):
        self._agent, self._command, self._model, self._given = DEFAULTS[given.agent], command, model, given
        self._job, self._directory = FlaskJob(given.agent.partition("-")[0], directory, free_port()), directory
        self._kill = self._timer = self._killed = None
        self._killing = threading.Lock()
        model.reply, workspace = self._reply, self._job.workspace
        env = {**self._agent.prepare(directory, ""), **model.env, "WORKSPACE": workspace, "SESSIONS": "memory"}
        before = OWN_PROCESSES + ORDINARY_USER + ["setpriv", "--no-new-privs"] * given.observed
        self.served = Served(
            command, directory, sidecar=not given.alone, env=env, options=["--workspace", workspace],
            cwd=directory / "tmp", before=before,
        )  # fmt: skip

    def _reply(self, request, results):
        answer, kill = self._job.reply(self._agent, request, results), self._kill
        step = self._job.paid[-1]
        if kill and kill.step == step and kill.delay_ms:
            threading.Timer(kill.delay_ms / 1000, self._strike, [kill]).start()
        elif kill and (kill.step == step or any(step == each[-1] for each in TURNS.values())):
            self._strike(kill)  # a delay ends with its turn
        return answer

    def _strike(self, kill):
        with self._killing:
            if kill is self._kill:
                self._kill, victims = None, []
                for each in self.served.family():
                    with suppress(psutil.Error):
                        is_agent = each.cmdline()[:2] == [*map(str, self._command[:2])]
                        is_cli = each.name() == self._agent.cli
                        victims += [each] * (is_agent if kill.victim == "agent" else is_cli)
                # Gemini CLI starts itself again, and that child calls the model.
                is_inner = kill.victim == "cli" and self._given.agent.startswith("gemini")
                victims[is_inner].kill()
                self._killed = ":".join(map(str, kill))

    def _call(self, method, **params):
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        answer = self.served.web.post(f"{self.served.url}/rpc", json=body, headers={"A2A-Version": "1.0"})
        return answer.json()["result"]

    def _wait_for(self, task):
        deadline = time.monotonic() + DEADLINE_S
        with open_journals(f"sqlite:///{self._directory}/journal.db") as journals:
            while journals.view(task).state not in (*FINAL, "review") and time.monotonic() < deadline:
                time.sleep(0.1)
        return self.served.handoff(task)

    def turn(self, number, prompt, kill):
        """Returns a turn's row. Its ``costs`` are paid calls and reviews, and its ``faults`` are wrong results."""
        job, began, row = self._job, time.monotonic(), {"state": "completed", "costs": []}
        self._kill, self._killed, job.paid, self._model.asides = kill, None, [], []
        if number > 1:
            job.edit_as_person("README.md")
        message = {"role": "ROLE_USER", "messageId": str(number), "contextId": "one", "parts": [{"text": prompt}]}
        self.served.ready()
        how = {"returnImmediately": not self._given.alone}
        task = self._call("SendMessage", message=message, configuration=how)["task"]
        if not self._given.alone:
            handoff = self._wait_for(task["id"])
            task = self._call("GetTask", id=task["id"])
            row |= {"state": handoff.state, "runs": handoff.attempts}
            row["verdict"] = self.served.protection(task["id"])["verdict"]
            row["costs"] += [f"{handoff.state}: {handoff.review}"[:600]] * (handoff.state != "completed")
        notices = task.get("metadata", {}).items()
        row["costs"] += [str(each)[:600] for each in notices if each[0].endswith(("forgotten", "displaced-files"))]
        routed = 1 + ("count" in job.paid)  # Gemini CLI chooses a model for each turn and each sub-agent
        if again := len(job.paid) - len({*job.paid}) + len(self._model.asides[routed:]):
            row["costs"].append(f"paid again for {again}")
        faults = [f"{count} {name}" for name, count in job.counts().items() if count > 1]
        faults += job.faults_after(number, json.dumps(task)) if row["state"] == "completed" else []
        row |= {"faults": faults, "paid": len(job.paid), "seconds": round(time.monotonic() - began)}
        return {"session": int(self._directory.name), "turn": number, "kill": self._killed, **row}


def parse():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("agent", choices=DEFAULTS)
    parser.add_argument("directory", type=Path)
    parser.add_argument("--kills", type=int, default=0, help="go on until there are so many random kills")
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--at", type=Kill.parse, action="append", default=[], metavar="VICTIM:STEP[:MS]")
    parser.add_argument("--turns", type=int, default=len(TURNS))
    parser.add_argument("--alone", action="store_true", help="the control, without a sidecar")
    parser.add_argument("--observed", action="store_true", help="as on a machine without sudo")
    return parser.parse_args()


def main():
    given = parse()
    command, _ = DEFAULTS[given.agent].install(), materials()
    isolation.enter()
    given.directory.mkdir(parents=True, exist_ok=True)
    (file := given.directory / "rows.jsonl").touch()
    rows = [*map(json.loads, file.read_text().splitlines())]

    def lacks_kills():
        return sum(bool(each["kill"]) for each in rows) < given.kills

    with Providers(given.directory.resolve()) as model:
        while lacks_kills() or not rows:
            number = rows[-1]["session"] + 1 if rows else 1
            random = Random(f"{given.agent} {given.seed} {number}")
            shutil.rmtree(directory := given.directory.resolve() / str(number), ignore_errors=True)
            session, model.seen = Session(given, command, directory, model), []
            with session.served:
                for turn, (prompt, steps) in enumerate([*TURNS.items()][: given.turns], 1):
                    chosen = next((each for each in given.at if each.step in moments(steps)), None)
                    kill = Kill.draw(random, steps) if lacks_kills() else chosen
                    rows.append(row := session.turn(turn, prompt, kill))
                    file.write_text("".join(f"{json.dumps(each)}\n" for each in rows))
                    (directory / "requests.json").write_text(json.dumps(model.seen))
                    assert row["kill"] or not kill, f"nothing was killed: {row}"
                    if row["state"] != "completed" or row["faults"]:
                        break
    json.dump(rows, sys.stdout)


if __name__ == "__main__":
    main()
