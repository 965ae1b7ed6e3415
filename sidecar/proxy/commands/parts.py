"""Watches the coding agents that the agent has started, and gives a run up if one is killed from outside.

A part is watched while a file with its process id is in ``Parts.directory``. Its parent's hook removes that file
before it signals the part, and otherwise reports a death by a signal before the program learns of it.
"""

from __future__ import annotations

import asyncio
import logging
import time
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

import psutil

from bridge.calls.coding_agents import killing_signal
from sidecar.hook.commands.processes import are_alive
from sidecar.proxy.commands.frames import Start
from sidecar.proxy.processes import COMMAND, PART
from sidecar.runtime.agent_state.runs import Run
from sidecar.util.users import User

log = logging.getLogger(__name__)

REPORT_WAIT_S = 1.0
POLL_S = 0.005
KILL_ROUNDS = 20
_STATE, _EXIT_CODE = 0, 49
"""Positions in ``/proc/PID/stat`` after the name."""


@dataclass(eq=False, slots=True)
class _Part:
    """Its ``marks`` are the values of ``PART`` and ``COMMAND``. ``runs`` are those that it is known to serve."""

    process: psutil.Process
    marks: tuple[str, str]
    runs: set[Run] = field(default_factory=set)


class Parts:
    """The parts of a launched agent.

    Args:
        directory: is created.
        runners: returns the runners of some runs' commands, and the runners that must go on. It blocks.
        user: the agent's, who can change the directory.
    """

    def __init__(
        self, directory: Path, runners: Callable[[Collection[str]], tuple[set[int], set[int]]], user: User
    ) -> None:
        self.directory, self._runners, self._user = directory, runners, user
        self._parts: dict[int, _Part] = {}

    def watch(self, start: Start, token: str, run: Run | None) -> None:
        """Begins to watch a program that is about to start with this value of ``PART``."""
        for pid, each in [*self._parts.items()]:
            each.runs = {run for run in each.runs if not run.detached.is_set()}
            if not (each.runs or each.process.is_running()):
                self._forget(pid)
        with suppress(psutil.Error, OSError):
            part = _Part(psutil.Process(start.pid), (token, start.env.get(COMMAND, "")))
            self.directory.mkdir(exist_ok=True)
            self._user.call(self._marker(start.pid).touch)
            self._parts[start.pid] = part
            self._serve(part, run)

    def note_work(self, env: Mapping[str, str], run: Run | None) -> None:
        """Notes that a process with these variables works for a run. A part may outlive its first run."""
        for part in self._parts.values():
            if part.marks == (env.get(PART), env.get(COMMAND, "")) and part.process.is_running():
                self._serve(part, run)

    def _serve(self, part: _Part, run: Run | None) -> None:
        if run is not None and run.journal is not None:
            part.runs.add(run)
            run.check_parts = partial(self._check, run)

    async def note_ended(self, pid: int, status: int) -> None:
        """Gives up the runs of a part that has been killed. ``status`` is negative for a signal."""
        if not (number := killing_signal(status)) or (part := self._forget(pid)) is None:
            return
        runs = [each for each in part.runs if not each.detached.is_set()]
        for run in runs:
            template = "task %s: its agent's CLI (process %d) was killed by signal %d"
            log.info(template, run.task, pid, number, extra={"task": run.task, "fence": 0})
            run.halting = True
            run.lose()
        if runs:  # the loss cancels this call if it is one of those runs' own, perhaps before a thread is free
            ending = partial(self._end_processes, part, {each.token for each in runs})
            await asyncio.shield(asyncio.get_running_loop().run_in_executor(None, ending))

    async def _check(self, run: Run, *, awaits_report: bool = False) -> None:
        """See ``Run.check_parts``."""
        deadline = time.monotonic() + REPORT_WAIT_S
        for pid in [pid for pid, each in self._parts.items() if run in each.runs]:
            while self._marker(pid).exists() and not are_alive([pid]) and time.monotonic() < deadline:
                if not (part := self._parts.get(pid)) or not (awaits_report or part.process.is_running()):
                    break
                if (status := _status_of_zombie(pid)) is not None:
                    await self.note_ended(pid, status)
                    break
                await asyncio.sleep(POLL_S)

    def _marker(self, pid: int) -> Path:
        return self.directory / str(pid)

    def _forget(self, pid: int) -> _Part | None:
        with suppress(OSError):
            self._marker(pid).unlink()
        return self._parts.pop(pid, None)

    def _end_processes(self, part: _Part, tokens: Collection[str]) -> None:
        """Kills what is left of a part and of its runs' commands, as the death of the whole agent would."""
        for _ in range(KILL_ROUNDS):
            lost, spared = self._runners(tokens)
            found, kept = set[psutil.Process](), set[psutil.Process]()
            for process in psutil.Process().children(recursive=True):
                with suppress(psutil.Error, OSError):
                    if process.pid in spared:
                        kept |= {process, *process.children(recursive=True)}
                    elif process.status() != psutil.STATUS_ZOMBIE and (
                        process.pid in lost or _belongs_to(process.environ(), part, tokens)
                    ):
                        found |= {process, *process.children(recursive=True)}
            if not (found := found - kept):
                return
            for process in found:
                with suppress(psutil.Error):
                    process.kill()
            time.sleep(POLL_S)


def _belongs_to(env: Mapping[str, str], part: _Part, tokens: Collection[str]) -> bool:
    return env.get(PART) in tokens or env.get(COMMAND) == part.marks[1] != ""


def _status_of_zombie(pid: int) -> int | None:
    """Returns the status of an ended process, unless its parent has waited for it. It needs ``/proc``."""
    with suppress(OSError, IndexError):
        found = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        if found[_STATE] == b"Z":
            return -(int(found[_EXIT_CODE]) & 0x7F) or int(found[_EXIT_CODE]) >> 8
    return None
