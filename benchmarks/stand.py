"""The processes that a measurement needs: agents, sidecars, and nginx and Postgres where they are installed.

No process outlives its measurement, so none can disturb the next one.
"""

from __future__ import annotations

import asyncio
import shutil
import subprocess
import sys
from collections.abc import AsyncIterator, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import ClassVar, TypeVar

import httpx
import psutil

from sidecar.base.errors import ConfigError
from sidecar.testing.postgres import PostgresServer
from sidecar.testing.processes import Running
from tests.integration.support.agent_card import RPC_PATH
from tests.integration.support.agents import free_port
from tests.integration.support.processes import AgentProcess, Process, SidecarProcess, wait_for

P = TypeVar("P", bound=Process)

READY_S = 180
KB, MB = 1 << 10, 1 << 20
NGINX = shutil.which("nginx")
_NGINX_CONF = """
daemon off; worker_processes 1; pid {directory}/nginx.pid; error_log stderr;
events {{ worker_connections 4096; }}
http {{
  access_log off; client_body_temp_path {directory}/body; proxy_temp_path {directory}/proxy;
  fastcgi_temp_path {directory}/f; uwsgi_temp_path {directory}/u; scgi_temp_path {directory}/s;
  keepalive_requests 100000000;
  upstream agent {{ server {agent}; keepalive 64; keepalive_requests 100000000; }}
  server {{ listen 127.0.0.1:{port} reuseport; location / {{
    proxy_pass http://agent; proxy_http_version 1.1; proxy_set_header Connection ""; proxy_buffering off;
    proxy_read_timeout 1h; }} }}
}}
"""


class Agent(AgentProcess):
    """An agent in an interpreter of its own: what is forked off a warm parent cannot be measured."""

    popen: ClassVar[Callable[..., Running]] = staticmethod(subprocess.Popen)


class Sidecar(SidecarProcess):
    """A sidecar in an interpreter of its own."""

    popen: ClassVar[Callable[..., Running]] = staticmethod(subprocess.Popen)


