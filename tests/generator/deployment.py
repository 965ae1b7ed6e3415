"""An interpreter agent, alone or under ``dhp-sidecar run --``, and the faults that its processes can suffer."""

from __future__ import annotations

import asyncio
import itertools
import json
import shutil
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, suppress
from pathlib import Path

import aiohttp
import psutil

from sidecar.testing.processes import CARD_PATH, Process, free_port, shared_key_file, wait_for
from tests.frameworks.environments import node_modules
from tests.integration.launch.conftest import running
from tests.overlay import overlay
from tests.published.harness import Recording

HERE = Path(__file__).parent
PACKAGES = HERE / "node_packages"
LANGUAGES = ("python", "node")
VARIABLES = {"OTEL_INSTRUMENTATION_A2A_SDK_ENABLED": "false", "PYTHONDONTWRITEBYTECODE": "", "SHLVL": "0"}
"""In a container, no shell has started the agent."""
LIBRARIES = {"library.py": "site-packages", "library.mjs": "packages/node_modules/library"}
MOUNT = "/flows/7"
KEY = {"X-Api-Key": "of-the-client"}
START_S = 300
ZONES = ("GMT+12", "GMT-14")
"""They are 26 hours apart, so their dates always differ."""
SLICE_S = 0.02
"""How long a process with a quota runs in each period."""


class _InItsDirectory(Process):
    @staticmethod
    def popen(command, **options):
        directory = Path(options["env"]["XDG_STATE_HOME"], "agent")
        return subprocess.Popen(command, **options | {"cwd": directory, "start_new_session": True})


