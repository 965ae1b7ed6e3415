"""Test processes that can be signalled and restarted on the same ports, each with one log across restarts.

Only processes started by this module are ever signalled.
"""

from __future__ import annotations

import asyncio
import atexit
import functools
import inspect
import itertools
import os
import random
import secrets
import signal
import socket
import subprocess
import sys
import time
from collections import deque
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, ClassVar

import httpx

from sidecar.base.config.store_url import is_postgres
from sidecar.base.config.tls import PORT_NAMES, TlsOptions
from sidecar.base.util.host import VARIABLE
from sidecar.testing.nursery import ForkedProcess

DEADLINE_S = 30.0
"""The default timeout, meant only to detect hangs."""
POLL_S, POLL_MAX_S = 0.01, 0.05
CARD_PATH = "/.well-known/agent-card.json"
PORTS = range(12_000, 32_000)
PORTS_RESERVED = 64

_reserved: deque[socket.socket] = deque()


async def wait_for(
    condition: Callable[[], object | Awaitable[object]], deadline_s: float = DEADLINE_S, what: str = ""
) -> Any:
    """Polls a condition until it is truthy, and returns its value.

    Args:
        condition: may be a coroutine function; an ``httpx.TransportError`` counts as "not yet".
        deadline_s: the timeout, after which an AssertionError is raised.
        what: a description of the condition for that error.
    """
    deadline = time.monotonic() + deadline_s
    while True:
        value: Any = None
        cpu_before = time.process_time()
        with suppress(httpx.TransportError):
            value = condition()
            if inspect.isawaitable(value):
                value, waiting = None, value
                value = await waiting
        if value:
            return value
        assert time.monotonic() < deadline, f"condition not met within {deadline_s} s: {what or condition}"
        # A costly condition is polled less often: the processes that it waits for need the processor.
        await asyncio.sleep(min(max(POLL_S, 10 * (time.process_time() - cpu_before)), POLL_MAX_S))


def free_port() -> int:
    """Returns an unused port below the kernel's ephemeral range, so that it is still free after a restart.

    A UDP socket with the same number reserves the port against other processes that call this function. This
    process reuses a port only after all others: gRPC channels to one address share a connection, so a new channel
    would inherit an old one's "connection refused".
    """
    while True:
        port = next(_ports())
        reserved = socket.socket(type=socket.SOCK_DGRAM)
        with socket.socket() as probe, suppress(OSError):
            reserved.bind(("127.0.0.1", port))
            probe.bind(("127.0.0.1", port))
            _reserved.append(reserved)
            if len(_reserved) > PORTS_RESERVED:
                _reserved.popleft().close()
            return port
        reserved.close()


@atexit.register
def _release_ports() -> None:
    while _reserved:
        _reserved.pop().close()


@functools.cache
def _ports() -> Iterator[int]:
    # Use a private generator: tests seed the global one, so parallel processes would try the same ports.
    return itertools.cycle(random.Random().sample(PORTS, len(PORTS)))  # noqa: S311 - not a secret


Running = subprocess.Popen[bytes] | ForkedProcess


