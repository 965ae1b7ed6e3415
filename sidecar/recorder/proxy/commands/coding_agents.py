"""Watches the coding agents that the agent has started, and gives a run up if one is killed from outside.

One is watched while a file with its process id is in a shared directory. Its parent's hook removes that file
before it signals the process, and otherwise reports a death by a signal before the program learns of it.
The processes inside it that call the model are watched in the same way, because a launcher may hide their death.
"""

from __future__ import annotations

import asyncio
import logging
import signal
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path

from bridge.calls.services.coding_agents import killing_signal
from sidecar.base.util.background import spawn
from sidecar.host.agent_side.client import AgentSideClient
from sidecar.host.agent_side.coding_agents import POLL_S, CodingAgentProcess, kill_remains
from sidecar.host.agent_side.processes import CODING_AGENT, COMMAND
from sidecar.recorder.proxy.commands.frames import Start
from sidecar.runtime.agent_state.runs import Run

log = logging.getLogger(__name__)

KILL_ROUNDS = 20


@dataclass(eq=False, slots=True)
class _Watched:
    """Its ``marks`` are the values of ``CODING_AGENT`` and ``COMMAND``. ``runs`` are those that it serves.

    Attributes:
        inner: the process that calls its model, and the launchers above that.
        interrupt: ends it, if it is a command.
        is_observed: every signal that its processes send is seen.
    """

    process: CodingAgentProcess
    side: AgentSideClient
    marks: tuple[str, str]
    runs: set[Run] = field(default_factory=set)
    inner: list[CodingAgentProcess] = field(default_factory=list)
    interrupt: Callable[[], Awaitable[None]] | None = None
    is_observed: bool = False


