"""Tells which of a launched agent's processes are at the two ends of a loopback connection."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple

import psutil

from bridge.calls.coding_agents import is_coding_agent
from bridge.steps.orders import script_of
from sidecar.proxy.programs import NetworkSettings, network_settings
from sidecar.proxy.routes import Origin
from sidecar.util.background import spawn

COMMAND, RUN = "DHP_HOOK_COMMAND", "DHP_HOOK_RUN"
"""The hook sets the first for each program that a task starts, and the second unless it can get work later."""
PART = "DHP_HOOK_PART"
"""Marks the processes of a coding agent that the agent has started, with the token of the run that did."""
_ANY, _LOCALHOST = ("0.0.0.0", "::"), ("127.0.0.1", "::1", "::ffff:127.0.0.1")  # noqa: S104


class ServerOwner(Enum):
    """Whose server listens on a loopback port."""

    FOREIGN = auto()  # or there is none
    AGENT = auto()  # it starts and ends with the agent, or is a coding agent's that the agent has started
    SAME_COMMAND = auto()  # the tool command that calls it has started it, as a test does
    OTHER_COMMAND = auto()  # another tool command has started it, and it may be a tunnel


class Program(NamedTuple):
    """A process of the agent, with the arguments and variables that it was started with."""

    name: str
    arguments: list[str]
    env: Mapping[str, str]


class _Search(NamedTuple):
    """The agent's processes, the one of them that listens at an address, and whether that is no command's."""

    members: Collection[psutil.Process]
    server: psutil.Process | None
    is_agents: bool


class AgentProcesses:
    """Looks sockets up among the agent's processes. That takes milliseconds, so it runs in a thread.

    Attributes:
        members: returns the processes. It blocks.
    """

    def __init__(self) -> None:
        self.members: Callable[[], Collection[psutil.Process]] = tuple
        self._foreign_ports: set[int] = set()
        self._searching = asyncio.Lock()
        self._next_searches: dict[Origin, asyncio.Task[_Search]] = {}

    async def listener(self, server: Origin, client_port: int = 0, *, is_open: bool = False) -> ServerOwner:
        """Returns whose server is at an address, as seen from the proxy's client at ``client_port``.

        Args:
            server: its address.
            client_port: the client's, or 0.
            is_open: a server has accepted a connection there, so none of the agent's can be about to listen.
        """
        if server.port in self._foreign_ports:
            return ServerOwner.FOREIGN
        # A search reads every socket of the agent, so all clients that wait for one share it.
        if server not in self._next_searches:
            self._next_searches[server] = spawn(self._search(server))
        members, process, is_agents = await asyncio.shield(self._next_searches[server])
        if process is None:
            if is_open:
                self._foreign_ports.add(server.port)
            return ServerOwner.FOREIGN
        if is_agents:
            return ServerOwner.AGENT
        is_shared = await asyncio.to_thread(_serves_own_command, members, process, client_port)
        return ServerOwner.SAME_COMMAND if is_shared else ServerOwner.OTHER_COMMAND

    def note_closed(self, port: int) -> None:
        """Notes that a port has no server, so that the next one may be the agent's."""
        self._foreign_ports.discard(port)

    async def client(self, client_port: int) -> Program | None:
        """Returns the program that calls the proxy from a port, if it is one of the agent's."""
        return await asyncio.to_thread(self._client, client_port)

    async def owner(self, ends: tuple[tuple[str, int], tuple[str, int]]) -> int | None:
        """Returns the id of the agent's process whose TCP socket has this local and this remote address."""

        def owns(process: psutil.Process) -> bool:
            with suppress(psutil.Error):
                return any(
                    tuple((end.ip.removeprefix("::ffff:"), end.port) for end in (each.laddr, each.raddr)) == ends
                    for each in process.net_connections("tcp")
                    if each.status == psutil.CONN_ESTABLISHED
                )
            return False

        return await asyncio.to_thread(lambda: next((each.pid for each in self.members() if owns(each)), None))

    async def settings(self, ends: tuple[tuple[str, int], tuple[str, int]], url: str) -> NetworkSettings | None:
        """Returns the settings of a socket's ``owner`` for a server. None means that it is not the agent's."""
        pid = await self.owner(ends)
        return None if pid is None else await asyncio.to_thread(network_settings, pid, url)

    async def serves_path(self, path: str) -> bool:
        """Returns whether a Unix socket is the agent's own, and not that of a program which a task has started."""

        def serves(process: psutil.Process) -> bool:
            with suppress(psutil.Error):
                return any(str(each.laddr) == path for each in process.net_connections("unix"))
            return False

        return await asyncio.to_thread(lambda: any(_is_agents(each) and serves(each) for each in self.members()))

    def _client(self, client_port: int) -> Program | None:
        with suppress(psutil.Error, OSError):
            if process := with_socket(self.members(), client_port, psutil.CONN_ESTABLISHED):
                return Program(process.name(), process.cmdline(), process.environ())
        return None

    async def _search(self, address: Origin) -> _Search:
        def search() -> _Search:
            members = self.members()
            server = with_socket(members, address.port, psutil.CONN_LISTEN, address.host)
            return _Search(members, server, server is not None and _is_agents(server))

        async with self._searching:
            del self._next_searches[address]  # a later client's server may be newer than this search
            return await asyncio.to_thread(search)


def _serves_own_command(members: Collection[psutil.Process], server: psutil.Process, client_port: int) -> bool:
    with suppress(psutil.Error, OSError):
        client = with_socket(members, client_port, psutil.CONN_ESTABLISHED)
        return client is not None and _share_command(client, server)
    return False


def _is_agents(process: psutil.Process) -> bool:
    """Whether no task has started a process, or it is a coding agent's. An unrecorded command has ``PART`` too."""
    if not _variable(process, COMMAND):
        return True
    with suppress(psutil.Error):
        for each in (process, *process.parents()):
            if not _variable(each, PART) or script_of(each.cmdline()):
                return False
            if is_coding_agent(each.cmdline()) or is_coding_agent(each.cmdline()[1:2]):  # after a shebang
                return True
    return False


def _share_command(client: psutil.Process, server: psutil.Process) -> bool:
    command = _variable(server, COMMAND)
    if _variable(client, COMMAND) != command:
        return False
    if _variable(server, RUN):
        return True
    # The program that the task started is a shell or a coding agent, and each of its children is a command.
    lines = [[process, *process.parents()] for process in (client, server)]
    shared = [each for each in lines[0] if each in lines[1] and _variable(each, COMMAND) == command]
    is_related = client in lines[1] or server in lines[0] or os.getsid(client.pid) == os.getsid(server.pid)
    return len(shared) > 1 and is_related


def with_socket(
    processes: Collection[psutil.Process], port: int, status: str, host: str = "localhost"
) -> psutil.Process | None:
    """Returns the one of some processes that has a TCP socket in a state, with this local port. It blocks."""
    hosts = (host, *_ANY, *(_LOCALHOST if host.endswith("localhost") else ()))
    for process in sorted(processes, key=lambda each: each.pid, reverse=True):  # tools are newer than the agent
        with suppress(psutil.Error):
            for each in process.net_connections("tcp"):
                if (each.laddr.port, each.status) == (port, status) and each.laddr.ip in hosts:
                    return process
    return None


def _variable(process: psutil.Process, name: str) -> str:
    try:
        return process.environ().get(name, "")
    except (psutil.Error, OSError):
        return ""
