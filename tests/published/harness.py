"""Runs an agent, or a command as an agent's tool, once alone and once under ``dhp-sidecar run --``.

Example::

    with Tools(tmp_path) as tools:
        alone, inside = tools.both(["node", "--test"], cwd=package)
    assert inside.status == alone.status
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import NamedTuple

import httpx
import psutil

from bridge.lifecycle.handoff import Handoff
from bridge.protection import Protection
from bridge.step_kinds import database_of
from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import CARD_PATH, free_port
from tests.frameworks.catalog import NO_TELEMETRY

TIMEOUT_S = 600


class Recording(NamedTuple):
    """A stored task, and how its agent was started.

    Attributes:
        options: those that its test needs.
        key: the file with the store's key, if that is not the usual one.
        root: the directory with all of the agent's files, if that is not the parent of ``cwd``.
    """

    task: str
    store: str
    command: list[str]
    env: dict[str, str]
    cwd: str
    options: list[str]
    key: str = ""
    root: str = ""


class Served:
    """An agent, alone or under a sidecar, with a directory of its own and only the variables that it is given.

    ``{port}`` in the command or in a variable stands for the agent's port. ``options`` are the sidecar's.
    ``card`` is the path of the agent's card, if that is not the usual one. ``before`` starts it all.
    Without ``gives_url``, the sidecar must find the agent by itself.

    Attributes:
        url: where clients reach the agent.
        agent_port, home, temporary, log_file: the agent's.
    """

    def __init__(
        self, command, directory, *, sidecar, env=None, options=(), cwd=None, store=None, card="", before=(),
        gives_url=True,
    ):  # fmt: skip
        for name in ("home", "tmp"):
            (directory / name).mkdir(parents=True, exist_ok=True)
        port, self.log_file, self._store = (
            free_port(),
            directory / "log",
            store or f"sqlite:///{directory}/journal.db",
        )
        own = {"PATH": os.environ["PATH"], "HOME": directory / "home", "TMPDIR": directory / "tmp"}
        env = {**NO_TELEMETRY, **own, "LANG": "C.UTF-8", **(env or {})}
        self.agent_port, self.home, self.temporary = port, own["HOME"], own["TMPDIR"]
        self.url = f"http://127.0.0.1:{port}"
        self._probe = self.url + (card or CARD_PATH)
        if sidecar:
            front, control = free_port(), free_port()
            ports = ["--port", front, "--control-port", control, "--record-port", free_port(), "--grpc-port", 0]
            agent = ["--agent", self.url + card] if gives_url else []
            run = [Path(sys.executable).with_name("dhp-sidecar"), "run", *agent, *ports]
            command = [*run, "--store", self._store, *options, "--", *command]
            self.url, self._probe = f"http://127.0.0.1:{front}", f"http://127.0.0.1:{control}/readyz"
        self._command = [str(each).replace("{port}", str(port)) for each in (*before, *command)]
        self._env = {name: str(value).replace("{port}", str(port)) for name, value in env.items()}
        self._cwd = cwd or directory
        self.web = httpx.Client(trust_env=False, timeout=TIMEOUT_S, verify=False)
        self.start()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self.web.close()
        for each in self.family():
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self.process.wait()

    def test_kills(self, task, *options):
        """Runs ``dhp-sidecar test --kill`` on one of its tasks, with its own command and variables."""
        run = self._command.index("run")
        agent = self._command[self._command.index("--", run) :]
        own = [*self._command[run + 1 : run + 3], "--store", self._store, *map(str, options)]
        return subprocess.run(
            [*self._command[:run], "test", "--kill", *own, task, *agent], env=self._env, cwd=self._cwd,
            stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False,
        )  # fmt: skip

    def recording(self, task):
        """Returns one of its tasks, with all that a test in an image needs to know about the agent."""
        command = self._command[self._command.index("--") + 1 :]
        return Recording(task, self._store, command, self._env, str(self._cwd), self._command[2:4])

    def start(self):
        """Starts the command, also again after it was killed."""
        with self.log_file.open("a") as log:
            self.process = subprocess.Popen(
                self._command, env=self._env, cwd=self._cwd, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )

    def family(self):
        """Returns the command's process and its descendants, parents first."""
        if self.process.poll() is not None:
            return []
        first = psutil.Process(self.process.pid)
        return [first, *first.children(recursive=True)]

    def ready(self):
        """Waits until the agent serves."""
        deadline = time.monotonic() + TIMEOUT_S
        while self.process.poll() is None and time.monotonic() < deadline:
            with suppress(httpx.TransportError):
                if self.web.get(self._probe).status_code == 200:
                    return self
            time.sleep(0.05)
        raise AssertionError(f"the agent does not serve: {self.log()[-3000:]}")

    def log(self):
        """Returns the output of the agent and its sidecar."""
        return self.log_file.read_text(errors="replace")

    def stream(self, path, method, params, headers=None):
        """Makes a streaming JSON-RPC call, and returns the results of its events."""
        request = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        text = self.web.post(self.url + path, json=request, headers=headers).text
        events = [json.loads(line[5:]) for line in text.split("\n") if line.startswith("data:")]
        assert events, text
        assert all("result" in each for each in events), events[-1]
        return [each["result"] for each in events]

    def handoff(self, task_id):
        """Returns a task's folded journal."""
        with open_journals(self._store) as reader:
            return Handoff.fold(journal := reader.journal_of(task_id), reader.entries(journal))

    def protection(self, task_id):
        """Returns a task's verdict as ``show --json`` has it."""
        return Protection.of(self.handoff(task_id)).as_json()

    def _intents(self, task_id):
        with open_journals(self._store) as reader:
            bodies = [
                json.loads(entry.body)
                for entry in reader.entries(reader.journal_of(task_id))
                if b'"phase"' in (entry.body or b"")
            ]
        return [each for each in bodies if each.get("phase") == "intent"]

    def databases(self, task_id):
        """Returns those in which a task has recorded transactions."""
        return {database_of(each["target"]) for each in self._intents(task_id)} - {""}

    def calls(self, task_id):
        """Returns the labels of the requests in a task's journal, such as ``POST 127.0.0.1:8000/pay``."""
        labels = [each["label"] for each in self._intents(task_id)]
        return [each for each in labels if not each.startswith(("CONNECT ", "RUN "))]  # these are no requests


