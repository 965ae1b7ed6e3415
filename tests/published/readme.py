"""Types the section of BRIDGE_DEMO.md about a published agent into a shell, and prints the outcome as JSON.

    python -m tests.published.readme DIRECTORY [OPTION OF test]...

A fake model plays Gemini, and the installed server lacks its usage statistics. It is killed during its push.
This is a program so that it can run in a network namespace of its own.
"""

import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

import psutil

from sidecar.testing import free_port
from tests import runtimes
from tests.overlay import ROOT
from tests.published import isolation
from tests.published.coding_agents.catalog import AGENTS, gemini_bundle
from tests.published.coding_agents.kills import Tracker
from tests.published.coding_agents.models import Model
from tests.published.coding_agents.task import NAME, Job
from tests.published.pythons import PINS
from tests.published.servers import Server

PAGE, SECTION = "BRIDGE_DEMO.md", "A published agent survives a kill"
PACKAGE = "@google/gemini-cli-a2a-server"
DEADLINE_S = 1200


def commands(heading, page="README.md"):
    """Returns the commands of one section of a page, without their comments."""
    section = (ROOT / page).read_text().partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [re.sub(r" +# .*", "", each) for each in re.findall(r"^\$ (.*)", section, re.MULTILINE)]


def install(command, home):
    """Does what the page's ``npm install`` does, from the pinned packages."""
    version = json.loads((PINS / "gemini" / "package.json").read_text())["dependencies"][PACKAGE]
    assert command == f"npm install --prefix ~/gemini {PACKAGE}@{version}"
    (package := home / "gemini" / "node_modules" / PACKAGE).mkdir(parents=True)
    (package / "dist").symlink_to(gemini_bundle().parent)


def variables(directory, model):
    """Returns those of a user who has a key and a git identity. Each port is a free one."""
    env = AGENTS["gemini"].prepare(directory, model.url)
    del env["CODER_AGENT_PORT"], env["GEMINI_YOLO_MODE"]
    env |= {f"DHP_SIDECAR_{name}PORT": str(free_port()) for name in ("", "CONTROL_", "GRPC_", "RECORD_")}
    path = [Path(sys.executable).parent, Path(runtimes.node(24)).parent, os.environ["PATH"]]
    return env | {"HOME": str(directory / "home"), "PATH": ":".join(map(str, path)), "LANG": "C.UTF-8"}


def kill(command, shell):
    """Does what the page's ``pkill`` does, among the shell's own processes."""
    pattern = re.fullmatch(r"pkill -9 -f '(.*)'", command)[1]
    matching = []
    for each in psutil.Process(shell.pid).children(recursive=True):
        with suppress(psutil.Error):
            matching += [each] if re.search(pattern, " ".join(each.cmdline())) else []
    (agent,) = matching
    agent.kill()


def until(condition, shell):
    deadline = time.monotonic() + DEADLINE_S
    while not (found := condition()):
        assert shell.poll() is None
        assert time.monotonic() < deadline
        time.sleep(0.02)
    return found


def walk(directory, model, tracker, options):
    npm, *start, send, pkill, test, stop = commands(SECTION, PAGE)
    env = variables(directory, model)
    install(npm, directory / "home")
    job = Job("job-0000", directory / "repository", directory / "remote", tracker.url)
    model.reply = lambda _, results: job.answer(AGENTS["gemini"], results)
    tracker.file = lambda name, text: NAME.fullmatch(name) and job.issues.append(text)
    output = directory / "output"
    with output.open("w") as file, subprocess.Popen(
        ["bash", "-e"], cwd=job.workspace, env=env, stdin=subprocess.PIPE, stdout=file, stderr=file, text=True,
        bufsize=1, start_new_session=True,
    ) as shell:  # fmt: skip
        try:
            shell.stdin.write("\n".join([*start, send, "echo; echo ANSWERED\n"]))
            until(lambda: job.counts()["pushes"], shell)
            kill(pkill, shell)
            until(lambda: "ANSWERED" in output.read_text(), shell)
            answer = output.read_text()
            test = test.replace("0f3a", re.search(r": task (\w{4})", answer)[1])
            test = test.replace(" -- ", " ".join(["", *options, "-- "]))
            shell.stdin.write(f"{test}\n{stop}\nwait %1\n")
            shell.stdin.close()
            status = shell.wait(DEADLINE_S)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
    return {
        "status": status, "paid": job.paid, "faults": job.faults(answer), "answer": answer,
        "tested": output.read_text().removeprefix(answer), "log": (directory / "home" / "sidecar.log").read_text(),
    }  # fmt: skip


if __name__ == "__main__":
    gemini_bundle(), runtimes.node(24)
    isolation.enter()
    with Server(Model) as fake, Server(Tracker) as issues:
        json.dump(walk(Path(sys.argv[1]).resolve(), fake, issues, sys.argv[2:]), sys.stdout)
