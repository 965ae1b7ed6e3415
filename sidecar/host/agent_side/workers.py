"""Recognises the workers of a server such as gunicorn, whose master keeps the port open while it replaces them.

A worker shares a listening socket with its parent, or belongs to a cluster of Node.
"""

from __future__ import annotations

from collections.abc import Collection
from contextlib import suppress
from typing import NamedTuple

from sidecar.base.system.processes import NoSuchProcess, Process, ProcessError, variable_of
from sidecar.base.system.sockets import listening_at, listening_ports
from sidecar.hook.commands.processes import are_alive
from sidecar.host.agent_side.processes import CODING_AGENT, COMMAND
from sidecar.host.agent_side.tree import ProcessTree

_IN_NODE_CLUSTER = "NODE_UNIQUE_ID"


class ServingProcess(NamedTuple):
    """A process that has received a message.

    Attributes:
        birth: tells it from a later process with the same id.
        is_worker: it has a master.
        has_siblings: that master had other workers when it was inspected.
    """

    pid: int
    birth: int
    is_worker: bool
    has_siblings: bool


def inspect(tree: ProcessTree, pid: int) -> ServingProcess | None:
    """Describes one of the agent's processes. Returns None for any other id."""
    with suppress(ProcessError):
        if (process := Process(pid)) in (members := tree.members()):
            parent = process.parent()
            workers = _workers_of(parent) if parent is not None and parent in members else []
            return ServingProcess(pid, hash(process), process in workers, process in workers and len(workers) > 1)
    return None


def ended(processes: Collection[ServingProcess]) -> list[int]:
    """Returns the ids of those processes that have ended, or are about to."""
    return [each.pid for each in processes if not _lives(each)]


def at_port(tree: ProcessTree, port: int | None) -> set[int]:
    """Returns the ids of the workers of the master that listens at a port, if there is one."""
    found: set[int] = set()
    for process in {*listening_at(tree.members(), port)}:
        with suppress(ProcessError):
            if not variable_of(process, COMMAND):
                found.update(each.pid for each in _workers_of(process))
    return found


def holders(tree: ProcessTree, port: int | None) -> set[int]:
    """Returns the ids of the agent's processes that listen at a port."""
    return {each.pid for each in listening_at(tree.members(), port)}


def has_commands(tree: ProcessTree) -> bool:
    """Returns whether a program that a task has started still runs."""
    return any(variable_of(each, COMMAND) or variable_of(each, CODING_AGENT) for each in tree.members())


def _lives(process: ServingProcess) -> bool:
    with suppress(NoSuchProcess):
        return hash(Process(process.pid)) == process.birth and are_alive([process.pid])
    return False


def _workers_of(master: Process) -> list[Process]:
    """Returns a master's workers. With ``SO_REUSEPORT``, they may share their port only with each other."""
    ports = {each: listening_ports(each) for each in (master, *master.children()) if are_alive([each.pid])}

    def is_worker(child: Process) -> bool:
        shares_port = any(ports[child] & ports[each] for each in ports if each != child)
        return shares_port or bool(variable_of(child, _IN_NODE_CLUSTER))

    return [each for each in ports if each != master and is_worker(each)]