class Outcome(NamedTuple):
    """How a command ended.

    Attributes:
        cpu_s: its CPU time, with that of the children that it waited for.
        calls: see ``Served.calls``. Empty without the sidecar.
    """

    status: int
    stdout: str
    stderr: str
    cpu_s: float
    calls: list[str]


class Tools:
    """Two copies of an agent that runs commands, one at a time: one alone, and one under a sidecar.

    Attributes:
        control: the agent that runs alone.
        protected: the other one.
    """

    def __init__(self, directory, *, env=None, options=()):
        self._directory, command = directory, [sys.executable, Path(__file__).with_name("agent.py"), "{port}"]
        with ExitStack() as stack:
            self.control = stack.enter_context(Served(command, directory / "alone", sidecar=False, env=env))
            self.protected = stack.enter_context(
                Served(command, directory / "inside", sidecar=True, env=env, options=options)
            )
            self.control.ready(), self.protected.ready()
            self._stack = stack.pop_all()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()

    def run(self, command, *, inside, cwd=None, env=None, timeout_s=TIMEOUT_S - 10):
        """Runs a command as a task's tool. ``env`` is added to the agent's variables."""
        agent, file = self.protected if inside else self.control, self._directory / f"{uuid.uuid4()}.json"
        order = {"command": command, "cwd": cwd or self._directory, "env": env or {}, "timeout_s": timeout_s}
        file.write_text(json.dumps(order, default=str))
        message = {"role": "ROLE_USER", "messageId": file.stem, "parts": [{"text": str(file)}]}
        events = agent.stream("/rpc", "SendStreamingMessage", {"message": message}, {"A2A-Version": "1.0"})
        assert "TASK_STATE_COMPLETED" in json.dumps(events[-1]), (events[-1], agent.log()[-3000:])
        calls = agent.calls(events[0]["task"]["id"]) if inside else []
        return Outcome(**json.loads(file.read_text()), calls=calls)

    def both(self, command, **how):
        """Returns a command's outcome alone, and then inside a task under the sidecar."""
        return self.run(command, inside=False, **how), self.run(command, inside=True, **how)
