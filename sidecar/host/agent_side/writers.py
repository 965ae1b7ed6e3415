"""Finds the processes that may be changing a directory, among those that this process can see."""

from __future__ import annotations

import os
import re
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path

from sidecar.base.system.processes import (
    RUNNING,
    Process,
    ProcessError,
    all_processes,
    kill_all,
    process_clock,
    process_ids,
    processes_of,
    read_link,
    read_proc,
    variables_of,
    writing_descriptors,
)
from sidecar.base.system.sockets import listening_ports
from sidecar.hook.commands.processes import HAS_PROC
from sidecar.host.agent_side.processes import CODING_AGENT, RUN
from sidecar.host.agent_side.shells import CHILD
from sidecar.host.agent_side.tree import RELAY

START_TICK_S = 0.05
"""The start of a process is known no better than this."""
_SHELLS = frozenset({"sh", "bash", "dash", "zsh", "fish"})
_SHARED_MAP = re.compile(rb"s [0-9a-f]+ [0-9a-f]+:[0-9a-f]+ (\d+) ")


def open_for_writing(root: Path) -> dict[str, int]:
    """Returns the relative paths that are open for writing, each with one process's id. It needs ``/proc``."""
    prefix = f"{root}/"
    found = writing_descriptors(lambda path: path.startswith(prefix))
    return {each.target.removeprefix(prefix): each.pid for each in found}


def working_directories(root: Path) -> set[str]:
    """Returns the relative paths of the directories in which processes work, with their parents."""
    found = set[Path]()
    for pid in process_ids():
        with suppress(OSError, ValueError):
            path = Path(read_link(pid, "cwd")).relative_to(root)
            found |= {path, *path.parents}
    return {*map(str, found)} - {"."}


def mapped_inodes() -> set[int]:
    """Returns the inodes of the files that processes share with their memory. It needs ``/proc``."""
    found = set[bytes]()
    for pid in process_ids():
        with suppress(OSError):
            found.update(_SHARED_MAP.findall(read_proc(pid, "maps")))
    return {*map(int, found)}


def own_output() -> list[str]:
    """Returns the paths of this process's standard output and error."""
    return [os.path.realpath(f"/proc/self/fd/{fd}") for fd in (1, 2)]


def programs(root: Path, since_s: float) -> list[Process]:
    """Returns the processes that were started after a time and work in the directory.

    An MCP server behind a relay works only during a call, and a person's terminal is no tool, so neither counts.
    """
    found, own = [], (os.getpid(), os.getppid())  # a new container's keeper, and its init
    for pid in (each for each in process_ids() if each not in own):
        with suppress(OSError, ProcessError):
            cwd = read_link(pid, "cwd") if HAS_PROC else Process(pid).cwd()
            if f"{cwd}/".startswith(f"{root}/") and _started_s(process := Process(pid)) >= since_s:
                is_terminal = os.getsid(pid) == pid and process.terminal() is not None
                if not (is_terminal or _is_relayed(process)):
                    found.append(process)
    return found


def is_busy(root: Path, since_s: float) -> bool:
    """Returns whether one of ``programs`` is at work. A shell without a child waits for its next command.

    A coding agent's own process is no tool, although it works in the directory.
    """
    for process in programs(root, since_s):
        with suppress(ProcessError):
            env = process.environ()
            if CODING_AGENT in env or os.access(env.get(CHILD, ""), os.F_OK):
                continue
            if process.name() not in _SHELLS or process.status() == RUNNING or process.children():
                return True
    return False


def leftovers(root: Path, since_s: float | None, tokens: Collection[str]) -> list[int]:
    """Returns the ids of the processes that a lost run may have left behind.

    Args:
        root: the directory.
        since_s: when that run began here; None if it did not. A server that was started since then, such as the
            new agent, does not count, and neither do its parents and children.
        tokens: the lost runs' tokens. The hook puts them into the environment of the programs that a run starts.
    """
    found = set() if since_s is None else set(programs(root, since_s))
    for process in [*found]:
        with suppress(ProcessError):
            for server in (process, *process.parents()):
                if _started_s(server) >= (since_s or 0) and listening_ports(server):
                    found -= {server, *server.parents(), *server.children(recursive=True)}
    for process in all_processes():
        with suppress(OSError, ProcessError):
            if process.environ().get(RUN, "").partition(".")[0] in tokens and not _is_relayed(process):
                found.add(process)
    return sorted(each.pid for each in found)


def any_started_by(pids: Collection[int], moment_s: float) -> bool:
    """Returns whether one of some processes was started by a time, or for a run."""
    for pid in pids:
        with suppress(OSError, ProcessError):
            process = Process(pid)
            if _started_s(process) <= moment_s + START_TICK_S or RUN in process.environ():
                return True
    return False


def launched(pids: Collection[int]) -> list[int]:
    """Returns those of some processes that belong to the agent which this process has started."""
    descendants = Process().children(recursive=True) if pids else []
    return [each.pid for each in descendants if each.pid in pids and not _is_relayed(each)]


def kill(pids: Collection[int]) -> None:
    """Kills those of some processes that are ``launched``."""
    kill_all(processes_of(launched(pids)))


def _is_relayed(process: Process) -> bool:
    return any(RELAY in variables_of(each) for each in (process, *process.parents()))


def _started_s(process: Process) -> float:
    """Returns the wall time of a process's start."""
    return process.create_time() + (time.time() - process_clock())
