"""Servers for remote stores: the worker API in a thread of this process, or real sidecars."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import httpx
from starlette.applications import Starlette

from sidecar.base.net.server import bind, server
from sidecar.ops.operators import Operators
from sidecar.testing.processes import SidecarProcess, free_port
from sidecar.worker.api.http import WorkerApi


@contextmanager
def served(store) -> Iterator[str]:
    """Serves a store's worker API and yields its URL."""
    api, listener = WorkerApi(store), bind("127.0.0.1", 0, "the API")
    http, loop = server(Starlette(routes=api.routes(Operators()))), asyncio.new_event_loop()
    stop = asyncio.Event()

    async def serve():
        http.main_loop = stop.wait  # uvicorn's own loop polls ten times a second
        await http.serve([listener])
        await api.close()

    thread = threading.Thread(target=loop.run_until_complete, args=(serve(),))
    thread.start()
    try:
        yield f"http://127.0.0.1:{listener.getsockname()[1]}"
    finally:
        loop.call_soon_threadsafe(stop.set)
        thread.join()
        loop.close()


@contextmanager
def sidecars(kind: str, directory: Path, database: str = "", **options) -> Iterator[list[SidecarProcess]]:
    """Starts sidecars without agents: two on ``sqlite`` or ``postgres``, a ``pair``, or a ``cluster`` of three."""
    directory.mkdir(exist_ok=True)
    ports = [free_port() for _ in range({"cluster": 3, "five": 5, "one": 1}.get(kind, 2))]
    peers = ",".join(f"http://127.0.0.1:{port}" for port in ports)
    hosts = []
    try:
        for name, port in zip("abcde", ports, strict=False):
            arguments = {"gateway": True, "name": name, "port": free_port(), "control_port": free_port()}
            arguments["store"] = database or f"sqlite:///{directory}/journal.db"
            if kind in ("cluster", "five", "pair"):
                arguments |= {"store": f"sqlite:///{directory / name}.db", "peer_port": port}
                arguments["pair" if kind == "pair" else "peers"] = peers
            hosts.append(
                SidecarProcess(name, {key: str(each) for key, each in (arguments | options).items()}, directory)
            )
        for host in hosts:
            answering(host)
        yield hosts
    finally:
        for host in hosts:
            if host.alive:
                host.kill()


def answering(host: SidecarProcess) -> None:
    """Waits until a sidecar's control port answers; without an agent, it never becomes ready."""

    def answers():
        assert host.alive, host.lines()
        with suppress(httpx.TransportError):
            return httpx.get(f"{host.control}/healthz", verify=False, trust_env=False).is_success
        return False

    until(answers)


def until(condition, within_s=60):
    """Returns the first true value of a condition."""
    deadline = time.monotonic() + within_s
    while not (found := condition()):
        assert time.monotonic() < deadline, "the condition did not come true"
        time.sleep(0.03)
    return found
