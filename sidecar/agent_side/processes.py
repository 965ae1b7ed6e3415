"""Looks sockets up among the agent's processes."""

from __future__ import annotations

import os
import time
from collections.abc import Collection, Mapping
from contextlib import suppress
from typing import NamedTuple

import psutil

from bridge.calls.services.coding_agents import is_coding_agent
from bridge.steps.orders import script_of
from sidecar.agent_side.tree import KILL_POLL_S, KILL_WITHIN_S, ProcessTree, variable_of

COMMAND, RUN = "DHP_HOOK_COMMAND", "DHP_HOOK_RUN"
"""The hook sets the first for each program that a task starts, and the second unless it can get work later."""
CODING_AGENT = "DHP_HOOK_PART"  # released hooks know it by this name
"""Marks the processes of a coding agent that the agent has started, with the token of the run that did."""
_ANY, _LOCALHOST = ("0.0.0.0", "::"), ("127.0.0.1", "::1", "::ffff:127.0.0.1")  # noqa: S104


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
    found = with_socket(tree.members(), port, psutil.CONN_LISTEN, host)
    return None if found is None else Server(found.pid, _is_agents(found))


def client_at(tree: ProcessTree, port: int) -> Program | None:
    """Returns the agent's program that is connected from a loopback port.

    A dying process loses the variables that name its run before its sockets close, so its call would go out as
    that of no task. This waits for such processes, after which the proxy sees that the caller has hung up.
    """
    members: Collection[psutil.Process] = ()
    with suppress(psutil.Error, OSError):
        members = tree.members()
        if process := with_socket(members, port, psutil.CONN_ESTABLISHED):
            program = Program(process.name(), process.cmdline(), process.environ())
            if not _is_dying(process):
                return program
    deadline = time.monotonic() + KILL_WITHIN_S
    while (members := [*filter(_is_dying, members)]) and time.monotonic() < deadline:
        time.sleep(KILL_POLL_S)
    return None


def _is_dying(process: psutil.Process) -> bool:
    """Returns whether a process has lost its memory, but may still have open files."""
    with suppress(psutil.Error, OSError):
        try:
            return not process.cmdline()
        except psutil.ZombieProcess:  # its main thread has ended
            return process.num_threads() > 1
    return False


def owner_of(tree: ProcessTree, ends: tuple[tuple[str, int], tuple[str, int]]) -> int | None:
    """Returns the id of the agent's process whose TCP socket has this local and this remote address."""
    for process in tree.members():
        with suppress(psutil.Error):
            if any(
                tuple((end.ip.removeprefix("::ffff:"), end.port) for end in (each.laddr, each.raddr)) == ends
                for each in process.net_connections("tcp")
                if each.status == psutil.CONN_ESTABLISHED
            ):
                return process.pid
    return None


def serves_path(tree: ProcessTree, path: str) -> bool:
    """Returns whether a Unix socket is the agent's own, and not that of a program which a task has started."""
    return any(_is_agents(each) and has_unix_socket(each, path) for each in tree.members())


def has_unix_socket(process: psutil.Process, path: str) -> bool:
    """Returns whether a process has a socket that is bound to a path."""
    with suppress(psutil.Error):
        return any(str(each.laddr) == path for each in process.net_connections("unix"))
    return False


def serves_own_command(tree: ProcessTree, server: int, client_port: int) -> bool:
    """Returns whether a server and the client at a port belong to one command."""
    with suppress(psutil.Error, OSError):
        client = with_socket(tree.members(), client_port, psutil.CONN_ESTABLISHED)
        return client is not None and _share_command(client, psutil.Process(server))
    return False


def _is_agents(process: psutil.Process) -> bool:
    """Whether no task has started a process, or it is a coding agent's. An unrecorded command looks the same."""
    if not variable_of(process, COMMAND):
        return True
    with suppress(psutil.Error):
        for each in (process, *process.parents()):
            if not variable_of(each, CODING_AGENT) or script_of(each.cmdline()):
                return False
            if is_coding_agent(each.cmdline()) or is_coding_agent(each.cmdline()[1:2]):  # after a shebang
                return True
    return False


def _share_command(client: psutil.Process, server: psutil.Process) -> bool:
    command = variable_of(server, COMMAND)
    if variable_of(client, COMMAND) != command:
        return False
    if variable_of(server, RUN):
        return True
    # The program that the task started is a shell or a coding agent, and each of its children is a command.
    lines = [[process, *process.parents()] for process in (client, server)]
    shared = [each for each in lines[0] if each in lines[1] and variable_of(each, COMMAND) == command]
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
