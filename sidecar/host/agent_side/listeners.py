"""Finds the processes of a local agent by their port, because A2A gives a process no identity."""

from __future__ import annotations

from contextlib import suppress
from functools import cache
from typing import NamedTuple

from sidecar.base.system.processes import (
    STOPPED,
    ZOMBIE,
    Process,
    ProcessError,
    all_processes,
    cpu_time_s,
    processes_of,
    read_proc,
    status_of,
    with_descendants,
)
from sidecar.base.system.sockets import listening_at, listening_ports

_TICK_S = 0.01
"""Linux rounds a process's start time down to this."""


def runs_as_this_user(port: int | None) -> bool:
    """Returns whether a process of this process's user listens at a port."""
    for process in listening_processes(port):
        with suppress(ProcessError):
            if process.uids().effective == Process().uids().effective:
                return True
    return False


def listening_processes(port: int | None, born_before: float | None = None) -> frozenset[Process]:
    """Returns the processes that listen at a port. Those of other users and containers are hidden.

    A process that shuts down closes this socket first, and one that reuses its pid is not equal to it. With
    ``born_before`` (see ``process_clock``) only the youngest is returned, and only if it started before then.
    """
    found = frozenset(listening_at(all_processes(), port))
    if born_before is None:
        return found
    with suppress(ProcessError):
        if found and (youngest := max(found, key=Process.create_time)).create_time() < born_before:
            return frozenset([youngest])
    return frozenset()


def listener_ids(port: int | None, born_before: float | None = None) -> frozenset[tuple[int, int]]:
    """Returns the id of each of ``listening_processes``, and a number that tells it from a later process."""
    return frozenset((each.pid, hash(each)) for each in listening_processes(port, born_before))


def has_young_child(port: int | None, born_after: float) -> bool:
    """Returns whether a listener at a port may be waiting for a command that it has started.

    A stopped listener waits for nothing, and a child that listens at the port itself is a worker of the server.
    Only young processes and their parents are asked for their sockets: a busy agent gets this check often.
    """
    listens = cache(lambda process: port in listening_ports(process))
    for child in all_processes() if port else ():
        with suppress(ProcessError):
            if child.create_time() < born_after - _TICK_S:
                continue
            parent = child.parent()
            if parent is None or parent.status() == STOPPED or not listens(parent):
                continue
            if not listens(child) and child.status() != ZOMBIE:
                return True
    return False


class Effort(NamedTuple):
    """The work of an agent's servers.

    Attributes:
        cpu_s: the CPU time that they and their descendants have used.
        sleeps: a server's main thread is in a sleep that ends by itself.
    """

    cpu_s: float = 0.0
    sleeps: bool = False


def effort_of(pids: list[int], port: int | None) -> Effort:
    """Returns the work of some servers, or else of the listeners at a port. A stopped one does none."""
    servers, sleeps = {*processes_of(pids)} if pids else listening_processes(port), False
    if STOPPED in map(status_of, servers):
        return Effort()
    for server in servers:
        with suppress(OSError):
            sleeps |= b"nanosleep" in read_proc(server.pid, "wchan")
    return Effort(cpu_time_s(with_descendants(servers)), sleeps)
