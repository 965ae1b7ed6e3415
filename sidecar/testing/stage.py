"""``Stage``: the processes of one test on a shared store, with client calls and store queries.

Example::

    async with dhp_stage as stage:
        agents = [stage.start_agent(COMMAND) for _ in range(2)]
        a, b = (stage.sidecar(each, lease__ttl_ms=1000) for each in agents)
        await stage.ready()
        seen = stage.send(a, "hello")          # the stock SDK client, in the background
        await wait_for(lambda: len(seen.text) > 3)
        agents[0].kill()
        await seen.ended()
        assert seen.completed
        await stage.verify()

All processes share one store and one log directory. The stage kills them when it closes, and never signals a
process that it did not start.
"""

from __future__ import annotations

import asyncio
import sys
import uuid
from collections.abc import Callable, Mapping, Sequence
from io import BytesIO, StringIO
from pathlib import Path
from typing import Any, Self, TypeVar
from urllib.parse import urlsplit

import httpx
from a2a.client import Client, create_client

from bridge.journal import Entry
from bridge.lifecycle.handoff import Handoff
from sidecar.ops import inspect
from sidecar.ops.readonly import open_journals
from sidecar.testing.processes import (
    CARD_PATH,
    DEADLINE_S,
    AgentProcess,
    Process,
    SidecarProcess,
    free_port,
    wait_for,
)
from sidecar.testing.recording import Json, Recording, from_raw, from_sdk

T = TypeVar("T")

READY_S = 60.0
V1 = {"A2A-Version": "1.0"}
LOG_LINES_SHOWN = 40

Served = SidecarProcess | AgentProcess
"""A process that clients can connect to: a sidecar, or an agent directly."""


def message(text: str, **fields: Any) -> Json:
    """Returns the params of a SendMessage call. ``fields`` (``taskId``, ``messageId`` …) go into the message."""
    base = {"messageId": str(uuid.uuid4()), "role": "ROLE_USER", "parts": [{"text": text}]}
    return {"message": base | fields}


