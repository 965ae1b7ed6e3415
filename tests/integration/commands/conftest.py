"""An agent that runs commands under ``run --``, and the world around it."""

import json
import os
import shutil
import signal
import subprocess
import sys
import threading
import uuid
from contextlib import suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from operator import itemgetter
from pathlib import Path

import psutil
import pytest

from sidecar.host.agent_side.shells import privileged_program
from sidecar.launch.keeper import Keeper
from sidecar.testing.processes import wait_for
from tests.integration.launch.conftest import Attached, Launched, running
from tests.integration.support.puppet import command

HERE = Path(__file__).parent
PYTHON, NODE = [sys.executable, HERE / "agent.py"], ["node", HERE / "agent.mjs"]
observed = pytest.mark.skipif(
    sys.platform != "linux" or bool(privileged_program()),
    reason="commands are observed only on Linux, and where that cannot break sudo",
)


def _reset_signals():
    """Gives an agent the signals that it has below a keeper. After ``&`` or ``nohup``, pytest ignores some."""
    for number in Keeper.signals:
        signal.signal(number, signal.SIG_DFL)


class World(BaseHTTPRequestHandler):
    """A model that orders the script in a request's id, and a tracker at any other path."""

    def log_message(self, *_):
        pass

    def do_GET(self):
        self.server.calls.append(self.path)
        self.send_error(404)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        self.server.calls.append(self.path)
        arguments = json.dumps({"command": json.loads(self.headers["X-Request-Id"] or "null")})
        message = {
            "role": "assistant",
            "tool_calls": [{"id": uuid.uuid4().hex, "function": {"arguments": arguments}}],
        }
        answer = {"choices": [{"message": message, "finish_reason": "tool_calls"}]}
        body = json.dumps(answer if "chat" in self.path else len(self.server.calls)).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)


class Bench:
    """A sidecar and its agent.

    Attributes:
        files: the agent's directory.
        outside: a directory that is neither that nor for temporary files.
        calls: the paths that the model and the tracker have been sent.
        before: further variables of the sidecar, and a program that starts it.
    """

    def __init__(self, stage, world):
        self.stage, self.calls, self.url = stage, world.calls, f"http://127.0.0.1:{world.server_port}"
        self.model, self.before = f"{self.url}/chat/completions", []
        self.files, self.outside, self.temporary = (stage.directory / each for each in ("files", "outside", "tmp"))
        for each in (self.files, self.outside, self.temporary):
            each.mkdir()
        (program := stage.directory / "claude").write_text('#!/bin/sh\n"$SHELL" -c "$1"\n')
        program.chmod(0o755)
        stage.store_url = f"sqlite:///{stage.directory}/dhp-sidecar/journal.db"

    def _env(self, directory):
        return [
            "env",
            f"WORK={directory}",
            f"TMPDIR={self.temporary}",
            f"SHELL={shutil.which('bash')}",
            *self.before,
        ]

    async def start(self, *options, agent=PYTHON, workspace=True, directory=None, attached=False):
        directory, notes = directory or self.files, self.stage.directory
        given = [*options, *["--workspace", directory] * workspace]
        if attached:
            self.sidecar = Attached(self.stage, [*agent, notes], given, self._env(directory))
        else:
            self.sidecar = Launched(
                notes, f"run{len(self.stage.processes)}", [*agent, notes], given, self._env(directory)
            )
            self.stage.processes.append(self.sidecar)
        await self.stage.ready(self.sidecar)

    def alone(self, steps, agent=PYTHON):
        """Returns the results without a sidecar."""
        (file := self.stage.directory / "steps.json").write_text(json.dumps(steps))
        words = [*self._env(self.files), *agent, self.stage.directory, file]
        subprocess.run(words, check=True, preexec_fn=_reset_signals)
        return json.loads((self.stage.directory / "notes.log").read_text().splitlines()[-1])["results"]

    async def send(self, *steps, **fields):
        (self.stage.directory / "go").unlink(missing_ok=True)
        holds, self.seen = (
            len(self.sidecar.notes("hold")),
            self.stage.send(self.sidecar, json.dumps(steps), **fields),
        )
        self.task = await wait_for(lambda: self.seen.task_id)
        if "hold" in steps:
            await self.sidecar.noted("hold", holds + 1)
        return self.task

    def kill_agent(self):
        os.kill(self.sidecar.notes("start")[-1]["pid"], signal.SIGKILL)

    async def kill_everything(self):
        """Kills all processes at one moment, as a lost host does."""
        await self.seen.close()
        psutil.Process(self.sidecar.pid).suspend()
        family = self.sidecar.family()
        for number in (signal.SIGSTOP, signal.SIGKILL):
            for each in running(family):
                with suppress(psutil.NoSuchProcess):
                    each.send_signal(number)
        self.sidecar.kill()
        await wait_for(lambda: not running(family))

    async def restart(self):
        self.sidecar.start()
        await self.stage.ready(self.sidecar)

    async def end(self, task=None):
        """Lets a task go on until it has completed or is in review, and returns its state."""

        async def ended():
            handoff = await self.stage.handoff(task)
            return handoff.state in ("completed", "failed", "review") and handoff

        task = task or self.task
        self.stage.go()
        return await wait_for(ended)

    async def results(self):
        handoff = await self.end()
        assert handoff.state == "completed", handoff.review
        notes = self.sidecar.notes("results")  # a lost run goes on in its thread, and may end after its re-run
        return max((each for each in notes if each["pid"] == notes[-1]["pid"]), key=itemgetter("run"))["results"]

    async def review(self):
        handoff = await self.end()
        assert handoff.state == "review"
        return handoff.review

    async def resolve(self, *words):
        await command(
            self.stage, "review", "resolve", self.task, *words, "--control-port", self.sidecar.control_port
        )

    async def allow_repeat(self, *words):
        assert (await self.review())["reason"] == "unrecorded"
        await self.resolve(*words)

    def count(self, name):
        """Returns how many lines a file outside has."""
        return len((self.outside / name).read_text().splitlines()) if (self.outside / name).exists() else 0


@pytest.fixture
def bench(stage):
    with ThreadingHTTPServer(("127.0.0.1", 0), World) as world:
        world.calls = []
        threading.Thread(target=world.serve_forever, args=(0.01,), daemon=True).start()
        yield Bench(stage, world)
        world.shutdown()
