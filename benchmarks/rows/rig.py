"""The measured agent in each of its shapes: alone, under a checkout's ``run --``, and as one of two containers."""

from __future__ import annotations

import asyncio
import json
import os
import secrets
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import httpx
import psutil

from sidecar.testing.processes import CARD_PATH, Process, free_port, wait_for
from sidecar.testing.stage import V1, message
from tests.container.engine import IMAGES, Engine, run_command
from tests.container.shapes import Container, until_ready
from tests.frameworks.environments import CACHE

ROOT = Path(__file__).resolve().parents[2]
TASK_S = 300


def order(work: Callable[..., object], **arguments: object) -> str:
    """Returns the message that has the agent call a function of ``benchmarks.rows.work``."""
    return json.dumps({"work": f"{work.__module__}:{work.__name__}", "arguments": arguments})


def own_cpu_s(pid: int) -> float:
    """Returns the CPU time of a process's threads, from the clock that ``clock_getcpuclockid`` gives on Linux."""
    return time.clock_gettime(~pid << 3 | 2)


def _family(pid: int) -> list[psutil.Process]:
    return [psutil.Process(pid), *psutil.Process(pid).children(recursive=True)]


class _Local(Process):
    """A process in the rig's directory. In the project's, ``python -m`` would always find the working tree."""

    def start(self, failpoints: str = "") -> None:
        self.cwd = self.log.parent
        super().start(failpoints)

    def close(self) -> None:
        family = _family(self.pid) if self.alive else []
        self.kill()
        for each in family:
            with suppress(psutil.NoSuchProcess):
                each.kill()


class Rig(ExitStack):
    """The agent alone. Leaving the ``with`` block ends all that was started.

    Attributes:
        files: an empty directory that the agent sees under the same path.
        url: the JSON-RPC endpoint for clients.
        parts: the sidecar's process, if there is one, and then the agent's if it runs apart.
        command: starts the agent, once its port is added.
        agent_port: where the agent itself listens.
        is_smoke: whether to do only enough work to show that a row runs.
        scale: multiplies the sizes of the ordinary rows.
    """

    is_smoke, scale = False, 1

    def __init__(self) -> None:
        super().__init__()
        self._directory = Path(self.enter_context(TemporaryDirectory(prefix="dhp-bench-"))).resolve()
        self.files = self._directory / "files"
        self.files.mkdir()
        self._port, self._control_port = free_port(), free_port()
        self.url = f"http://127.0.0.1:{self._port}/rpc"
        self.parts: list[Process] = []
        self.command, self.agent_port = [sys.executable, "-m", "benchmarks.rows.work"], free_port()

    async def start(self, env: Mapping[str, str] | None = None, options: Sequence[str] = ()) -> None:
        """Starts the agent with these variables, and its sidecar with these options."""
        await self._create(dict(env or {}), options)
        await until_ready(*self.parts)

    def spawn(
        self, module: str, *arguments: str, probe: str = "", env: Mapping[str, str] | None = None
    ) -> Process:
        """Starts a Python module, such as a model's server. ``until_ready`` waits for its probe."""
        return self.launch(module, [sys.executable, "-m", module, *arguments], probe, env or {})

    def launch(self, name: str, command: Sequence[str], probe: str, env: Mapping[str, str]) -> Process:
        """Starts any command in the rig's directory."""
        variables = {"PYTHONPATH": str(ROOT), **env}
        process = _Local(f"{name}-{secrets.token_hex(2)}", command, variables, self._directory, probe)
        self.callback(process.close)
        return process

    async def relay(self, url: str) -> tuple[Process, str]:
        """Starts a proxy that only relays. Returns it, and the URL through it."""
        port, target = free_port(), httpx.URL(url)
        process = self.spawn("benchmarks.rows.relay", str(port), str(target.port))
        await wait_for(process.lines)
        return process, str(target.copy_with(port=port))

    async def run(self, work: Callable[..., object], **arguments: object) -> Any:
        """Runs one task and returns its result. An agent that kills itself beside a sidecar is started again."""
        request = {"jsonrpc": "2.0", "id": 1, "method": "SendMessage", "params": message(order(work, **arguments))}
        async with httpx.AsyncClient(trust_env=False, verify=False, timeout=TASK_S) as web:
            sending = asyncio.create_task(web.post(self.url, json=request, headers=V1))
            while not sending.done():
                for each in self.parts[1:]:
                    if not each.alive:
                        each.start()
                await asyncio.wait([sending], timeout=0.5)
        answer = sending.result().json()
        status = answer.get("result", {}).get("task", {}).get("status", {})
        assert status.get("state") == "TASK_STATE_COMPLETED", (answer, [each.lines()[-20:] for each in self.parts])
        return json.loads(status["message"]["parts"][0]["text"])

    def processes(self) -> list[psutil.Process]:
        """Returns all processes of the sidecar and the agent."""
        return [each for part in self.parts for each in _family(self._pid(part))]

    def agent(self) -> psutil.Process:
        """Returns the agent's own process."""
        return next(each for each in self.processes() if each.cmdline()[1:3] == ["-m", "benchmarks.rows.work"])

    def cpu_s(self) -> float:
        """Returns the CPU time of ``processes``, with that of their ended children."""
        total = 0.0
        for each in self.processes():
            with suppress(psutil.NoSuchProcess, OSError):
                total += own_cpu_s(each.pid) + sum(each.cpu_times()[2:4])
        return total

    def agent_cpu_s(self) -> float:
        return own_cpu_s(self.agent().pid)

    def _pid(self, part: Process) -> int:
        return part.pid

    async def _create(self, env: dict[str, str], options: Sequence[str]) -> None:  # noqa: ARG002
        probe = f"http://127.0.0.1:{self._port}{CARD_PATH}"
        self.agent_port = self._port
        self.parts.append(self.launch("agent", [*self.command, str(self._port)], probe, env))

    def _sidecar(self, options: Sequence[str]) -> tuple[list[str], str]:
        """Returns a sidecar's arguments and its probe."""
        ports = [f"--port={self._port}", f"--control-port={self._control_port}", f"--record-port={free_port()}"]
        arguments = ["run", "--host=127.0.0.1", *ports, "--grpc-port=0", *options]
        return arguments, f"http://127.0.0.1:{self._control_port}/readyz"


