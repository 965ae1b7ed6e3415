"""The processes of the coding agents that the agent has started; see ``sidecar.proxy.commands.coding_agents``."""

from __future__ import annotations

import ctypes
import fcntl
import os
import struct
import time
from collections.abc import Collection
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

import psutil

from bridge.calls.services.coding_agents import program_of
from sidecar.agent_side.processes import CODING_AGENT, COMMAND
from sidecar.agent_side.tree import ProcessTree, variable_of
from sidecar.hook.commands.processes import HAS_PROC, are_alive

REPORT_WAIT_S = 1.0
POLL_S = 0.005
_STATE, _EXIT_CODE = 0, 49
"""Positions in ``/proc/PID/stat`` after the name."""
_PIDFD_OPEN = 434  # portable builds of Python lack os.pidfd_open
_GET_INFO, _INFO_EXIT, _INFO = 0xC040FF0B, 8, struct.Struct("Q52xi")  # from linux/pidfd.h

_descriptors: dict[int, int] = {}
_watched: dict[int, psutil.Process] = {}
"""Such an object tells its process from a later one with the same id."""


class CodingAgentProcess(NamedTuple):
    """A coding agent's process, and the directory of the files that mark those which are watched."""

    pid: int
    directory: Path

    def watch(self) -> bool:
        """Marks it as watched, and returns whether that has worked."""
        with suppress(psutil.Error, OSError):
            _watched[self.pid] = psutil.Process(self.pid)
            (self.directory / str(self.pid)).touch()
            is_new = HAS_PROC and self.pid not in _descriptors
            if is_new and (descriptor := ctypes.CDLL(None).syscall(_PIDFD_OPEN, self.pid, 0)) >= 0:
                _descriptors[self.pid] = descriptor
            return True
        return False

    def forget(self) -> None:
        """Removes that mark."""
        _watched.pop(self.pid, None)
        if self.pid in _descriptors:
            os.close(_descriptors.pop(self.pid))
        with suppress(OSError):
            (self.directory / str(self.pid)).unlink()

    def is_marked(self) -> bool:
        """Returns whether it is watched, and the agent has not signalled it."""
        return (self.directory / str(self.pid)).exists()

    def kill(self) -> None:
        """Sends it SIGKILL."""
        with suppress(KeyError, psutil.Error):
            _watched[self.pid].kill()

    def final_status(self) -> int:
        """Returns its status once its parent has waited for it, or else 0. It needs Linux 6.15."""
        with suppress(KeyError, OSError):
            known, status = _INFO.unpack(fcntl.ioctl(_descriptors[self.pid], _GET_INFO, _INFO.pack(_INFO_EXIT, 0)))
            return os.waitstatus_to_exitcode(status) if known & _INFO_EXIT else 0
        return 0

    def is_running(self) -> bool:
        """Returns whether its parent has yet to wait for it."""
        return (process := _watched.get(self.pid)) is not None and process.is_running()

    def unreported_status(self, *, awaits_report: bool) -> int | None:
        """Returns its status if it has ended, and its parent has not noticed; see ``CodingAgentCheck``."""
        deadline, marker = time.monotonic() + REPORT_WAIT_S, self.directory / str(self.pid)
        while marker.exists() and not are_alive([self.pid]) and time.monotonic() < deadline:
            if not (awaits_report or self.is_running()):
                break
            if (status := _status_of_zombie(self.pid)) is not None:
                return status
            time.sleep(POLL_S)
        return None


def lineage_of(pid: int) -> tuple[str, bool, list[int]]:
    """Returns a process's name, whether a task has started it, and the ids of it and its ancestors."""
    with suppress(psutil.Error):
        process = psutil.Process(pid)
        return (
            process.name(),
            bool(variable_of(process, COMMAND)),
            [pid, *(each.pid for each in process.parents())],
        )
    return "", False, []


def programs_of(pid: int) -> list[str]:
    """Returns the paths by which a process's program or script is known."""
    with suppress(psutil.Error):
        path = program_of(psutil.Process(pid).cmdline())
        return [path, os.path.realpath(path)] if path.startswith("/") else [path]
    return []


def kill_remains(
    tree: ProcessTree, command: str, tokens: Collection[str], lost: Collection[int], spared: Collection[int]
) -> bool:
    """Sends SIGKILL to what is left of a coding agent, and returns whether there was anything.

    Args:
        tree: the agent's processes.
        command: its value of ``COMMAND``.
        tokens: those of its runs.
        lost: the runners of commands that end with it.
        spared: the other runners.
    """
    found, kept = set[psutil.Process](), set[psutil.Process]()
    for process in tree.members(relays=True):
        with suppress(psutil.Error, OSError):
            if process.pid in spared:
                kept |= {process, *process.children(recursive=True)}
            elif process.status() != psutil.STATUS_ZOMBIE and (
                process.pid in lost or _belongs_to(process, command, tokens)
            ):
                found |= {process, *process.children(recursive=True)}
    for process in found - kept:
        with suppress(psutil.Error):
            process.kill()
    return bool(found - kept)


def _belongs_to(process: psutil.Process, command: str, tokens: Collection[str]) -> bool:
    env = process.environ()
    return env.get(CODING_AGENT) in tokens or env.get(COMMAND) == command != ""


def _status_of_zombie(pid: int) -> int | None:
    """Returns the status of an ended process, unless its parent has waited for it. It needs ``/proc``."""
    with suppress(OSError, IndexError):
        found = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if found[_STATE] == b"Z":
            return -(int(found[_EXIT_CODE]) & 0x7F) or int(found[_EXIT_CODE]) >> 8
    return None
