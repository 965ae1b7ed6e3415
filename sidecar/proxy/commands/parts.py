"""Watches the coding agents that the agent has started, and gives a run up if one is killed from outside.

A part is watched while a file with its process id is in a shared directory. Its parent's hook removes that file
before it signals the part, and otherwise reports a death by a signal before the program learns of it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Collection, Mapping
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from bridge.calls.services.coding_agents import killing_signal
from sidecar.agent_side.client import AgentSideClient
from sidecar.agent_side.parts import POLL_S, PartProcess, kill_remains
from sidecar.agent_side.processes import COMMAND, PART
from sidecar.proxy.commands.frames import Start
from sidecar.runtime.agent_state.runs import Run
from sidecar.util.background import spawn

log = logging.getLogger(__name__)

KILL_ROUNDS = 20


@dataclass(eq=False, slots=True)
class _Part:
    """Its ``marks`` are the values of ``PART`` and ``COMMAND``. ``runs`` are those that it is known to serve."""

    process: PartProcess
    side: AgentSideClient
    marks: tuple[str, str]
    runs: set[Run] = field(default_factory=set)


class Parts:
    """The parts of the agent.

    Args:
        directory: holds their files, on the agent's side.
        runners: returns the runners of some runs' commands, and the runners that must go on.
    """

    def __init__(
        self,
        directory: Path,
        runners: Callable[[Collection[str]], Awaitable[tuple[set[int], set[int]]]],
        side: AgentSideClient,
    ) -> None:
        self._directory, self._runners, self._side = directory, runners, side
        self._parts: dict[int, _Part] = {}

    async def watch(self, start: Start, token: str, run: Run | None) -> None:
        """Begins to watch a program that is about to start with this value of ``PART``. Raises ``KeeperLost``."""
        for pid, each in [*self._parts.items()]:
            each.runs = {run for run in each.runs if not run.detached.is_set()}
            if not each.runs and not await each.side.ask_or(False, each.process.is_running):
                self._parts.pop(pid, None)
                await each.side.ask_or(None, each.process.forget)
        part = _Part(
            PartProcess(start.pid, self._directory), self._side.pinned(), (token, start.env.get(COMMAND, ""))
        )
        if await self._side.ask_as_agent(part.process.watch):
            self._parts[start.pid] = part
            self._serve(part, run)

    def marks(self) -> dict[int, tuple[str, str]]:
        """Returns the marks of the watched parts, by process id."""
        return {pid: each.marks for pid, each in self._parts.items()}

    def resume(self, marks: Mapping[int, tuple[str, str]]) -> None:
        """Goes on watching the parts that have outlived an earlier sidecar."""
        for pid, each in marks.items():
            self._parts[pid] = _Part(PartProcess(pid, self._directory), self._side.pinned(), each)

    async def note_work(self, env: Mapping[str, str], run: Run | None) -> None:
        """Notes that a process with these variables works for a run. A part may outlive its first run."""
        for part in [*self._parts.values()]:
            is_new = part.marks == (env.get(PART), env.get(COMMAND, "")) and run not in part.runs
            if is_new and await part.side.ask_or(False, part.process.is_running):
                self._serve(part, run)

    def _serve(self, part: _Part, run: Run | None) -> None:
        if run is not None and run.journal is not None:
            part.runs.add(run)
            run.check_parts = partial(self._check, run)

    async def note_ended(self, pid: int, status: int) -> None:
        """Gives up the runs of a part that has been killed. ``status`` is negative for a signal."""
        if not (number := killing_signal(status)) or (part := self._parts.pop(pid, None)) is None:
            return
        runs = [each for each in part.runs if not each.detached.is_set()]
        for run in runs:
            template = "task %s: its agent's CLI (process %d) was killed by signal %d"
            log.info(template, run.task, pid, number, extra={"task": run.task, "fence": 0})
            run.halting = True
            run.lose()
        # The loss cancels this call if it is one of those runs' own.
        await asyncio.shield(spawn(self._end_processes(part, {each.token for each in runs})))

    async def _check(self, run: Run, *, awaits_report: bool = False) -> None:
        """See ``Run.check_parts``."""
        for part in [each for each in self._parts.values() if run in each.runs]:
            status = await part.side.ask_or(None, part.process.unreported_status, awaits_report=awaits_report)
            if status is not None:
                await self.note_ended(part.process.pid, status)

    async def _end_processes(self, part: _Part, tokens: Collection[str]) -> None:
        """Kills what is left of a part and of its runs' commands, as the death of the whole agent would."""
        side = part.side
        await side.ask_or(None, part.process.forget)
        for _ in range(KILL_ROUNDS if tokens else 0):
            lost, spared = await self._runners(tokens)
            if not await side.ask_or(False, kill_remains, side.tree, part.marks[1], tokens, lost, spared):
                return
            await asyncio.sleep(POLL_S)