class CodingAgents:
    """The coding agents that the agent has started.

    Args:
        directory: holds their files, on the agent's side.
        runners: returns the runners of some runs' commands, and the runners that must go on.

    Attributes:
        killed_early: the tasks that have lost a run with a child which had not called a model yet.
    """

    def __init__(
        self,
        directory: Path,
        runners: Callable[[Collection[str]], Awaitable[tuple[set[int], set[int]]]],
        side: AgentSideClient,
    ) -> None:
        self._directory, self._runners, self._side = directory, runners, side
        self._watched: dict[int, _Watched] = {}
        self.killed_early: deque[str] = deque(maxlen=1000)

    async def watch(self, start: Start, token: str, run: Run | None) -> None:
        """Watches a program that is about to start with this value of ``CODING_AGENT``. Raises ``KeeperLost``."""
        await self._watch(start.pid, (token, start.env.get(COMMAND, "")), run)

    def process(self, pid: int) -> CodingAgentProcess:
        """Returns a process, whether or not it is watched."""
        return CodingAgentProcess(pid, self._directory)

    async def watch_child(
        self, pid: int, run: Run, interrupt: Callable[[], Awaitable[None]], *, is_observed: bool
    ) -> None:
        """Watches the stand-in of a command that calls a model. Raises ``KeeperLost``."""
        child = await self._watch(pid, ("", ""), run)
        child.interrupt, child.is_observed = interrupt, is_observed

    async def watch_caller(self, line: Sequence[int], run: Run, *, may_be_new: bool) -> None:
        """Watches a process that calls a model for a run. Raises ``KeeperLost``.

        Args:
            line: that process and its ancestors.
            run: is lost with it.
            may_be_new: if none of them is watched, the last is an engine that was started outside a task.
        """
        child = next((self._watched[each] for each in line if each in self._watched), None)
        if child is None and may_be_new:
            child = await self._watch(line[-1], ("", ""), run)
        if child is None:
            return
        self._serve(child, run)
        if not child.inner or not await child.side.ask(child.inner[0].is_running):  # or else it is a sub-agent
            await self._check_inner(child)
            old, below = child.inner, line[: line.index(child.process.pid)]
            child.inner = [CodingAgentProcess(each, self._directory) for each in below]
            for each in {*old} - {*child.inner}:
                await child.side.ask(each.forget)
            for each in {*child.inner} - {*old}:
                await child.side.ask_as_agent(each.watch)

    def leave_to_hook(self, pid: int) -> None:
        """Notes that a command has ended after its turn. Only its parent's hook can report how."""
        if (child := self._watched.get(pid)) is not None:
            child.interrupt = None

    async def forget(self, pid: int) -> None:
        """Stops watching a process, if it is watched."""
        if (child := self._watched.pop(pid, None)) is not None:
            for each in (child.process, *child.inner):
                await child.side.ask_or(None, each.forget)

    async def _watch(self, new: int, marks: tuple[str, str], run: Run | None) -> _Watched:
        for pid, each in [*self._watched.items()]:
            each.runs = {run for run in each.runs if not run.detached.is_set()}
            if not (each.runs or each.interrupt) and not await each.side.ask_or(False, each.process.is_running):
                await self.forget(pid)
        child = _Watched(CodingAgentProcess(new, self._directory), self._side.pinned(), marks)
        if await self._side.ask_as_agent(child.process.watch):
            self._watched[new] = child
            self._serve(child, run)
        return child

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
            run.processes.check_coding_agents = partial(self._check, run)

    async def note_child_ended(self, pid: int, status: int) -> None:
        """Like ``note_ended``, for a command's end that its runner has seen."""
        if (child := self._watched.get(pid)) is not None:
            await self._check_inner(child, has_failed=status != 0)
        await self.note_ended(pid, status)

    async def _check_inner(self, child: _Watched, *, has_failed: bool = False) -> None:
        """Finds a death that a launcher without the hook has hidden, as a shell does in a pipeline.

        An unobserved launcher may have ended its own worker. So there it takes SIGKILL, and a launcher that fails.
        """
        for each in child.inner if child.is_observed or has_failed else ():
            if await child.side.ask_or(False, each.is_marked):
                status = await child.side.ask_or(0, each.final_status)
                if child.is_observed or status == -signal.SIGKILL:
                    await self.note_ended(each.pid, status)

    async def note_ended(self, pid: int, status: int) -> None:
        """Gives up the runs of a coding agent that has been killed. ``status`` is negative for a signal."""
        ended, number = CodingAgentProcess(pid, self._directory), killing_signal(status)
        child = next((each for each in self._watched.values() if ended in (each.process, *each.inner)), None)
        if not number or child is None or not await child.side.ask_or(False, child.process.is_marked):
            return
        runs, child.runs = [each for each in child.runs if not each.detached.is_set()], set()
        for run in runs:
            template = "task %s: its agent's CLI (process %d) was killed by signal %d"
            log.info(template, run.task, pid, number, extra={"task": run.task, "fence": 0})
            run.halting = True
            run.owner.lose()
        # The loss cancels this call if it is one of those runs' own.
        await asyncio.shield(spawn(self._end_processes(child, {each.token for each in runs})))

    async def _check(self, run: Run, *, awaits_report: bool = False) -> None:
        """See ``Run.check_coding_agents``."""
        for child in [each for each in self._watched.values() if run in each.runs]:
            await self._check_inner(child)
            status = await child.side.ask_or(None, child.process.unreported_status, awaits_report=awaits_report)
            if status is not None:
                await self.note_ended(child.process.pid, status)

    async def _end_processes(self, child: _Watched, tokens: Collection[str]) -> None:
        """Kills what is left of a coding agent and its runs' commands, as the whole agent's death would."""
        side = child.side
        if child.interrupt is not None:
            await child.interrupt()
        else:
            for each in (child.process, *child.inner) if tokens else ():
                await side.ask_or(None, each.kill)
            await self.forget(child.process.pid)
        for _ in range(KILL_ROUNDS if tokens else 0):
            lost, spared = await self._runners(tokens)
            if not await side.ask_or(False, kill_remains, side.tree, child.marks[1], tokens, lost, spared):
                return
            await asyncio.sleep(POLL_S)
