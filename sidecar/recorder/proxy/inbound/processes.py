"""Tells which of the agent's processes are at the two ends of a loopback connection."""

from __future__ import annotations

import asyncio
from enum import Enum, auto

from sidecar.base.system.sockets import NO_ENDS, Ends
from sidecar.base.util.background import spawn
from sidecar.host.agent_side import processes
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.processes import Program, Server
from sidecar.host.agent_side.programs import NetworkSettings, network_settings
from sidecar.recorder.proxy.routes import Origin


class ServerOwner(Enum):
    """Whose server listens on a loopback port."""

    FOREIGN = auto()  # or there is none
    AGENT = auto()  # it starts and ends with the agent, or is a coding agent's that the agent has started
    SAME_COMMAND = auto()  # the tool command that calls it has started it, as a test does
    OTHER_COMMAND = auto()  # another tool command has started it, and it may be a tunnel


class AgentProcesses:
    """Asks the agent's side about sockets. An agent whose keeper is gone has none."""

    def __init__(self, side: AgentSideClient) -> None:
        self._side = side
        self._foreign_ports: set[int] = set()
        self._searching = asyncio.Lock()
        self._next_searches: dict[Origin, asyncio.Task[Server | None]] = {}

    async def listener(self, server: Origin, ends: Ends = NO_ENDS, *, is_open: bool = False) -> ServerOwner:
        """Returns whose server is at an address, as seen from a client of the proxy.

        Args:
            server: the server's address.
            ends: the client's connection to the proxy.
            is_open: a server has accepted a connection there, so none of the agent's can be about to listen.
        """
        if server.port in self._foreign_ports:
            return ServerOwner.FOREIGN
        # A search reads every socket of the agent, so all clients that wait for one share it.
        if server not in self._next_searches:
            self._next_searches[server] = spawn(self._search(server))
        process = await asyncio.shield(self._next_searches[server])
        if process is None:
            if is_open:
                self._foreign_ports.add(server.port)
            return ServerOwner.FOREIGN
        if process.is_agents:
            return ServerOwner.AGENT
        side = self._side
        is_shared = await side.ask_or(False, processes.serves_own_command, side.tree, process.pid, ends)
        return ServerOwner.SAME_COMMAND if is_shared else ServerOwner.OTHER_COMMAND

    def note_closed(self, port: int) -> None:
        """Notes that a port has no server, so that the next one may be the agent's."""
        self._foreign_ports.discard(port)

    async def client(self, ends: Ends) -> Program | None:
        """Returns the program that has made a connection to the proxy, if it is one of the agent's."""
        return await self._side.ask_or(None, processes.client_at, self._side.tree, ends)

    async def owner(self, ends: Ends) -> int | None:
        """Returns the id of the agent's process whose TCP socket has this local and this remote address."""
        return await self._side.ask_or(None, processes.owner_of, self._side.tree, ends)

    async def settings(self, ends: Ends, url: str) -> NetworkSettings | None:
        """Returns the settings of a socket's ``owner`` for a server. None means that it is not the agent's."""
        pid = await self.owner(ends)
        return None if pid is None else await self._side.ask_or(None, network_settings, pid, url)

    async def serves_path(self, path: str) -> bool:
        """See ``processes.serves_path``."""
        return await self._side.ask_or(False, processes.serves_path, self._side.tree, path)

    async def _search(self, address: Origin) -> Server | None:
        async with self._searching:
            del self._next_searches[address]  # a later client's server may be newer than this search
            return await self._side.ask_or(None, processes.server_at, self._side.tree, address.host, address.port)