class Deployment:
    """The processes of one agent. Many programs run on it, one after the other.

    Args:
        directory: a new one, for the agent's files, the log and a SQLite store.
        language: one of ``LANGUAGES``.
        settings: the services' addresses, and the server's ``traits``.
        sidecar: the command that runs ``dhp-sidecar``; without it, the agent runs alone.
        variables: the sidecar's options.
        store: the ``PostgresServer`` for the journals, if they are not in SQLite.
    """

    def __init__(self, directory, language, settings, sidecar=(), variables=(), store=None):
        self.store, self.gates, self.is_alone = store, directory / "gates", not sidecar
        self.language, self.agent, self.history = language, None, []
        self._stops, self._outages, self._read = Counter(), 0, 0
        self._store_lock = asyncio.Lock()
        self.gates.mkdir(parents=True)
        self._zones = itertools.cycle(ZONES)
        self.change_date()
        shutil.copytree(HERE / "agents", directory / "agent", ignore=shutil.ignore_patterns("__pycache__"))
        for name, place in LIBRARIES.items():
            (directory / "agent" / place).mkdir(parents=True)
            (directory / "agent" / name).rename(directory / "agent" / place / name)
        if language == "node":
            (directory / "agent" / "node_modules").symlink_to(node_modules(PACKAGES))
        port, front, control = free_port(), free_port(), free_port()
        self.traits = settings["traits"]
        self.is_polled = bool({"own_stream", "poll_limit"} & {*self.traits})
        self.headers, mount = KEY if "private_card" in self.traits else {}, MOUNT * ("mounted" in self.traits)
        (files := directory / "files").mkdir()
        (claude := directory / "agent" / "claude").write_text(
            f"#!{sys.executable} -I\n# @anthropic-ai/claude-code\n{(HERE / 'agents' / 'coder.py').read_text()}"
        )
        claude.chmod(0o755)
        settings = {
            **settings, "port": port, "mount": mount, "gates": str(self.gates), "files": str(files),
            "mcp_command": [sys.executable, "tools.py", settings["services"]],
            "coder": [sys.executable, "-I", str(directory / "agent" / "coder.py"), settings["services"]],
            "known_coder": [str(claude), settings["services"]],
        }  # fmt: skip
        command = [sys.executable, "agent.py"] if language == "python" else ["node", "agent.mjs"]
        command.append(json.dumps(settings))
        self.agent_url, self.control = f"http://127.0.0.1:{port}{mount}", f"http://127.0.0.1:{control}"
        self.url, probe = self.agent_url, self.agent_url + CARD_PATH
        (home := directory / "home").mkdir()  # bash reads .bashrc if its input is a socket, as in Node
        variables = {"HOME": str(home), "XDG_STATE_HOME": str(directory), **VARIABLES, **dict(variables)}
        if language == "python":
            variables["PYTHONPATH"] = str(overlay(HERE / "redis_py.txt"))
        self._started = command, variables, str(directory / "agent"), ["--agent", self.agent_url]
        if sidecar:
            ports = ["--port", front, "--control-port", control, "--record-port", 0, "--grpc-port", 0]
            journals = ["--store", store.create_database() if store else directory / "journal.db"]
            self._journals = str(journals[1])
            options, self._program = [*ports, *journals], sidecar
            options += ["--secret-key-file", shared_key_file(directory)] if store else []
            options += ["--workspace", files] if "workspace" in self.traits else []
            self.url, probe = f"http://127.0.0.1:{front}{mount}", f"{self.control}/readyz"
            if mount or self.headers:  # the sidecar finds the card through a client's request
                probe = self.url + CARD_PATH
            else:
                options += ["--agent", self.agent_url]
            command = [*sidecar, "run", *map(str, options), "--", *command]
        self.process = _InItsDirectory("output", command, variables, directory, probe)
        self._sidecar = psutil.Process(self.process.pid)

    async def ready(self, web):
        async def answers():
            assert self.process.alive, f"the process has exited: {self.process.lines()[-5:]}"
            with suppress(aiohttp.ClientError):
                async with web.get(self.process.probe, headers=self.headers) as answer:
                    return answer.ok

        await wait_for(answers, START_S, f"{self.process.probe} answers")

    async def request_of(self, task, step):
        """Returns a step's stored request as text, or None while the store is down."""
        command = [*self._program, "calls", "--store", self._journals, "--json", task, step]
        done = await asyncio.to_thread(subprocess.run, command, capture_output=True, check=False)
        return None if done.returncode else json.dumps(json.loads(done.stdout)["request"])

    async def calls_of(self, task):
        """Returns what ``calls`` lists for a task."""
        command = [*self._program, "calls", "--store", self._journals, "--json", task]
        output = await asyncio.to_thread(subprocess.check_output, command)
        return [json.loads(line) for line in output.splitlines()]

    async def verdict_of(self, task):
        """Returns what ``show`` says about a task's protection."""
        command = [*self._program, "show", "--store", self._journals, "--json", task]
        output = await asyncio.to_thread(subprocess.check_output, command)
        return json.loads(output)["protection"]["verdict"]

    def recording(self, task):
        """Returns one of its tasks, with all that a test in an image needs to know about the agent."""
        return Recording(task, self._journals, *self._started)

    def notes(self):
        """Returns the lines that the agent has printed since the last call."""
        with self.process.log.open("rb") as log:
            log.seek(self._read)
            whole, end, _ = log.read().rpartition(b"\n")
        self._read += len(whole + end)
        notes = [json.loads(line) for line in whole.splitlines() if line.startswith(b'{"note"')]
        for note in (each for each in notes if each["note"] == "start"):
            with suppress(psutil.NoSuchProcess):
                self.agent = psutil.Process(note["pid"])
                self._apply("agent")
        return notes

    def change_date(self):
        """Gives the agent another ``TZ`` from its next start on."""
        (self.gates / "next zone").write_text(next(self._zones))
        (self.gates / "next zone").replace(self.gates / "zone")

    def family(self):
        with suppress(psutil.NoSuchProcess):
            return [self._sidecar, *self._sidecar.children(recursive=True)]
        return []

    async def kill(self, whom):
        """Kills the agent, the sidecar or all processes at once, and waits until those that must end have."""
        doomed = [self.agent] if whom == "agent" else self.family()
        for each in doomed[:1] if whom == "sidecar" else doomed:
            with suppress(psutil.NoSuchProcess):
                each.kill()
        await wait_for(lambda: not running(doomed), START_S, f"the processes end after a kill of the {whom}")

    async def restart(self, web):
        """Starts a killed sidecar again, once its store is there."""
        await wait_for(lambda: not self._outages, START_S)
        async with self._store_lock:
            self.process.kill()
            self.process.start()
            self._sidecar = psutil.Process(self.process.pid)
            self._apply("sidecar")
            await self.ready(web)

    @contextmanager
    def stopped(self, whom):
        """Keeps the agent or the sidecar from running. Such blocks may overlap."""
        self._stops[whom] += 1
        self._apply(whom)
        try:
            yield
        finally:
            self._stops[whom] -= 1
            self._apply(whom)

    def _apply(self, whom):
        if process := self.agent if whom == "agent" else self._sidecar:
            with suppress(psutil.NoSuchProcess):
                process.send_signal(signal.SIGSTOP if self._stops[whom] else signal.SIGCONT)

    async def throttle(self, whom, period):
        """Lets a process run for one slice in each period, until this is canceled."""
        while True:
            with self.stopped(whom):
                await asyncio.sleep(period - SLICE_S)
            await asyncio.sleep(SLICE_S)

    async def stop_store(self):
        async with self._store_lock:
            self._outages += 1
            await asyncio.to_thread(self.store.stop)

    async def start_store(self):
        async with self._store_lock:
            if self._outages == 1:
                await asyncio.to_thread(self.store.start)
            self._outages -= 1

    def close(self):
        for each in self.family():
            with suppress(psutil.NoSuchProcess):
                each.kill()
        self.process.kill()
