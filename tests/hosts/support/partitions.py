"""Network partitions: each peer is reached through its own proxy, which a test can block.

A blocked proxy holds bytes back and stays silent, like an unplugged cable. It needs no namespaces or privileges.
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import AsyncExitStack, suppress
from typing import Any, Self

from sidecar.testing.processes import AgentProcess
from tests.hosts.support.cluster import BRIEF
from tests.integration.support.agents import free_port
from tests.integration.support.stage import SidecarProcess, Stage

PIECE = 65536


class Gate:
    """The way to one port, for as long as the context lasts."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._open = asyncio.Event()
        self._open.set()
        self._passing: set[asyncio.Task[Any]] = set()
        self.url = ""

    async def __aenter__(self) -> Self:
        self._server = await asyncio.start_server(self._connected, "127.0.0.1", 0)
        self.url = f"http://127.0.0.1:{self._server.sockets[0].getsockname()[1]}"
        return self

    async def __aexit__(self, *_: object) -> None:
        self._server.close()
        for each in self._passing:
            each.cancel()
        await asyncio.gather(*self._passing, return_exceptions=True)

    def shut(self, shut: bool) -> None:
        """Shut it, or open it."""
        (self._open.clear if shut else self._open.set)()

    async def _connected(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._passing.add(me := asyncio.current_task() or asyncio.create_task(asyncio.sleep(0)))
        ends = [writer]
        try:
            await self._open.wait()
            there, to = await asyncio.open_connection("127.0.0.1", self._port)
            ends.append(to)
            ways = [asyncio.create_task(self._pass(reader, to)), asyncio.create_task(self._pass(there, writer))]
            try:
                await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for way in ways:
                    way.cancel()
        except (OSError, asyncio.CancelledError):
            pass
        finally:
            for end in ends:
                end.transport.abort()
            self._passing.discard(me)

    async def _pass(self, source: asyncio.StreamReader, sink: asyncio.StreamWriter) -> None:
        with suppress(OSError):
            while piece := await source.read(PIECE):
                await self._open.wait()
                sink.write(piece)
                await sink.drain()


class Walls:
    """Hosts that reach each other through gates: ``async with Walls(stage, agents) as walls``.

    Args:
        stage: where they are started.
        agents: one for each host.
        named: ``peers``, or ``pair``: two that have to be told the same addresses.
        options: of all of them.

    Attributes:
        hosts: named a, b, c …
    """

    def __init__(self, stage: Stage, agents: Sequence[AgentProcess], named: str = "peers", **options: Any) -> None:
        self.hosts: list[SidecarProcess] = []
        self._stage, self._agents, self._named, self._options = stage, agents, named, options
        self._gates: dict[tuple[int, int], Gate] = {}
        self._stack = AsyncExitStack()

    async def __aenter__(self) -> Self:
        everybody = range(len(self._agents))
        ports = [free_port() for _ in everybody]
        for to in everybody:
            shared = await self._stack.enter_async_context(Gate(ports[to]))
            for source in everybody:
                own = self._named == "peers" and source != to
                gate = await self._stack.enter_async_context(Gate(ports[to])) if own else shared
                self._gates[source, to] = gate
        for at, agent in enumerate(self._agents):
            name, peers = "abcde"[at], ",".join(self._gates[at, to].url for to in everybody)
            own_store = f"sqlite:///{self._stage.directory / name}.db"
            given = {**BRIEF, self._named: peers, "store": own_store, "peer_port": ports[at], **self._options}
            self.hosts.append(self._stage.sidecar(agent, name, **given))
        return self

    async def __aexit__(self, *_: object) -> None:
        await self._stack.aclose()

    def scattered(self) -> None:
        """Cut each off from each."""
        for (source, to), gate in self._gates.items():
            gate.shut(source != to)

    def apart(self, *alone: SidecarProcess) -> None:
        """Cut these off from all others; nobody without any."""
        side = [host in alone for host in self.hosts]
        cut = {gate for (source, to), gate in self._gates.items() if side[source] != side[to]}
        for gate in self._gates.values():
            gate.shut(gate in cut)
