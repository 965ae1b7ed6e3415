"""Process management for the demo: starts processes, waits for them, signals them and reads their journals.

Each process has its own log files in one temporary directory. Sidecars either share one SQLite store there, or
simulate separate hosts with a directory each. The demo signals only processes that it started, by pid, and stops
all of them at the end.
"""

from __future__ import annotations

import asyncio
import json
import os
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import httpx

from sidecar.testing import free_port

ROOT: Final = Path(__file__).resolve().parent.parent.parent
READY_S: Final = 60.0
POLL_S: Final = 0.05
STOP_S: Final = 3.0
FATES: Final = {signal.SIGKILL: "killed", signal.SIGTERM: "told to stop"}


class NotReady(RuntimeError):
    """A process exited at startup or did not become ready in time."""


@dataclass(frozen=True, slots=True)
class Home:
    """The private directory and peer settings of one simulated host.

    Attributes:
        directory: holds the sidecar's journals.
        peer_port: the port at which the other hosts reach the sidecar.
        peers: the peer URLs of all hosts, comma-separated.
        told: the sidecar option that takes ``peers``: ``--peers`` or ``--pair``.
    """

    directory: Path
    peer_port: int
    peers: str
    told: str = "--peers"

    @property
    def store(self) -> str:
        """The URL of the sidecar's store."""
        return f"sqlite:///{self.directory / 'journal.db'}"

    def destroy(self) -> None:
        """Deletes the host's directory with its journals."""
        shutil.rmtree(self.directory)


class Actor:
    """A child process of the demo, started on construction.

    Args:
        name: the display name.
        command: the command line.
        directory: the directory for its log files.
        url: the URL at which it serves.
        probe: URL that answers 200 when it is ready.
        home: the simulated host, for a sidecar with its own store.

    Attributes:
        fate: a description of the signal that it was sent, or "".
    """

    def __init__(
        self, name: str, command: list[str], directory: Path, url: str, probe: str, home: Home | None = None
    ) -> None:
        self.name = name
        self.home = home
        self.url = url
        self.probe = probe
        self.fate = ""
        self.out = directory / f"{self.label}.out"
        self.err = directory / f"{self.label}.err"
        # Sidecar settings in the user's environment must not affect the demo.
        env = {key: value for key, value in os.environ.items() if not key.startswith("DHP_SIDECAR_")}
        with self.out.open("wb") as out, self.err.open("wb") as err:
            self._process = subprocess.Popen(  # noqa: S603 - runs only the examples and the sidecar
                command, stdout=out, stderr=err, cwd=ROOT, env=env
            )

    @property
    def pid(self) -> int:
        """Its process id."""
        return self._process.pid

    @property
    def label(self) -> str:
        """The name without spaces, used for log files and as a sidecar's name in the journal."""
        return self.name.replace(" ", "-")

    @property
    def status(self) -> int | None:
        """Its exit status, None while it runs."""
        return self._process.poll()

    def strike(self, number: signal.Signals) -> float:
        """Sends a signal to this process only and returns the monotonic time of sending."""
        at = time.monotonic()
        os.kill(self.pid, number)
        self.fate = FATES[number]
        return at

    def ask_to_stop(self) -> None:
        """Sends SIGTERM if the process is still running."""
        if self.status is None:
            self._process.terminate()

    def stop(self) -> None:
        """Waits for the process to exit, and kills it after ``STOP_S``."""
        try:
            self._process.wait(STOP_S)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def announced(self, what: str) -> list[float]:
        """Returns the monotonic times at which an example agent "received" a message or "ended" a run."""
        lines = self.out.read_text(encoding="utf-8", errors="replace").splitlines()
        return [float(json.loads(line)[what]) for line in lines if line.startswith(f'{{"{what}"')]

    def complaint(self) -> str:
        """Returns the last lines of the process's stderr, for error reports."""
        written = self.err.read_text(encoding="utf-8", errors="replace").strip().splitlines()
        return " / ".join(written[-3:])


