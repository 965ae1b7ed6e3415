"""Decides whether a program that reaches the stand-in is a command, and whose it is."""

from __future__ import annotations

import asyncio
import logging
import os
import shlex
import shutil
import socket
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import closing
from pathlib import Path

import psutil

from bridge.calls.coding_agents import is_coding_agent, known_name
from bridge.calls.keys import COMMANDS
from bridge.steps.kinds.command import Identity
from bridge.steps.orders import script_of, wrapper_paths
from sidecar.config import Config
from sidecar.errors import StoreError
from sidecar.hook.commands.processes import are_alive
from sidecar.proxy.commands import saved_sessions
from sidecar.proxy.commands.ancestry import ancestry_of
from sidecar.proxy.commands.frames import Frames, Start
from sidecar.proxy.commands.parts import Parts
from sidecar.proxy.commands.session import CommandSession, Plan
from sidecar.proxy.commands.shells import DIRECTORY, Shells
from sidecar.proxy.envelope import Streams
from sidecar.proxy.messages import Recorder
from sidecar.proxy.processes import PART, with_socket
from sidecar.recording.journal import CallRefused, journal_unavailable
from sidecar.resources import memory
from sidecar.runtime.agent_state.runs import Run
from sidecar.util.background import cancel_and_wait, spawn

log = logging.getLogger(__name__)

_NEED_PRIVILEGES = ("sudo", "doas", "newuidmap")


