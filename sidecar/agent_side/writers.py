"""Finds the processes that may be changing a directory, among those that this process can see."""

from __future__ import annotations

import os
import re
import stat
import sys
import time
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

import psutil

from sidecar.util import host
from sidecar.util.files import opened

RUN_VARIABLE, RELAY_VARIABLE = "DHP_HOOK_RUN", "DHP_STDIO_RELAY"
CODING_AGENT_VARIABLE, CHILD_VARIABLE = "DHP_HOOK_PART", "DHP_HOOK_CHILD"
START_TICK_S = 0.05
"""The start of a process is known no better than this."""
_SHELLS = frozenset({"sh", "bash", "dash", "zsh", "fish"})
_SHARED_MAP = re.compile(rb"s [0-9a-f]+ [0-9a-f]+:[0-9a-f]+ (\d+) ")
_HAS_PROC = sys.platform == "linux"


def open_for_writing(root: Path) -> dict[str, int]:
    """Returns the relative paths that are open for writing, each with one process's id. It needs ``/proc``."""
    found, prefix = dict[str, int](), f"{root}/"
    for pid in psutil.pids() if _HAS_PROC else ():
        with suppress(OSError), opened(f"/proc/{pid}/fd", os.O_RDONLY | os.O_DIRECTORY) as table:
            found |= {path.removeprefix(prefix): pid for path in _written(table, prefix)}
    return found


def mapped_inodes() -> set[int]:
    """Returns the inodes of the files that processes share with their memory. It needs ``/proc``."""
    found = set[bytes]()
    for pid in psutil.pids() if _HAS_PROC else ():
        with suppress(OSError), open(f"/proc/{pid}/maps", "rb", buffering=0) as maps:  # noqa: PTH123 - faster
            found.update(_SHARED_MAP.findall(maps.readall()))
    return {*map(int, found)}


def own_output() -> list[str]:
    """Returns the paths of this process's standard output and error."""
    return [os.path.realpath(f"/proc/self/fd/{fd}") for fd in (1, 2)]


def _written(table: int, prefix: str) -> Iterator[str]:
    for fd in os.listdir(table):
        try:
            path = os.readlink(fd, dir_fd=table)
            if path.startswith(prefix) and os.lstat(fd, dir_fd=table).st_mode & stat.S_IWUSR:
                yield path
        except OSError:  # it was closed meanwhile
            continue


def programs(root: Path, since_s: float) -> list[psutil.Process]:
    """Returns the processes that were started after a time and work in the directory.

    An MCP server behind a relay works only during a call, and a person's terminal is no tool, so neither counts.
    """
    found, own = [], (os.getpid(), os.getppid())  # a new container's keeper, and its init
    for pid in (each for each in psutil.pids() if each not in own):
        with suppress(OSError, psutil.Error):
            cwd = os.readlink(f"/proc/{pid}/cwd") if _HAS_PROC else psutil.Process(pid).cwd()  # noqa: PTH115
            if f"{cwd}/".startswith(f"{root}/") and _started_s(process := psutil.Process(pid)) >= since_s:
                is_terminal = os.getsid(pid) == pid and process.terminal() is not None
                if not (is_terminal or _is_relayed(process)):
                    found.append(process)
    return found


def is_busy(root: Path, since_s: float) -> bool:
    """Returns whether one of ``programs`` is at work. A shell without a child waits for its next command.

    A coding agent's own process is no tool, although it works in the directory.
    """
    for process in programs(root, since_s):
        with suppress(psutil.Error):
            env = process.environ()
            if CODING_AGENT_VARIABLE in env or os.access(env.get(CHILD_VARIABLE, ""), os.F_OK):
                continue
            if process.name() not in _SHELLS or process.status() == psutil.STATUS_RUNNING or process.children():
                return True
    return False


def leftovers(root: Path, since_s: float | None, tokens: Collection[str]) -> list[int]:
    """Returns the ids of the processes that a lost run may have left behind.

    Args:
        root: the directory.
        since_s: when that run began here; None if it did not. A server that was started since then, such as the
            new agent, does not count, and neither do its parents and children.
        tokens: those of the lost runs. The hook puts them into the environment of the programs that they start.
    """
    found = set() if since_s is None else set(programs(root, since_s))
    for process in [*found]:
        with suppress(psutil.Error):
            for server in (process, *process.parents()):
                if _started_s(server) >= (since_s or 0) and _listens(server):
                    found -= {server, *server.parents(), *server.children(recursive=True)}
    for process in psutil.process_iter():
        with suppress(OSError, psutil.Error):
            if process.environ().get(RUN_VARIABLE, "").partition(".")[0] in tokens and not _is_relayed(process):
                found.add(process)
    return sorted(each.pid for each in found)


def any_started_by(pids: Collection[int], moment_s: float) -> bool:
    """Returns whether one of some processes was started by a time, or for a run."""
    for pid in pids:
        with suppress(OSError, psutil.Error):
            process = psutil.Process(pid)
            if _started_s(process) <= moment_s + START_TICK_S or RUN_VARIABLE in process.environ():
                return True
    return False


def launched(pids: Collection[int]) -> list[int]:
    """Returns those of some processes that belong to the agent which this process has started."""
    descendants = psutil.Process().children(recursive=True) if pids else []
    return [each.pid for each in descendants if each.pid in pids and not _is_relayed(each)]


def kill(pids: Collection[int]) -> None:
    """Kills those of some processes that are ``launched``."""
    for each in launched(pids):
        with suppress(psutil.Error):
            psutil.Process(each).kill()


def _is_relayed(process: psutil.Process) -> bool:
    for each in (process, *process.parents()):
        with suppress(OSError, psutil.Error):
            if RELAY_VARIABLE in each.environ():
                return True
    return False


def _listens(process: psutil.Process) -> bool:
    return any(each.status == psutil.CONN_LISTEN for each in process.net_connections("tcp"))


def _started_s(process: psutil.Process) -> float:
    if not _HAS_PROC:
        return float(process.create_time())
    # ``create_time`` rests on a boot time in whole seconds.
    return float(time.time() - host.uptime_s() + process.create_time() - psutil.boot_time())