class Process:
    """A process that can be restarted with the same command line and ports.

    Args:
        name: the name of the process and of its log file, which is kept across restarts.
        command: the command line.
        env: additional environment variables. Of this process's ``DHP_*``, only ``DHP_PORTABLE`` is inherited.
        directory: the directory of the log file.
        probe: a URL that returns 200 once the process is ready.
        failpoints: failpoints for the first start only (``sidecar.base.failpoints``).

    Attributes:
        log: the log file.
        ended_at: the monotonic time of the last ``kill``.
        popen: the function that spawns the process.
        cwd: the working directory; None means that of the tests.
    """

    popen: ClassVar[Callable[..., Running]] = subprocess.Popen
    cwd: ClassVar[Path | None] = None

    def __init__(
        self, name: str, command: Sequence[str], env: Mapping[str, str], directory: Path, probe: str,
        failpoints: str = "",
    ) -> None:  # fmt: skip
        self.name, self._command, self._env, self.probe = name, list(command), dict(env), probe
        self.log = directory / f"{name}.log"
        self.ended_at = 0.0
        self._process: Running | None = None
        self.start(failpoints)

    @property
    def pid(self) -> int:
        """The process id."""
        assert self._process is not None
        return self._process.pid

    @property
    def alive(self) -> bool:
        """Whether the process has not exited; a stopped process counts as alive."""
        return self._process is not None and self._process.poll() is None

    @property
    def environment(self) -> dict[str, str]:
        """The process's variables. Sidecar settings in the developer's shell must not affect a test."""
        inherited = {name: value for name, value in os.environ.items() if name == VARIABLE or name[:4] != "DHP_"}
        return inherited | self._env

    def start(self, failpoints: str = "") -> None:
        """Starts or restarts the process, with failpoints (``sidecar.base.failpoints``) for this start only."""
        assert not self.alive, f"{self.name} is already running"
        env = ({"DHP_FAILPOINTS": failpoints, "DHP_FAILPOINTS_OK": "1"} if failpoints else {}) | self.environment
        with self.log.open("ab") as log:
            self._process = type(self).popen(
                self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, cwd=self.cwd, env=env
            )

    def signal(self, number: int) -> None:
        """Sends a signal (SIGSTOP, SIGCONT, SIGTERM …), unless the process has ended."""
        if self.alive:
            with suppress(ProcessLookupError):  # it has just exited; the next poll will show that
                os.kill(self.pid, number)

    def kill(self) -> float:
        """Sends SIGKILL and waits for the exit. Returns the monotonic time of the signal."""
        self.ended_at = time.monotonic()
        self.signal(signal.SIGKILL)
        if self._process is not None:
            self._process.wait()
        return self.ended_at

    async def exited(self, deadline_s: float = DEADLINE_S) -> int:
        """Waits for the process to exit by itself, and returns its exit status."""
        await wait_for(lambda: not self.alive, deadline_s, f"{self.name} ends")
        assert self._process is not None
        return self._process.wait()

    def lines(self) -> list[str]:
        """Returns the complete lines of the log, across all restarts."""
        whole, _, _ = self.log.read_text("utf-8", "replace").rpartition("\n")
        return whole.splitlines()


class AgentProcess(Process):
    """An agent process.

    Args:
        name: see ``Process``.
        port: the port on which the agent listens.
        command: the command that starts the agent on that port.
        directory: the directory of the log file.
        rpc_path: the path of the JSON-RPC endpoint; with "", it is read from the sidecar's card.
        env: see ``Process``.

    Attributes:
        url: the URL to give to a sidecar.
    """

    def __init__(
        self, name: str, port: int, command: Sequence[str], directory: Path, rpc_path: str = "",
        env: Mapping[str, str] | None = None,
    ) -> None:  # fmt: skip
        self.url = f"http://127.0.0.1:{port}"
        self.rpc_path = rpc_path
        super().__init__(name, command, env or {}, directory, self.url + CARD_PATH)


def shared_key_file(directory: Path) -> Path:
    """Returns a key file for the sidecars on one Postgres store. It is made at the first call."""
    if not (file := directory.absolute() / "store.key").exists():
        file.touch(0o600)
        file.write_text(secrets.token_hex(32), "ascii")
    return file


class SidecarProcess(Process):
    """A sidecar or gateway process.

    Args:
        name: see ``Process``.
        options: sidecar options by name, with ``__`` in place of a dot.
        directory: the directory of the log file.
        rpc_path: the path of the JSON-RPC endpoint; with "", it is read from the card once the process is ready.
        failpoints: see ``Process``.
        env: see ``Process``.
        command: the agent's command, if the sidecar is to start it.

    Attributes:
        url: the URL for clients.
        control: the base URL of ``/readyz`` and ``/metrics``.
    """

    def __init__(  # noqa: PLR0913
        self, name: str, options: Mapping[str, str], directory: Path, rpc_path: str = "", failpoints: str = "",
        env: Mapping[str, str] | None = None, *, command: Sequence[str] = (),
    ) -> None:  # fmt: skip
        self.rpc_path = rpc_path
        host = options.get("host", "127.0.0.1")
        tls = TlsOptions(options.get("tls__cert_file", ""), ports=options.get("tls__ports", ",".join(PORT_NAMES)))
        self.url = f"{tls.scheme('a2a')}://{host}:{options['port']}"
        self.control = f"{tls.scheme('control')}://{host}:{options['control_port']}"
        if is_postgres(options.get("store", "")) and not any("secret" in option for option in options):
            options = {**options, "secret_key_file": str(shared_key_file(directory))}
        variables = {f"DHP_SIDECAR_{option.upper()}": value for option, value in options.items()}
        run = [sys.executable, "-m", "sidecar.cli", "run", *(["--", *command] if command else [])]
        super().__init__(name, run, {**(env or {}), **variables}, directory, f"{self.control}/readyz", failpoints)