class Stage:
    """The processes and clients of one test. Enter it with ``async with`` in the event loop that uses them.

    Args:
        directory: an empty directory for the store and the logs.
        store_url: another store for the sidecars, such as an empty Postgres database.

    Attributes:
        store: the database file that all sidecars share, unless ``store_url`` was given.
        processes: all started processes, in start order.
        web: an HTTP client for any other requests.
        ready_s: how long ``ready`` waits for a process.
    """

    ready_s = READY_S

    def __init__(self, directory: Path, store_url: str = "") -> None:
        self.directory = directory
        self.store = directory / "journal.db"
        self._store_url = store_url
        self.processes: list[Process] = []
        self.web = httpx.AsyncClient(timeout=DEADLINE_S)
        self._clients: list[Client] = []
        self._recordings: list[Recording] = []
        self._closed = False

    @property
    def store_url(self) -> str:
        """The URL of the shared store."""
        return self._store_url or f"sqlite:///{self.store.absolute()}"

    @store_url.setter
    def store_url(self, url: str) -> None:
        self._store_url = url

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def start_agent(
        self, command: Sequence[str], name: str = "", rpc_path: str = "", env: Mapping[str, str] | None = None
    ) -> AgentProcess:
        """Starts an agent, which is ready once it serves its card.

        Args:
            command: the command line. ``{port}`` is replaced by a free port, which stays the same across restarts.
            name: the name of the log file.
            rpc_path: the path of the JSON-RPC endpoint, if it should not be read from the card.
            env: environment variables; ``{port}`` is replaced in their values too.
        """
        name, port = name or f"agent{len(self.processes)}", free_port()
        filled = [each.replace("{port}", str(port)) for each in command]
        variables = {key: value.replace("{port}", str(port)) for key, value in (env or {}).items()}
        self.processes.append(agent := AgentProcess(name, port, filled, self.directory, rpc_path, variables))
        return agent

    def sidecar(
        self, agent: AgentProcess | str, name: str = "", failpoints: str = "", **options: object
    ) -> SidecarProcess:
        """Starts a sidecar on the shared store.

        Args:
            agent: the sidecar's agent or its URL; "" for a gateway.
            name: the sidecar's name; it should be unique unless the test is about duplicate names.
            failpoints: failpoints for the first start only (``sidecar.base.failpoints``).
            options: sidecar options, with ``__`` in place of a dot (``lease__ttl_ms=600``).
        """
        taken = [process.name for process in self.processes]
        name = name or f"sidecar{len(taken)}"
        overrides = {
            "agent": agent if isinstance(agent, str) else agent.url, "name": name, "port": free_port(),
            "control_port": free_port(), "store": self.store_url, "log__level": "debug", **options,
        }  # fmt: skip
        log = name if name not in taken else f"{name}-{len(taken)}"
        rpc_path = agent.rpc_path if isinstance(agent, AgentProcess) else ""
        settings = {key: str(value) for key, value in overrides.items()}
        process = SidecarProcess(log, settings, self.directory, rpc_path, failpoints)
        self.processes.append(process)
        return process

    def gateway(self, name: str = "", **options: object) -> SidecarProcess:
        """Starts a gateway (a sidecar without an agent) on the shared store."""
        return self.sidecar("", name or f"gateway{len(self.processes)}", "", gateway=True, **options)

    async def ready(self, *processes: Process) -> None:
        """Waits until the given processes, or all live ones, return 200 from their readiness probes."""
        await asyncio.gather(
            *(self._ready(each) for each in processes or self.processes if each.alive or processes)
        )

    async def restart(self, process: Process) -> None:
        """Restarts an ended process on the same ports and waits until it is ready."""
        process.start()
        await self.ready(process)

    async def reasons(self, sidecar: SidecarProcess) -> list[str]:
        """Returns the reasons why ``/readyz`` fails; empty if the sidecar is ready."""
        reasons: list[str] = (await self.web.get(sidecar.probe)).json().get("reasons", [])
        return reasons

    async def metric(self, sidecar: SidecarProcess, name: str) -> float:
        """Returns a counter summed over its labels. ``name`` omits the prefix and ``_total``."""
        page = (await self.web.get(f"{sidecar.control}/metrics")).text
        samples = (line.rpartition(" ") for line in page.splitlines())
        return sum(
            float(value) for key, _, value in samples if key.partition("{")[0] == f"dhp_sidecar_{name}_total"
        )

    async def client(self, sidecar: Served) -> Client:
        """Returns a stock SDK client, which is closed with the stage."""
        self._clients.append(client := await create_client(sidecar.url))
        return client

    def send(self, sidecar: Served, text: str, *, binding: str = "JSONRPC", **fields: Any) -> Recording:
        """Sends a message with a new SDK client and records the stream in the background."""
        return self._record(from_sdk(sidecar.url, message(text, **fields), binding))

    def subscribe(self, sidecar: Served, task_id: str, *, binding: str = "JSONRPC") -> Recording:
        """Subscribes to a task with a new SDK client and records the stream in the background."""
        return self._record(from_sdk(sidecar.url, {"id": task_id}, binding))

    def stream(self, sidecar: Served, method: str, params: Json, **headers: str) -> Recording:
        """Makes a streaming JSON-RPC call and records the raw SSE frames, with their ids, in the background."""
        return self._record(from_raw(sidecar.url + sidecar.rpc_path, method, params, V1 | headers))

    async def rpc(self, sidecar: Served, method: str, params: Json, timeout_s: float = 30) -> Json:
        """Makes one JSON-RPC call and returns its ``result``, or ``{"error": …}``."""
        body = {"jsonrpc": "2.0", "id": 1, "method": method, "params": params}
        answer = (
            await self.web.post(sidecar.url + sidecar.rpc_path, json=body, headers=V1, timeout=timeout_s)
        ).json()
        assert "result" in answer or "error" in answer, answer
        result: Json = answer["result"] if "result" in answer else {"error": answer["error"]}
        return result

    async def task(self, sidecar: Served, task_id: str) -> Json:
        """Fetches a task with GetTask."""
        return await self.rpc(sidecar, "GetTask", {"id": task_id})

    async def journal(self, task_id: str) -> list[Entry]:
        """Returns a task's committed entries, read from the database file."""
        return await self._read(lambda reader: list(reader.entries(reader.journal_of(task_id))))

    async def handoff(self, task_id: str) -> Handoff:
        """Returns the state that a task's committed entries fold to."""
        journal = await self._read(lambda reader: reader.journal_of(task_id))
        return Handoff.fold(journal, await self._read(lambda reader: list(reader.entries(journal))))

    async def kinds(self, task_id: str) -> list[str]:
        """Returns the kinds of a task's journal entries."""
        return [str(entry.kind) for entry in await self.journal(task_id)]

    async def task_ids(self) -> list[str]:
        """Returns the ids of all dispatched tasks, including those that no client has learned."""
        return await self._read(lambda reader: reader.find_public(""))

    async def verify(self) -> None:
        """Runs ``dhp-sidecar verify`` on the whole store and asserts that it passes."""
        screen = inspect.CommandOutput(out := StringIO(), BytesIO())
        assert await self._read(lambda reader: inspect.verify_store(reader, screen)) == inspect.OK, out.getvalue()

    async def close(self) -> None:
        """Disconnects all clients and kills all processes."""
        await asyncio.gather(*(recording.close() for recording in self._recordings))
        self.end()
        for client in self._clients:
            await client.close()
        await self.web.aclose()

    def end(self) -> None:
        """Kills all processes. Idempotent; needs no event loop."""
        for process in self.processes:
            process.kill()
        if not self._closed:  # pytest captures this and shows it if the test fails
            for recording in self._recordings:
                sys.stderr.write(f"{recording}\n")
            for process in self.processes:
                sys.stderr.write("\n".join([f"== {process.name}", *process.lines()[-LOG_LINES_SHOWN:], ""]))
        self._closed = True

    async def _read(self, use: Callable[[inspect.JournalReader], T]) -> T:
        def read() -> T:
            with open_journals(self.store_url) as reader:
                return use(reader)

        return await asyncio.to_thread(read)

    def _record(self, recording: Recording) -> Recording:
        self._recordings.append(recording)
        return recording

    async def _ready(self, process: Process) -> None:
        async def answers() -> bool:
            assert process.alive, f"{process.name} exited during startup: {process.lines()[-5:]}"
            return (await self.web.get(process.probe)).status_code == 200

        await wait_for(answers, self.ready_s, f"{process.name} is ready")
        if isinstance(process, SidecarProcess) and not process.rpc_path:
            process.rpc_path = _rpc_path((await self.web.get(process.url + CARD_PATH)).json())


def _rpc_path(card: Json) -> str:
    found = [each["url"] for each in card["supportedInterfaces"] if each["protocolBinding"] == "JSONRPC"]
    return urlsplit(found[0]).path or "/" if found else ""
