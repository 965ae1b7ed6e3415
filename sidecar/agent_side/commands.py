"""Inspects and ends the processes of commands, any of which may end meanwhile."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from bridge.calls.services.coding_agents import is_coding_agent, is_published, program_of
from sidecar.agent_side.processes import has_unix_socket, with_socket
from sidecar.hook.commands.processes import are_alive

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


def ancestry_of(pid: int, argument: str) -> Ancestry | None:
    """Returns the ancestry of a stand-in, which is known by one of its arguments; None if the system hides it."""
    try:
        is_stand_in = argument in psutil.Process(pid).cmdline()
    except psutil.Error:
        is_stand_in = False
    if not is_stand_in:
        return Ancestry([], is_of_coding_agent=False)
    for _ in range(_TRIES):
        with suppress(psutil.Error):
            return _walk(pid)
    return None


def _walk(pid: int) -> Ancestry:
    found = list[int]()
    while (pid := psutil.Process(pid).ppid()) not in (0, 1, os.getpid()):
        found.append(pid)
    if not found and pid == os.getpid():  # the keeper has started or adopted it
        found.append(pid)
    if not found:
        return Ancestry(found, is_of_coding_agent=False)
    parent = psutil.Process(found[0])
    arguments = parent.cmdline()
    try:
        return Ancestry(found, is_published_agent(arguments, parent.cwd(), parent.exe()))
    except psutil.AccessDenied:  # it has another user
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
    """Returns whether none of some processes has ended, or is about to."""
    return are_alive(pids)


class Runner(NamedTuple):
    """The parent of one command's processes.

    Attributes:
        pid: 0 if there is none.
        uid: that of ``--user``. The agent names the runner, and must not have other users' processes killed.
    """

    pid: int
    uid: int | None

    def processes(self) -> list[psutil.Process]:
        """Returns the command's processes."""
        with suppress(psutil.Error):
            if self.pid and self.uid in (None, (runner := psutil.Process(self.pid)).uids().real):
                return runner.children(recursive=True)
        return []

    def has_processes(self) -> bool:
        """Returns whether any is left."""
        return bool(self.processes())

    def server_cpu_s(self) -> float | None:
        """Returns the command's CPU time if it listens on a port, or else None."""
        processes = self.processes()
        with suppress(psutil.Error):
            sockets = (each for process in processes for each in process.net_connections("tcp"))
            if any(each.status == psutil.CONN_LISTEN for each in sockets):
                return float(sum(sum(each.cpu_times()[:4]) for each in processes))
        return None

    def serves_path(self, path: str) -> bool:
        """Returns whether a Unix socket is the command's own."""
        return any(has_unix_socket(each, path) for each in self.processes())

    def kill(self, spared: Sequence[int] = ()) -> None:
        """Kills the command's processes, apart from some runners inside it and their commands."""
        while alive := [each for each in self.processes() if _is_running(each) and not _is_in(each, spared)]:
            for each in alive:
                try:
                    each.kill()
                except psutil.AccessDenied:
                    return
                except psutil.NoSuchProcess:
                    continue


def runner_with_socket(runners: Sequence[Runner], port: int, status: str) -> int:
    """Returns the id of the runner whose command has a loopback socket, or 0."""
    return next((each.pid for each in runners if with_socket(each.processes(), port, status)), 0)


def _is_in(process: psutil.Process, runners: Sequence[int]) -> bool:
    with suppress(psutil.Error):
        return bool(runners) and any(each.pid in runners for each in (process, *process.parents()))
    return True


def _is_running(process: psutil.Process) -> bool:
    with suppress(psutil.Error):
        return bool(process.status() != psutil.STATUS_ZOMBIE)
    return False