class Commands:
    """The commands of a launched agent.

    Attributes:
        proxy_port: a command's connections to it are recorded.
        shells: lead a native program's commands here.
        observes: their uses of the world can be seen.
        parts: the coding agents that the agent has started.
        has_parts: the agent has started a coding agent, whose calls have no token.
        agent_pid: returns the id of the launched process, or 0 until that is known.
    """

    def __init__(self, config: Config, shells: Shells, proxy_port: int) -> None:
        self.proxy_port = proxy_port
        self._config, self.shells, self.has_parts = config, shells, False
        self.observes = _may_observe(config)
        self.agent_pid: Callable[[], int] = lambda: 0
        self._sessions: set[CommandSession] = set()
        self.parts = Parts(shells.directory / "parts", self._runners, config.agent_user)

    def is_agent_dead(self) -> bool:
        """See ``Service.is_agent_dead``."""
        return bool(pid := self.agent_pid()) and not are_alive([pid])

    def spared(self) -> set[int]:
        """Returns the runners whose commands go on after their agent's death. It blocks."""
        sessions = {*self._sessions}
        spared = {each for each in sessions if each.is_worth_finishing()}
        for each in spared:
            each.note_lost(other for other in sessions - spared if other.processes())
        return {each.runner for each in spared}

    def _runners(self, tokens: Collection[str]) -> tuple[set[int], set[int]]:
        """Returns the runners of some lost runs' commands, and all the others, which go on. It blocks."""
        sessions = [*self._sessions]
        lost = {each.runner for each in sessions if each.token in tokens and not each.is_worth_finishing()}
        return lost, {each.runner for each in sessions} - lost

    async def with_socket(self, port: int, status: str) -> CommandSession | None:
        """Returns the command that has a loopback socket."""
        sessions = [each for each in self._sessions if each.runner]

        def find() -> CommandSession | None:
            return next((each for each in sessions if with_socket(each.processes(), port, status)), None)

        return await asyncio.to_thread(find) if sessions else None

    async def note_request(self, port: int, token: str) -> None:
        """Notes a run's request to a command's server."""
        if (server := await self.with_socket(port, psutil.CONN_LISTEN)) is not None:
            server.callers.add(token)

    async def run_forever(self, recorder: Recorder) -> None:
        """Serves the stand-ins until it is cancelled."""
        connections = set[asyncio.Task[None]]()

        async def serve(streams: Streams) -> None:
            with closing(streams[1]), memory.Reservation(accepted=True):
                await self._serve(recorder, streams)

        def accept(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            connections.add(task := spawn(serve((reader, writer))))
            task.add_done_callback(connections.discard)

        with closing(await asyncio.start_unix_server(accept, sock=self.shells.listener, backlog=socket.SOMAXCONN)):
            try:
                await asyncio.Event().wait()
            finally:
                await cancel_and_wait(*connections)

    async def _serve(self, recorder: Recorder, streams: Streams) -> None:
        """Serves one stand-in, until its command has no process left."""
        frames = Frames(streams)
        if not (first := await frames.receive()).kind:
            return
        start = Start.of(first.members)
        try:
            agent, parent = await asyncio.to_thread(ancestry_of, start.pid, str(self.shells.directory))
            if any(each.runner in agent for each in self._sessions):  # it is part of a command
                frames.send("p", variables=self.shells.plain(start.env))
                return
            plan = await self._plan(recorder, start, agent, parent) if agent else self.shells.plain(start.env)
        except (CallRefused, StoreError) as error:
            refusal = error if isinstance(error, CallRefused) else journal_unavailable(str(error))
            if refusal.reason == "fenced":
                await recorder.note_refused([start.token], COMMANDS, refusal.reason)
            frames.send("e", message=f"dhp-sidecar refused this command: {refusal.message}")
            return
        if self.is_agent_dead():  # it could run unrecorded, or be killed with its orphaned parent
            log.info("a command is not started, because its agent has died")
            await frames.receive()
        elif not isinstance(plan, Plan):
            frames.send("p", variables=plan)
        else:
            self._sessions.add(session := CommandSession(self._config, recorder, frames, start, plan, self))
            try:
                await session.serve()
            finally:
                self._sessions.remove(session)

    async def _plan(
        self, recorder: Recorder, start: Start, agent: Sequence[int], parent: list[str]
    ) -> Plan | Mapping[str, str | None]:
        """Returns how to record a command, or the variables with which a program that is none is started."""
        shells, env, steps = self.shells, start.env, recorder.steps
        hint = start.token.removesuffix("?") or env.get(PART, "")
        is_of_coder = PART in env or is_coding_agent(parent)
        orders = {
            run: order
            for run in recorder.runs_of(start.token)
            if (order := await steps.commands(run).order_of(steps.journal(run), start.arguments))
        }
        runs = recorder.runs_of(hint)
        if not orders and is_coding_agent(start.resolved_arguments()):
            self.has_parts = True
            for run in runs:
                steps.commands(run).may_be_bypassed = True
                await _note_unrecorded(recorder, run, start)
            if PART not in env:  # a part's own children end with it, or it with them
                starter = next((each for each in runs if each.token == hint), None)
                self.parts.watch(start, hint or "0", starter)
                if starter is not None and self._config.saves_files:
                    await saved_sessions.prepare(steps.journal(starter), start, self._config.agent_user)
            own = {PART: hint or "0", DIRECTORY: str(shells.directory)}
            return shells.intercepting(env, by_path=True) | own
        is_over = not orders and await recorder.is_over(hint)
        if not (orders or (start.token and not is_of_coder)):
            for run in runs if is_of_coder and script_of(start.arguments) else ():
                steps.commands(run).may_be_bypassed = True
            return shells.plain(env) if is_of_coder else shells.passed(start.pid, env)
        orderer = _orderer(orders, hint, start.directory)
        token = orderer.token if orderer is not None else start.token
        known = next((each for each in (*runs, *orders) if each.token == token.removesuffix("?")), None)
        self.parts.note_work(env, known)
        if known is not None and not await self._records(recorder, known):
            await _note_unrecorded(recorder, known, start)
            return shells.plain(env)
        order = orders[orderer] if orderer is not None else next(iter(orders.values()), "")
        named = wrapper_paths(script_of(start.arguments), order) if order else []
        directory = self._config.workspace.relative(start.directory)
        identity = _identity(start, order, named, directory, is_of_coder=is_of_coder)
        return Plan(token, identity, order, named, agent, shells.plain(env), self.observes, is_over)

    async def _records(self, recorder: Recorder, run: Run) -> bool:
        """Whether a run's commands are steps. They always are if it has a recording of one."""
        driver = await recorder.steps.of(recorder.steps.journal(run))
        can_replay = self.observes or self._config.saves_files
        return COMMANDS in driver.history.targets or (driver.facts.policy.sends and can_replay)


async def _note_unrecorded(recorder: Recorder, run: Run, start: Start) -> None:
    """Commits that a run starts a program that is no step.

    Raises:
        CallRefused: the run is a rehearsal.
    """
    name = known_name(start.resolved_arguments()) or Path(start.arguments[0]).name
    if answer := await recorder.note_started(run.token, name):
        raise CallRefused("not_recorded", answer["refused"])


def _may_observe(config: Config) -> bool:
    """Whether commands are observed. For an ordinary user, that would keep ``sudo`` from working in them."""
    if config.record.commands != "observe" or sys.platform != "linux":
        return False
    is_free = os.geteuid() == 0 or "NoNewPrivs:\t1" in Path("/proc/self/status").read_text()
    if not is_free and (needed := [*filter(shutil.which, _NEED_PRIVILEGES)]):
        log.info(
            "commands are not observed, because %s would not work in them, so each counts as an effect. If "
            "they do not need it, start the sidecar with: setpriv --no-new-privs dhp-sidecar run …", needed[0],
        )  # fmt: skip
        return False
    return True


def _orderer(runs: Collection[Run], hint: str, directory: str) -> Run | None:
    """Returns the one of the runs that have ordered a command whose it is, if that is certain."""
    inside = [each for each in runs if each.files is not None and each.files.contains(directory)]
    named = [each for each in runs if each.token == hint and not each.token_is_shared]
    return next((each[0] for each in ([*runs], inside, named) if len(each) == 1), None)


def _identity(start: Start, order: str, named: Sequence[str], directory: str, *, is_of_coder: bool) -> Identity:
    """A coding agent's wrapper varies between its processes. Of another's, only the temporary files do."""
    if is_of_coder or not start.token:
        return Identity(order, [order], directory, start.input_file)
    words = [*start.arguments]
    for path in (each for each in named if not Path(each).exists()):
        words = [each.replace(path, "FILE") for each in words]
    text = order or script_of(words) or shlex.join(words)
    return Identity(text, [Path(words[0]).name, *words[1:]], directory, start.input_file, start.changed)