class RunRig(Rig):
    """The agent under ``run --`` of a checkout."""

    def __init__(self, checkout: Path = ROOT) -> None:
        super().__init__()
        self._checkout = checkout

    async def _create(self, env: dict[str, str], options: Sequence[str]) -> None:
        arguments, probe = self._sidecar(options)
        agent = [*self.command, str(self.agent_port)]
        env |= {"PYTHONPATH": f"{self._checkout}{os.pathsep}{ROOT}", "XDG_STATE_HOME": str(self._directory)}
        self.parts.append(self.spawn("sidecar.cli", *arguments, "--", *agent, probe=probe, env=env))


class ContainerRig(Rig):
    """The sidecar's image, and a container that mounts this interpreter, so that the agent equals its control.

    The agent stays in this machine's network, where the rows' servers listen. The sidecar has one of its own.
    """

    def __init__(self, engine: Engine) -> None:
        super().__init__()
        self._engine, self._name = engine, f"dhp-bench-{secrets.token_hex(4)}"

    async def _create(self, env: dict[str, str], options: Sequence[str]) -> None:
        arguments, probe = self._sidecar(
            ["--attach=/dhp", "--host=0.0.0.0", f"--public-url=http://127.0.0.1:{self._port}", *options]
        )
        network = [
            "--network=bridge",
            *(f"--publish=127.0.0.1:{port}:{port}" for port in (self._port, self._control_port)),
        ]
        self.callback(run_command, self._engine.cli, "volume", "rm", "--force", self._name)
        files = f"--volume={self.files}:{self.files}"
        sidecar = self._add(
            "sidecar",
            [*network, "--user=0", files, f"--volume={self._name}:/dhp", IMAGES["sidecar"], *arguments],
            {},
            probe,
        )
        await wait_for(sidecar.lines)
        needed = {sys.base_prefix, sys.prefix, str(ROOT), *([str(CACHE.resolve())] if CACHE.exists() else [])}
        needed.update(word for word in self.command if word.endswith("/node"))
        mounts = [f"--volume={each}:{each}:ro" for each in needed]
        mounts += [f"--volume={self._name}:/dhp:ro", files]
        agent = [*self.command, str(self.agent_port)]
        env |= {"LD_PRELOAD": "/dhp/attach.so", "PYTHONPATH": str(ROOT)}
        self._add("agent", [*mounts, self._engine.base(), *agent], env, probe)

    def _add(self, role: str, arguments: list[str], env: dict[str, str], probe: str) -> Container:
        arguments = ["--tmpfs=/tmp:mode=1777", *arguments]
        container = Container(self._engine, f"{self._name}-{role}", arguments, env, self._directory, probe)
        self.callback(container.remove)
        self.parts.append(container)
        return container

    def _pid(self, part: Process) -> int:
        return int(run_command(self._engine.cli, "inspect", "--format={{.State.Pid}}", part.name))
