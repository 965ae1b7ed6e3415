"""Inspects and ends the processes of commands, any of which may end meanwhile."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bridge.calls.services.coding_agents import is_coding_agent, is_published, program_of
from sidecar.base.system.processes import ZOMBIE, AccessDenied, NoSuchProcess, Process, ProcessError, cpu_time_s
from sidecar.base.system.sockets import Ends, has_unix_socket, listening_ports, with_connection, with_listener
from sidecar.hook.commands.processes import are_alive
from sidecar.host.agent_side.files import real_program
from sidecar.host.agent_side.leftovers import temporary_directories

_WRAPPER_BYTES, _NATIVE_BYTES_MIN = 4096, 20 << 20
_TRIES = 100
"""A try fails only if an ancestor has ended, and the system then gives its children another parent."""


class Ancestry(NamedTuple):
    """Where a stand-in is in the tree of processes.

    Attributes:
        pids: its ancestors below the keeper, nearest first. There are none if its id is that of a sandbox.
        is_of_coding_agent: its parent is a published coding agent.
    """

    pids: list[int]
    is_of_coding_agent: bool


def examine(
    pid: int, argument: str, name: str, directory: str, path: str, temporary: str
) -> tuple[Ancestry | None, str, set[str]]:
    """Returns ``ancestry_of``, ``real_program`` and ``temporary_directories`` in one call to the keeper."""
    return ancestry_of(pid, argument), real_program(name, directory, path), temporary_directories(temporary)


def ancestry_of(pid: int, argument: str) -> Ancestry | None:
    """Returns the ancestry of a stand-in, which is known by one of its arguments; None if the system hides it."""
    try:
        is_stand_in = argument in Process(pid).cmdline()
    except ProcessError:
        is_stand_in = False
    if not is_stand_in:
        return Ancestry([], is_of_coding_agent=False)
    for _ in range(_TRIES):
        with suppress(ProcessError):
            return _walk(pid)
    return None


def _walk(pid: int) -> Ancestry:
    found = list[int]()
    while (pid := Process(pid).ppid()) not in (0, 1, os.getpid()):
        found.append(pid)
    if not found and pid == os.getpid():  # the keeper has started or adopted it
        found.append(pid)
    if not found:
        return Ancestry(found, is_of_coding_agent=False)
    parent = Process(found[0])
    arguments = parent.cmdline()
    try:
        return Ancestry(found, is_published_agent(arguments, parent.cwd(), parent.exe()))
    except AccessDenied:  # it has another user
        return Ancestry(found, is_published(program_of(arguments)))


def is_published_agent(arguments: Sequence[str], directory: str, executable: str) -> bool:
    """Returns whether a command line starts a known coding agent, and not just a program with such a name.

    Its file must be in the agent's package, or be a wrapper that names the package, or be a large native build.
    """
    name = program_of(arguments)
    path = os.path.realpath(executable if [name] == [*arguments[:1]] else Path(directory, name))
    if is_published(path) or not is_coding_agent(arguments):
        return is_published(path)
    with suppress(OSError), Path(path).open("rb") as file:
        start = file.read(_WRAPPER_BYTES)
        is_native = b"\0" in start and file.seek(0, os.SEEK_END) > _NATIVE_BYTES_MIN
        return is_native or (start.startswith(b"#!") and is_published(start.decode(errors="replace")))
    return False


def all_alive(pids: Sequence[int]) -> bool:
    """Returns ``are_alive``, whose type hints cannot be resolved for the check of a keeper's result."""
    return are_alive(pids)


class Runner(NamedTuple):
    """The parent of one command's processes.

    Attributes:
        pid: 0 if there is none.
        uid: the id of ``--user``. The agent names the runner, and must not have other users' processes killed.
    """

    pid: int
    uid: int | None

    def processes(self) -> list[Process]:
        """Returns the command's processes."""
        with suppress(ProcessError):
            if self.pid and self.uid in (None, (runner := Process(self.pid)).uids().real):
                return runner.children(recursive=True)
        return []

    def has_processes(self) -> bool:
        """Returns whether the command has a process left."""
        return bool(self.processes())

    def server_cpu_s(self) -> float | None:
        """Returns the command's CPU time if it listens on a port, or else None."""
        processes = self.processes()
        return cpu_time_s(processes) if listening_ports(*processes) else None

    def serves_path(self, path: str) -> bool:
        """Returns whether a Unix socket is the command's own."""
        return any(has_unix_socket(each, path) for each in self.processes())

    def kill(self, spared: Sequence[int] = ()) -> None:
        """Kills the command's processes, apart from some runners inside it and their commands."""
        while alive := [each for each in self.processes() if _must_end(each, spared)]:
            for each in alive:
                try:
                    each.kill()
                except AccessDenied:
                    return
                except NoSuchProcess:
                    continue


def runner_of_server(runners: Sequence[Runner], port: int) -> int:
    """Returns the id of the runner whose command listens at a loopback port, or 0."""
    return next((each.pid for each in runners if with_listener(each.processes(), port)), 0)


def runner_of_client(runners: Sequence[Runner], ends: Ends) -> int:
    """Returns the id of the runner whose command has made a connection, or 0."""
    return next((each.pid for each in runners if with_connection(each.processes(), ends)), 0)


def _must_end(process: Process, spared: Sequence[int]) -> bool:
    with suppress(ProcessError):
        is_spared = bool(spared) and any(each.pid in spared for each in (process, *process.parents()))
        return not is_spared and process.status() != ZOMBIE
    return False