class Stage:
    """All processes and the directory they share.

    Args:
        directory: empty; holds the store and the logs.
    """

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.store = f"sqlite:///{directory / 'journal.db'}"
        self.actors: list[Actor] = []

    def example(
        self, name: str, module: str, probe: str, *arguments: str, variables: Mapping[str, str] = {}
    ) -> Actor:
        """Starts one of the examples.

        Args:
            name: the display name.
            module: the module's name within ``examples``.
            probe: path that answers 200 when it is ready.
            arguments: further command-line arguments.
            variables: further environment variables.
        """
        port = free_port()
        url = f"http://127.0.0.1:{port}"
        command = [sys.executable, "-m", f"examples.{module}", "--port", str(port), *arguments]
        settings = [f"{key}={value}" for key, value in variables.items()]
        return self._start(name, ["env", *settings, *command], url, url + probe)

    def agent(self, name: str, module: str, *arguments: str, variables: Mapping[str, str] = {}) -> Actor:
        """Starts an example agent, which counts as ready once it serves its card."""
        return self.example(name, module, "/.well-known/agent-card.json", *arguments, variables=variables)

    def homes(self, *names: str, told: str = "--peers") -> list[Home]:
        """Creates one simulated host per name, each with its own directory, configured as peers or as a pair."""
        ports = [free_port() for _ in names]
        peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
        homes = [Home(self.directory / name, port, peers, told) for name, port in zip(names, ports, strict=True)]
        for home in homes:
            home.directory.mkdir()
        return homes

    def sidecar(
        self, name: str, group: str, agent: Actor | None, home: Home | None = None, more: Sequence[str] = ()
    ) -> Actor:
        """Starts a sidecar for an agent, or a gateway if ``agent`` is None, on the shared store or in ``home``."""
        port, control = free_port(), free_port()
        options = {
            "--port": str(port),
            "--control-port": str(control),
            "--store": home.store if home else self.store,
            "--name": name.replace(" ", "-"),
            "--group": group,
        }
        if home:
            options |= {home.told: home.peers, "--peer-port": str(home.peer_port)}
        beside = ["--agent", agent.url] if agent else ["--gateway"]
        flat = [word for pair in options.items() for word in pair]
        command = [sys.executable, "-m", "sidecar.cli", "run", *beside, *flat, *more]
        url, probe = f"http://127.0.0.1:{port}", f"http://127.0.0.1:{control}/readyz"
        return self._start(name, command, url, probe, home)

    async def ready(self, *actors: Actor) -> None:
        """Waits until all these processes are ready.

        Raises:
            NotReady: a process exited or timed out.
        """
        async with httpx.AsyncClient(timeout=2) as web:
            await asyncio.gather(*(self._ready(web, actor) for actor in actors))

    async def ask(self, store: str, command: str, *arguments: str) -> tuple[int, bytes, str]:
        """Runs a read-only command of the sidecar's command line.

        Args:
            store: the store's URL.
            command: ``verify`` or ``export``.
            arguments: the task id and any options.

        Returns:
            Exit status, standard output, standard error.
        """
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-m", "sidecar.cli", command, *arguments, "--store", store),
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            cwd=ROOT,
        )
        out, err = await process.communicate()
        return process.returncode or 0, out, err.decode("utf-8", "replace").strip()

    def clear(self) -> None:
        """Stops every process that was started."""
        for actor in self.actors:
            actor.ask_to_stop()
        for actor in self.actors:
            actor.stop()

    def _start(self, name: str, command: list[str], url: str, probe: str, home: Home | None = None) -> Actor:
        actor = Actor(name, command, self.directory, url, probe, home)
        self.actors.append(actor)
        return actor

    async def _ready(self, web: httpx.AsyncClient, actor: Actor) -> None:
        deadline = time.monotonic() + READY_S
        last = "no answer"
        while time.monotonic() < deadline:
            if actor.status is not None:
                raise NotReady(f"{actor.name} ended at its start: {actor.complaint()}")
            try:
                answer = await web.get(actor.probe)
                if answer.status_code == 200:
                    return
                last = f"{answer.status_code} {answer.text[:200]}"
            except httpx.TransportError:
                last = "no answer"
            await asyncio.sleep(POLL_S)
        raise NotReady(f"{actor.name} is not ready after {READY_S:.0f} s: {last} {actor.complaint()}")