class Stand:
    """Everything that one measurement started.

    Args:
        directory: empty; holds stores and logs.
        forked: fork the sidecars, which starts them quickly but falsifies their memory and start time.
    """

    def __init__(self, directory: Path, *, forked: bool = False) -> None:
        self.directory = directory
        self._sidecar = SidecarProcess if forked else Sidecar
        self._servers: list[PostgresServer] = []
        self.processes: list[Process] = []
        self.web = httpx.AsyncClient(timeout=10)

    def canned(self) -> AgentProcess:
        """``benchmarks.canned_agent``."""
        return self._agent("canned", "/rpc", "benchmarks.canned_agent")

    def sdk(self, kind: str, *more: str) -> AgentProcess:
        """An agent on the SDK's own server (``tests.integration.support.agents``), with its log of executions."""
        name = self.next_name(kind)
        log = str(self.directory / f"{name}.jsonl")
        arguments = ("--agent", kind, "--exec-log", log, *more)
        return self._agent(name, RPC_PATH, "tests.integration.support.agents", *arguments)

    def sidecar(
        self, agent: AgentProcess | None, store: str = "journal", rpc_path: str = "", **more: object
    ) -> SidecarProcess:
        """A sidecar with the defaults of the product, but for what is given; without an agent, a gateway."""
        name = self.next_name("sidecar")
        given: dict[str, object] = {
            "name": name,
            "port": free_port(),
            "control_port": free_port(),
            "store": store if "://" in store else f"sqlite:///{self.directory / store}.db",
        }
        given |= {"agent": agent.url} if agent else {"gateway": "true"}
        given |= more
        options = {key: str(value) for key, value in given.items()}
        path = rpc_path or (agent.rpc_path if agent else RPC_PATH)
        return self._add(self._sidecar(name, options, self.directory, path))

    def postgres(self, settings: Mapping[str, str] | None = None) -> PostgresServer | None:
        """A Postgres server with its default settings, but for those given; None where none is installed."""
        try:
            self._servers.append(PostgresServer(settings))
        except ConfigError as error:
            sys.stderr.write(f"skipped: {error}\n")
            return None
        return self._servers[-1]

    def nginx(self, agent: AgentProcess) -> AgentProcess | None:
        """nginx in front of an agent, None where it is not installed."""
        if NGINX is None:
            return None
        port, name = free_port(), self.next_name("nginx")
        home = self.directory / name
        home.mkdir()
        where = agent.url.removeprefix("http://")
        (home / "conf").write_text(_NGINX_CONF.format(directory=home, agent=where, port=port))
        command = [NGINX, "-c", str(home / "conf"), "-p", str(home), "-e", "stderr"]
        return self._add(Agent(name, port, command, self.directory, agent.rpc_path))

    def ways(self, agent: AgentProcess) -> dict[str, str]:
        """The addresses of an agent: itself, through nginx, through a sidecar. All have to become ready."""
        nginx, sidecar = self.nginx(agent), self.sidecar(agent, self.next_name("store"))
        found = {"direct": agent, "nginx": nginx, "sidecar": sidecar}
        return {way: each.url + each.rpc_path for way, each in found.items() if each is not None}

    async def ready(self, *processes: Process) -> None:
        """Wait until these, or all, say that they are ready."""
        await asyncio.gather(*(self._ready(each) for each in processes or self.processes))

    async def gauge(self, sidecar: SidecarProcess, name: str) -> float:
        """A sample without labels of the sidecar's metrics."""
        page = (await self.web.get(f"{sidecar.control}/metrics")).text
        samples = dict(line.rpartition(" ")[::2] for line in page.splitlines())
        return float(samples[f"dhp_sidecar_{name}"])

    async def counted(self, sidecar: SidecarProcess, name: str) -> float:
        """The sum of all samples of a counter, whatever their labels; 0 if it never counted."""
        page = (await self.web.get(f"{sidecar.control}/metrics", timeout=READY_S)).text
        named = (line for line in page.splitlines() if line.startswith(f"dhp_sidecar_{name}_total"))
        return sum(float(line.rpartition(" ")[2]) for line in named)

    async def close(self) -> None:
        """End everything that was started here."""
        for process in self.processes:
            children = psutil.Process(process.pid).children() if process.alive else []
            process.kill()
            for child in children:  # nginx's worker
                child.kill()
        for server in self._servers:
            server.close()
        await self.web.aclose()

    def next_name(self, kind: str) -> str:
        """What the next process of a kind will be called: so is its log."""
        return f"{kind}{len(self.processes)}"

    def _agent(self, name: str, rpc_path: str, module: str, *arguments: str) -> AgentProcess:
        port = free_port()
        command = [sys.executable, "-m", module, "--port", str(port), *arguments]
        return self._add(Agent(name, port, command, self.directory, rpc_path))

    def _add(self, process: P) -> P:
        self.processes.append(process)
        return process

    async def _ready(self, process: Process) -> None:
        async def answers() -> bool:
            if not process.alive:
                raise SystemExit(f"{process.name} ended at its start: {process.lines()[-5:]}")
            return (await self.web.get(process.probe)).status_code == 200

        await wait_for(answers, READY_S, f"{process.name} is ready")


def sidecar_of(stand: Stand) -> SidecarProcess:
    """The newest sidecar."""
    return next(each for each in reversed(stand.processes) if isinstance(each, SidecarProcess))


def cpu_s(process: Process) -> float:
    """CPU time that a process has spent, in user and in system mode."""
    return float(sum(psutil.Process(process.pid).cpu_times()[:2]))


def server_cpu_s(server: PostgresServer) -> float:
    """CPU time that a Postgres server's processes have spent, those that have ended included."""
    postmaster = psutil.Process(server.pid)
    spent = sum(postmaster.cpu_times()[:4])
    for child in postmaster.children():
        with suppress(psutil.NoSuchProcess):
            spent += sum(child.cpu_times()[:2])
    return float(spent)


def resident(process: Process) -> float:
    """Resident memory of a process, in bytes."""
    return float(psutil.Process(process.pid).memory_info().rss)


@asynccontextmanager
async def standing(*, forked: bool = False) -> AsyncIterator[Stand]:
    """A stand for the duration of the block, in a directory of its own."""
    with TemporaryDirectory(prefix="dhp-bench-") as directory:
        stand = Stand(Path(directory), forked=forked)
        try:
            yield stand
        finally:
            await stand.close()
