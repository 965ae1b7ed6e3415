"""Looks sockets up among the agent's processes."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

from bridge.calls.services.coding_agents import is_coding_agent
from bridge.steps.orders import script_of
from sidecar.base.system.processes import Process, ProcessError, is_dying, variable_of
from sidecar.base.system.sockets import Ends, has_unix_socket, with_connection, with_listener
from sidecar.host.agent_side.tree import KILL_POLL_S, KILL_WITHIN_S, ProcessTree

COMMAND, RUN = "DHP_HOOK_COMMAND", "DHP_HOOK_RUN"
"""The hook sets ``COMMAND`` for each program that a task starts, and ``RUN`` unless that can get work later."""
CODING_AGENT = "DHP_HOOK_PART"  # released hooks know it by this name
"""Marks the processes of a coding agent that the agent has started, with the token of the run that did."""
FRESH = "DHP_HOOK_FRESH"
"""In those processes, the ``DHP-Fresh`` header for the coding agent's arguments."""


class Program(NamedTuple):
    """A process of the agent, with the arguments and variables that it was started with."""

    name: str
    arguments: list[str]
    env: Mapping[str, str]


class Server(NamedTuple):
    """A process that listens, and whether it belongs to the agent itself rather than to a command."""

    pid: int
    is_agents: bool


def server_at(tree: ProcessTree, host: str, port: int) -> Server | None:
    """Returns the agent's process that listens at a loopback address."""
    found = with_listener(tree.members(), port, host)
    return None if found is None else Server(found.pid, _is_agents(found))


def client_at(tree: ProcessTree, ends: Ends) -> Program | None:
    """Returns the agent's program that has made a connection.

    A dying process loses the variables that name its run before its sockets close, so its call would go out as
    that of no task. This waits for such processes, after which the proxy sees that the caller has hung up.
    """
    members: Collection[Process] = ()
    with suppress(ProcessError, OSError):
        members = tree.members()
        if process := with_connection(members, ends):
            program = Program(process.name(), process.cmdline(), process.environ())
            if not is_dying(process):
                return program
    deadline = time.monotonic() + KILL_WITHIN_S
    while (members := [*filter(is_dying, members)]) and time.monotonic() < deadline:
        time.sleep(KILL_POLL_S)
    return None


def owner_of(tree: ProcessTree, ends: Ends) -> int | None:
    """Returns the id of the agent's process that has made a connection."""
    found = with_connection(tree.members(), ends)
    return None if found is None else found.pid


def serves_path(tree: ProcessTree, path: str) -> bool:
    """Returns whether a Unix socket is the agent's own, and not that of a program which a task has started."""
    return any(_is_agents(each) and has_unix_socket(each, path) for each in tree.members())


def serves_own_command(tree: ProcessTree, server: int, ends: Ends) -> bool:
    """Returns whether a server and the client of a connection belong to one command."""
    with suppress(ProcessError, OSError):
        client = with_connection(tree.members(), ends)
        return client is not None and _share_command(client, Process(server))
    return False


def _is_agents(process: Process) -> bool:
    """Whether a process belongs to a coding agent, or no task has started it. Unrecorded commands look alike."""
    if not variable_of(process, COMMAND):
        return True
    with suppress(ProcessError):
        for each in (process, *process.parents()):
            if not variable_of(each, CODING_AGENT) or script_of(each.cmdline()):
                return False
            if is_coding_agent(each.cmdline()) or is_coding_agent(each.cmdline()[1:2]):  # after a shebang
                return True
    return False


def _share_command(client: Process, server: Process) -> bool:
    command = variable_of(server, COMMAND)
    if variable_of(client, COMMAND) != command:
        return False
    if variable_of(server, RUN):
        return True
    # The program that the task started is a shell or a coding agent, and each of its children is a command.
    clients_line, servers_line = [client, *client.parents()], [server, *server.parents()]
    shared = [each for each in clients_line if each in servers_line and variable_of(each, COMMAND) == command]
    is_related = client in servers_line or server in clients_line or os.getsid(client.pid) == os.getsid(server.pid)
    return len(shared) > 1 and is_related
