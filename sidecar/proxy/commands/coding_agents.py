"""Watches the coding agents that the agent has started, and gives a run up if one is killed from outside.

One is watched while a file with its process id is in a shared directory. Its parent's hook removes that file
before it signals the process, and otherwise reports a death by a signal before the program learns of it.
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
from sidecar.agent_side.coding_agents import POLL_S, CodingAgentProcess, kill_remains
from sidecar.agent_side.processes import CODING_AGENT, COMMAND
from sidecar.proxy.commands.frames import Start
from sidecar.runtime.agent_state.runs import Run
from sidecar.util.background import spawn

log = logging.getLogger(__name__)

KILL_ROUNDS = 20


@dataclass(eq=False, slots=True)
class _Watched:
    """Its ``marks`` are the values of ``CODING_AGENT`` and ``COMMAND``. ``runs`` are those that it serves."""

    process: CodingAgentProcess
    side: AgentSideClient
    marks: tuple[str, str]
    runs: set[Run] = field(default_factory=set)


class CodingAgents:
    """The coding agents that the agent has started.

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
        self._watched: dict[int, _Watched] = {}

    async def watch(self, start: Start, token: str, run: Run | None) -> None:
        """Watches a program that is about to start with this value of ``CODING_AGENT``. Raises ``KeeperLost``."""
        for pid, each in [*self._watched.items()]:
            each.runs = {run for run in each.runs if not run.detached.is_set()}
            if not each.runs and not await each.side.ask_or(False, each.process.is_running):
                self._watched.pop(pid, None)
                await each.side.ask_or(None, each.process.forget)
        child = _Watched(
            CodingAgentProcess(start.pid, self._directory),
            self._side.pinned(),
            (token, start.env.get(COMMAND, "")),
        )
        if await self._side.ask_as_agent(child.process.watch):
            self._watched[start.pid] = child
            self._serve(child, run)

    def marks(self) -> dict[int, tuple[str, str]]:
        """Returns the marks of the watched coding agents, by process id."""
        return {pid: each.marks for pid, each in self._watched.items()}

    def resume(self, marks: Mapping[int, tuple[str, str]]) -> None:
        """Goes on watching the coding agents that have outlived an earlier sidecar."""
        for pid, each in marks.items():
            self._watched[pid] = _Watched(CodingAgentProcess(pid, self._directory), self._side.pinned(), each)

    async def note_work(self, env: Mapping[str, str], run: Run | None) -> None:
        """Notes that a process with these variables works for a run. It may outlive its first run."""
        for child in [*self._watched.values()]:
            is_new = child.marks == (env.get(CODING_AGENT), env.get(COMMAND, "")) and run not in child.runs
            if is_new and await child.side.ask_or(False, child.process.is_running):
                self._serve(child, run)

    def _serve(self, child: _Watched, run: Run | None) -> None:
        if run is not None and run.journal is not None:
            child.runs.add(run)
            run.check_coding_agents = partial(self._check, run)

    async def note_ended(self, pid: int, status: int) -> None:
        """Gives up the runs of a coding agent that has been killed. ``status`` is negative for a signal."""
        if not (number := killing_signal(status)) or (child := self._watched.pop(pid, None)) is None:
            return
        runs = [each for each in child.runs if not each.detached.is_set()]
        for run in runs:
            template = "task %s: its agent's CLI (process %d) was killed by signal %d"
            log.info(template, run.task, pid, number, extra={"task": run.task, "fence": 0})
            run.halting = True
            run.lose()
        # The loss cancels this call if it is one of those runs' own.
        await asyncio.shield(spawn(self._end_processes(child, {each.token for each in runs})))

    async def _check(self, run: Run, *, awaits_report: bool = False) -> None:
        """See ``Run.check_coding_agents``."""
        for child in [each for each in self._watched.values() if run in each.runs]:
            status = await child.side.ask_or(None, child.process.unreported_status, awaits_report=awaits_report)
            if status is not None:
                await self.note_ended(child.process.pid, status)

    async def _end_processes(self, child: _Watched, tokens: Collection[str]) -> None:
        """Kills what is left of a coding agent and its runs' commands, as the whole agent's death would."""
        side = child.side
        await side.ask_or(None, child.process.forget)
        for _ in range(KILL_ROUNDS if tokens else 0):
            lost, spared = await self._runners(tokens)
            if not await side.ask_or(False, kill_remains, side.tree, child.marks[1], tokens, lost, spared):
                return
            await asyncio.sleep(POLL_S)
