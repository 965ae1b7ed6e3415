"""The processes and settings of the coding agents that the agent starts.

See ``recorder.proxy.commands.coding_agents``.
"""

from __future__ import annotations

import ctypes
import fcntl
import os
import re
import struct
import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from bridge.calls.services.coding_agents import program_of
from sidecar.base.system.processes import (
    ZOMBIE,
    Process,
    ProcessError,
    exit_status_of_zombie,
    kill_all,
    status_of,
    variable_of,
    variables_of,
    with_descendants,
)
from sidecar.hook.commands.processes import HAS_PROC, are_alive
from sidecar.host.agent_side.processes import CODING_AGENT, COMMAND
from sidecar.host.agent_side.tree import ProcessTree

REPORT_WAIT_S = 1.0
POLL_S = 0.005
_PIDFD_OPEN = 434  # portable builds of Python lack os.pidfd_open
_GET_INFO, _INFO_EXIT, _INFO = 0xC040FF0B, 8, struct.Struct("Q52xi")  # from linux/pidfd.h

_descriptors: dict[int, int] = {}
_watched: dict[int, Process] = {}
"""Such an object tells its process from a later one with the same id."""
_SETTINGS = (
    "settings*.json", "system-defaults.json", "managed-settings.json", "managed-settings.d/*.json", "hooks.json",
    "*.toml", "opencode.json*", "agent/settings.json", "agents/*.md", "commands/*.md", "skills/*/SKILL.md",
)  # fmt: skip
_EXTENSIONS = ("extensions/*/*", "extensions/*.[jt]s", "agent/extensions/*", "plugin*/*.[jt]s")
_DECLARED = re.compile(
    r'"(?:hooks|enabledPlugins)"\s*:\s*\{\s*"|"(?:plugin|extensions|packages)"\s*:\s*\[\s*["{\[]'
    r'|^[ \t]*(?:\[+(?:hooks|plugins)\b|notify\s*=\s*\[\s*["\'])|^hooks[:.]|\A(?:--plugin-|--extension|-e\Z)',
    re.MULTILINE,
)
_FILE_BYTES_MAX = 1 << 20


class CodingAgentProcess(NamedTuple):
    """A coding agent's process, and the directory of the files that mark those which are watched."""

    pid: int
    directory: Path

    def watch(self) -> bool:
        """Marks the process as watched, and returns whether that has worked."""
        with suppress(ProcessError, OSError):
            _watched[self.pid] = Process(self.pid)
            (self.directory / str(self.pid)).touch()
            is_new = HAS_PROC and self.pid not in _descriptors
            if is_new and (descriptor := ctypes.CDLL(None).syscall(_PIDFD_OPEN, self.pid, 0)) >= 0:
                _descriptors[self.pid] = descriptor
            return True
        return False

    def forget(self) -> None:
        """Stops watching the process."""
        _watched.pop(self.pid, None)
        if self.pid in _descriptors:
            os.close(_descriptors.pop(self.pid))
        with suppress(OSError):
            (self.directory / str(self.pid)).unlink()

    def is_marked(self) -> bool:
        """Returns whether the process is watched, and the agent has not signalled it."""
        return (self.directory / str(self.pid)).exists()

    def kill(self) -> None:
        """Sends SIGKILL to the process."""
        with suppress(KeyError, ProcessError):
            _watched[self.pid].kill()

    def final_status(self) -> int:
        """Returns the exit status once the parent has waited for the process, or else 0. It needs Linux 6.15."""
        with suppress(KeyError, OSError):
            known, status = _INFO.unpack(fcntl.ioctl(_descriptors[self.pid], _GET_INFO, _INFO.pack(_INFO_EXIT, 0)))
            return os.waitstatus_to_exitcode(status) if known & _INFO_EXIT else 0
        return 0

    def is_running(self) -> bool:
        """Returns whether the parent has yet to wait for the process."""
        return (process := _watched.get(self.pid)) is not None and process.is_running()

    def unreported_status(self, *, awaits_report: bool) -> int | None:
        """Returns the exit status if the process has ended unnoticed by its parent; see ``CodingAgentCheck``."""
        deadline, marker = time.monotonic() + REPORT_WAIT_S, self.directory / str(self.pid)
        while marker.exists() and not are_alive([self.pid]) and time.monotonic() < deadline:
            if not (awaits_report or self.is_running()):
                break
            if (status := exit_status_of_zombie(self.pid)) is not None:
                return status
            time.sleep(POLL_S)
        return None


def lineage_of(pid: int) -> tuple[str, bool, list[int]]:
    """Returns a process's name, whether a task has started it, and the ids of it and its ancestors."""
    with suppress(ProcessError):
        process = Process(pid)
        return (
            process.name(),
            bool(variable_of(process, COMMAND)),
            [pid, *(each.pid for each in process.parents())],
        )
    return "", False, []


def programs_of(pid: int) -> list[str]:
    """Returns the paths by which a process's program or script is known."""
    with suppress(ProcessError):
        path = program_of(Process(pid).cmdline())
        return [path, os.path.realpath(path)] if path.startswith("/") else [path]
    return []


def kill_remains(
    tree: ProcessTree, command: str, tokens: Collection[str], lost: Collection[int], spared: Collection[int]
) -> bool:
    """Sends SIGKILL to what is left of a coding agent, and returns whether there was anything.

    Args:
        tree: the agent's processes.
        command: the coding agent's value of ``COMMAND``.
        tokens: the tokens of its runs.
        lost: the runners of commands that end with it.
        spared: the other runners.
    """
    members = tree.members(relays=True)
    alive = (each for each in members if each.pid not in spared and status_of(each) != ZOMBIE)
    remains = with_descendants(each for each in alive if each.pid in lost or _belongs_to(each, command, tokens))
    remains -= with_descendants(each for each in members if each.pid in spared)
    kill_all(remains)
    return bool(remains)


def _belongs_to(process: Process, command: str, tokens: Collection[str]) -> bool:
    env = variables_of(process)
    return env.get(CODING_AGENT) in tokens or env.get(COMMAND) == command != ""


def has_hooks(name: str, arguments: Sequence[str], directory: str, env: Mapping[str, str]) -> bool:
    """Returns whether a coding agent's settings declare a hook, or it has an extension or plugin, which may.

    A hook is a program that the coding agent starts without an order of its model.
    """
    stem = name.upper()
    homes = [directory, *Path(directory).parents, env.get("HOME"), env.get(f"{stem}_CLI_HOME")]
    places = [
        *(Path(each, f".{name}") for each in homes if each),
        *(Path(directory, env[each]) for each in (f"{stem}_HOME", f"{stem}_CONFIG_DIR") if each in env),
        Path(env.get("XDG_CONFIG_HOME") or Path(env.get("HOME", "/"), ".config"), name),
        *Path("/etc").glob(f"{name}*"),
    ]
    if _matching(places, _EXTENSIONS):
        return True
    files = _matching(places, _SETTINGS) + _matching([Path(directory)], [f"{name}.json*"])
    files += [Path(directory, each.rpartition("=")[2]) for each in arguments if each.endswith(".json")]
    return any(map(_DECLARED.search, (*arguments, *map(_text, files))))


def _matching(places: Sequence[Path], patterns: Sequence[str]) -> list[Path]:
    readable = (each for each in places if os.access(each, os.R_OK))
    return [path for place in readable for each in patterns for path in place.glob(each)]


def _text(file: Path) -> str:
    with suppress(OSError):
        if file.is_file() and file.stat().st_size < _FILE_BYTES_MAX:
            return file.read_text("utf-8-sig", "replace")
    return ""
