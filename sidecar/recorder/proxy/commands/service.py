"""Decides whether a program that reaches the stand-in is a command, and whose it is."""

from __future__ import annotations

import logging
import shlex
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from pathlib import Path

from bridge.admission import Fact, Use, Verb
from bridge.calls.identity.attribution import is_run_token
from bridge.calls.identity.keys import COMMANDS
from bridge.calls.services.coding_agents import NEWEST, is_coding_agent, known_name, session_of
from bridge.calls.services.own_files import offers_tools
from bridge.calls.stored.ledger import CallPhase
from bridge.steps.kinds.command import Identity
from bridge.steps.orders import names_session, script_of, wrapper_paths
from bridge.steps.warm_up import is_new_probe
from sidecar.base.config import Config
from sidecar.base.errors import StoreError
from sidecar.base.resources import memory
from sidecar.base.system.sockets import Ends
from sidecar.base.util.caches import BoundedDict
from sidecar.host.agent_side import files
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost
from sidecar.host.agent_side.coding_agents import has_hooks, lineage_of, programs_of
from sidecar.host.agent_side.commands import (
    Ancestry,
    all_alive,
    examine,
    is_published_agent,
    runner_of_client,
    runner_of_server,
)
from sidecar.host.agent_side.processes import CODING_AGENT, FRESH
from sidecar.host.agent_side.shells import CHILD, DIRECTORY, Shells
from sidecar.recorder.proxy.commands import saved_sessions
from sidecar.recorder.proxy.commands.child_agents import ChildSession, InnerSession, note_engine
from sidecar.recorder.proxy.commands.coding_agents import CodingAgents
from sidecar.recorder.proxy.commands.frames import Frames, Start
from sidecar.recorder.proxy.commands.session import CommandSession, Plan
from sidecar.recorder.proxy.envelope import Streams
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.recording.commands import note_unrecorded
from sidecar.recorder.recording.journal import CallJournal, CallRefused, journal_unavailable
from sidecar.runtime.agent_state.runs import Run

log = logging.getLogger(__name__)

_LAUNCHER_WORDS = 64


TASKS_KEPT = 10_000


class NewSessions:
    """The tasks in whose conversation a process of the agent has let a coding agent begin a session.

    A replay builds the conversation in a new session. It must never add its turns to one that has them already.
    """

    def __init__(self) -> None:
        self._tasks = BoundedDict[tuple[int, str], None](TASKS_KEPT)

    async def covers(self, journal: CallJournal, start: Start, agent: int) -> bool:
        """Returns whether a coding agent begins a session, or continues one that the process ``agent`` has begun.

        Raises:
            CallRefused, StoreError: the journal cannot be read.
        """
        run, session = journal.run, session_of(start.resolved_arguments, start.directory, start.env)
        has_own = any((agent, each) in self._tasks for each in (run.task, run.conversation.previous))
        if not has_own and (session is not None or names_session(start.arguments)):
            return False
        if run.journal is None and session is not None and session.key != NEWEST:
            old = [body["key"] async for _, body in journal.calls(CallPhase.SESSION)]
            if session.key in old:
                return False
        self._tasks[agent, run.task] = None
        return True


class Commands:
    """The commands of an agent with a keeper.

    Args:
        privileged: see ``Setup``.

    Attributes:
        proxy_port: a command's connections to it are recorded.
        shells: lead a native program's commands here.
        observes: their uses of the world can be seen.
        coding_agents: those that the agent has started.
        has_coding_agents: the agent has started a coding agent, whose calls have no token.
    """

    def __init__(
        self, config: Config, shells: Shells, proxy_port: int, side: AgentSideClient, privileged: str
    ) -> None:
        may_observe = config.record.commands == "observe" and sys.platform == "linux"
        self.proxy_port, self.side, self.observes = proxy_port, side, may_observe and not privileged
        self._traces = may_observe and bool(privileged) and config.saves_files
        if may_observe and privileged:
            log.info(
                "%s are not observed, because %s would not work in them, so each counts as an effect. If they do "
                "not need it, give the agent's container no-new-privileges, or start with: setpriv --no-new-privs "
                "dhp-sidecar …", "some commands" if self._traces else "commands", privileged,
            )  # fmt: skip
        self._config, self.shells, self.has_coding_agents = config, shells, False
        self._sessions: set[CommandSession] = set()
        self._new_sessions = NewSessions()
        self.coding_agents = CodingAgents(shells.coding_agents, self._runners, self.side)

    async def is_agent_dead(self) -> bool:
        """See ``Service.is_agent_dead``."""
        return bool(pid := self.side.pid) and not await self.side.ask_or(False, all_alive, [pid])

    async def spared(self) -> set[int]:
        """Returns the runners whose commands go on after their agent's death."""
        sessions = {*self._sessions}
        if spared := {each for each in sessions if await each.is_worth_finishing()}:
            spared |= await _observers_of(spared)
            lost = [each for each in sessions - spared if await self.side.ask(each.processes.has_processes)]
            for each in spared:
                each.note_lost(lost)
        return {each.runner for each in spared}

    async def _runners(self, tokens: Collection[str]) -> tuple[set[int], set[int]]:
        """Returns the runners of some lost runs' commands, and all the others, which go on."""
        own = {each for each in self._sessions if each.token in tokens}
        spared = {each for each in own if await each.is_worth_finishing()}
        lost = {each.runner for each in own - spared - await _observers_of(spared)}
        return lost, {each.runner for each in self._sessions} - lost

    def _innermost_first(self) -> list[CommandSession]:
        return sorted(self._sessions, key=lambda each: not isinstance(each, InnerSession))

    async def note_model_call(
        self, recorder: Recorder, command: CommandSession | None, pid: int, runs: Sequence[Run], body: object
    ) -> None:
        """Makes a process that calls a model for one of some runs part of the agent, if a server has started it.

        Raises:
            CallRefused, StoreError, KeeperLost: the call must not be sent.
        """
        if recorder.gate.system.is_server(pid) or not (command is None or isinstance(command, ChildSession)):
            return
        name, is_marked, line = await self.side.ask(lineage_of, pid)
        server = next((at for at, each in enumerate(line) if recorder.gate.system.is_server(each)), 0)
        is_engine = bool(server) and offers_tools(body)
        for run in runs:
            commands = recorder.steps.commands(run)
            if command is not None:
                await command.note_work(run, has_tools=offers_tools(body), caller=line)
            else:
                await self.coding_agents.watch_caller(line[:server], run, may_be_new=is_engine and not is_marked)
            if not is_engine or run.journal is None:
                continue
            commands.may_be_bypassed |= command is None
            if command is None and not is_marked:  # otherwise the gate has judged its start
                note_engine(recorder.steps.journal(run), await self.side.ask(programs_of, pid))
                await recorder.gate.note(run.token, Use(Verb.STARTED, name, [Fact.ENGINE]))
            if len(runs) > 1 and not commands.shares_engine:
                commands.shares_engine = True
                reason = f"{name} serves several tasks, and the commands that it runs for this one are not known"
                await note_unrecorded(recorder.steps.journal(run), reason)

    async def with_listener(self, port: int) -> CommandSession | None:
        """Returns the command that listens at a loopback port."""
        return await self._find(runner_of_server, port)

    async def with_connection(self, ends: Ends) -> CommandSession | None:
        """Returns the command that has made a connection."""
        return await self._find(runner_of_client, ends)

    async def _find(self, choose: Callable[..., int], address: int | Ends) -> CommandSession | None:
        if not (sessions := {each.runner: each for each in self._innermost_first() if each.runner}):
            return None
        runners = [each.processes for each in sessions.values()]
        return sessions.get(await self.side.ask_or(0, choose, runners, address))

    async def with_path(self, path: str) -> CommandSession | None:
        """Returns the command that serves a Unix socket."""
        for each in self._innermost_first():
            if await self.side.ask(each.processes.serves_path, path):
                return each
        return None

    async def note_request(self, port: int, token: str) -> None:
        """Notes a run's request to a command's server."""
        if (server := await self.with_listener(port)) is not None:
            server.callers.add(token)

    async def serve(self, recorder: Recorder, streams: Streams) -> None:
        """Serves one stand-in, until its command has no process left."""
        with memory.Reservation(accepted=True), suppress(KeeperLost):
            await self._serve(recorder, Frames(streams))

    async def _examine(self, start: Start) -> tuple[Start, Ancestry]:
        paths = start.directory, start.env.get("PATH", ""), start.env.get("TMPDIR", "")
        ancestry, program, temporary = await self.side.ask(
            examine, start.pid, self.shells.directory, start.arguments[0], *paths
        )
        if ancestry is None:
            raise CallRefused("unknown_origin", "the process that has started it cannot be found")
        return start._replace(real_program=program, temporary=temporary), ancestry

    async def _serve(self, recorder: Recorder, frames: Frames) -> None:
        if not (first := await frames.receive()).kind:
            return
        start = Start.of(first.members)
        try:
            start, ancestry = await self._examine(start)
            agent = ancestry.pids
            around = next((each for each in self._innermost_first() if each.runner in agent), None)
            outer = around if isinstance(around, ChildSession) and around.is_agent else None
            plan: Plan | Mapping[str, str | None] = self.shells.plain(start.env)
            proxy_user = start.env.get("DHP_PROXY", "").removeprefix("http://").partition(":")[0]
            if outer is not None:
                plan = await self._inner_plan(recorder, start, agent, outer)
            elif proxy_user in recorder.attribution.foreign:
                plan = self.shells.passed(start.pid, start.env)
            elif agent and around is None:
                plan = await self._plan(recorder, start, ancestry)
        except (CallRefused, StoreError) as error:
            refusal = error if isinstance(error, CallRefused) else journal_unavailable(str(error))
            if refusal.reason == "fenced":
                await recorder.attribution.note_refused_effect([start.token], COMMANDS, refusal.reason)
            frames.send("e", message=f"dhp-sidecar refused this command: {refusal.message}")
            return
        session: CommandSession | None = None
        if isinstance(plan, Plan):
            arguments = self._config, recorder, frames, start, plan, self
            if outer is not None:
                session = InnerSession(outer, *arguments)
            elif plan.variables[CHILD]:
                session = ChildSession(self.coding_agents, *arguments)
            else:
                session = CommandSession(*arguments)
        # It could run unrecorded, or be killed with its orphaned parent.
        if await session.is_orphaned() if session else around is None and await self.is_agent_dead():
            log.info("a command is not started, because its agent has died")
            await frames.receive()
        elif session is None:
            frames.send("p", variables=plan)
        else:
            self._sessions.add(session)
            try:
                await session.serve()
            finally:
                self._sessions.remove(session)

    async def _plan(self, recorder: Recorder, start: Start, ancestry: Ancestry) -> Plan | Mapping[str, str | None]:
        """Returns how to record a command, or the variables with which a program that is none is started."""
        shells, env, steps, ask = self.shells, start.env, recorder.steps, self.side.ask
        program = start.real_program
        hint = start.token.removesuffix("?") or env.get(CODING_AGENT, "")
        is_of_coder = CODING_AGENT in env or ancestry.is_of_coding_agent
        orders = await _orders(recorder, start.token, start)
        runs = recorder.runs_of(hint)
        if not orders and is_coding_agent(start.resolved_arguments):
            self.has_coding_agents = True
            is_published = await ask(is_published_agent, start.resolved_arguments, start.directory, program)
            for run in runs:
                steps.commands(run).may_be_bypassed = True
                await self._note_coding_agent(recorder, run, start, *[Fact.PUBLISHED] * is_published)
            if CODING_AGENT not in env:  # a coding agent's own children end with it, or it with them
                starter = next((each for each in runs if each.token == hint), None)
                await self.coding_agents.watch(start, hint or "0", starter)
                if starter is not None and self._config.saves_files:
                    await saved_sessions.prepare(steps.journal(starter), start, self.side)
            own = {CODING_AGENT: hint or "0", DIRECTORY: shells.directory}
            own |= {FRESH: start.fresh} if start.fresh else {}
            return await ask(shells.intercepting, env, is_coding_agent=True) | own
        is_over = not orders and await recorder.attribution.is_over(start.token or hint)
        if not (orders or (start.token and not is_of_coder)):
            for run in runs if script_of(start.arguments) else ():
                if is_of_coder or (run.uses.unmetered and not recorder.gate.system.is_server(ancestry.pids[0])):
                    await steps.commands(run).note_unordered(steps.journal(run))
            if is_of_coder or recorder.gate.system.is_server(ancestry.pids[0]):
                token = hint if is_run_token(hint) else ""
                await _note_unrecorded(recorder, token, start, *[Fact.UNORDERED] * is_of_coder)
            return shells.plain(env) if is_of_coder else shells.passed(start.pid, env)
        orderer = _orderer(orders, hint, start.directory)
        token = orderer.token if orderer is not None else start.token
        known = next((each for each in (*runs, *orders) if each.token == token.removesuffix("?")), None)
        await self.coding_agents.note_work(env, known)
        if known is not None and known.journal is None:
            history = (await steps.of_run(known)).history
            if is_new_probe(start.arguments, history.unused.values()):
                known.rehearsal.has_warmed_up = True
                return shells.plain(env)
        if known is not None and not await self._records(recorder, known):
            await _note_unrecorded(recorder, known.token, start)
            return shells.plain(env)
        plan = await self._recorded(recorder, start, orders, orderer, is_of_coder=is_of_coder)
        return plan._replace(agent=ancestry.pids, has_no_run=is_over, traces=self._traces and bool(orders))

    async def _inner_plan(
        self, recorder: Recorder, start: Start, ancestors: list[int], outer: ChildSession
    ) -> Plan | Mapping[str, str | None]:
        """Like ``_plan``, inside a command that calls a model. What the model has not ordered is part of that."""
        hint = "" if outer.may_serve_others else outer.token
        words = start.arguments  # a launcher such as nice may precede the shell
        shell = next((at for at in reversed(range(len(words[:_LAUNCHER_WORDS]))) if script_of(words[at:])), 0)
        start = start._replace(arguments=words[shell:], token="")
        if not (orders := await _orders(recorder, hint, start)):
            return self.shells.passed(start.pid, start.env)
        if (orderer := _orderer(orders, hint, start.directory)) is not None:
            await outer.note_work(orderer, has_tools=True)
        plan = await self._recorded(recorder, start, orders, orderer, is_of_coder=True)
        agent = ancestors[: ancestors.index(outer.runner) + 1]
        marker = str(self.shells.coding_agents / str(outer.stand_in))
        return plan._replace(agent=agent, parent=outer.call * (plan.token == outer.token), marker=marker)

    async def _recorded(
        self,
        recorder: Recorder,
        start: Start,
        orders: Mapping[Run, str],
        orderer: Run | None,
        *,
        is_of_coder: bool,
    ) -> Plan:
        env, steps, ask = start.env, recorder.steps, self.side.ask
        order = orders[orderer] if orderer is not None else next(iter(orders.values()), "")
        if orderer is not None:
            await steps.commands(orderer).note_seen(steps.journal(orderer), order)
        named = wrapper_paths(script_of(start.arguments), order) if order else []
        directory = self._config.workspace.relative(start.directory, self.side.directory)
        absent = await ask(files.absent, named) if named else []
        identity = _identity(start, order, absent, directory, is_of_coder=is_of_coder)
        named = await ask(files.resolved, named) if named else []
        variables = self.shells.plain(env) if order or "DHP_PROXY" not in env else self.shells.dormant(env)
        token = orderer.token if orderer is not None else start.token
        return Plan(token, identity, order, named, start.temporary, (), variables, self.observes, has_no_run=False)

    async def _note_coding_agent(self, recorder: Recorder, run: Run, start: Start, *facts: Fact) -> None:
        """Gives the gate the start of a coding agent. Raises as ``_note_unrecorded``."""
        run.processes.coding_directory = start.directory
        name = known_name(start.resolved_arguments)
        if await self.side.ask_as_agent(has_hooks, name, start.arguments, start.directory, start.env):
            await _note(recorder, run.token, Use(Verb.STARTED, f"{name}-hooks"))
        if not self._config.saves_files:
            await _note_unrecorded(recorder, run.token, start, *facts)
            return
        if not await self._new_sessions.covers(recorder.steps.journal(run), start, self.side.pid):
            use = Use(Verb.STARTED, "a coding agent with a saved session", [Fact.PUBLISHED])
            await _note(recorder, run.token, use)
        await _note_unrecorded(recorder, run.token, start, *facts, Fact.NEW_SESSION)

    async def _records(self, recorder: Recorder, run: Run) -> bool:
        """Whether a run's commands are steps. They always are if it has a recording of one."""
        driver = await recorder.steps.of_run(run)
        return COMMANDS in driver.history.targets or driver.facts.policy.sends


async def _orders(recorder: Recorder, token: str, start: Start) -> dict[Run, str]:
    """Returns the runs whose models have ordered a command, each with its text."""
    steps = recorder.steps
    return {
        run: order
        for run in recorder.runs_of(token)
        if (order := await steps.commands(run).order_of(steps.journal(run), start.arguments))
    }


async def _observers_of(spared: set[CommandSession]) -> set[ChildSession]:
    """Kills the lost programs around some commands that go on. Returns them, because their runners must stay."""
    found = {each.outer for each in spared if isinstance(each, InnerSession)} - spared
    for each in found:
        await each.interrupt()
    return found


async def _note_unrecorded(recorder: Recorder, token: str, start: Start, *facts: Fact) -> None:
    """Gives the gate a program that is no step.

    Raises:
        CallRefused: the run is a rehearsal.
    """
    name = known_name(start.resolved_arguments) or Path(start.arguments[0]).name
    await _note(recorder, token, Use(Verb.STARTED, name, facts))


async def _note(recorder: Recorder, token: str, use: Use) -> None:
    if refusal := (await recorder.gate.note(token, use)).get("refused"):
        raise CallRefused("not_recorded", refusal)


def _orderer(runs: Collection[Run], hint: str, directory: str) -> Run | None:
    """Returns the one of the runs that have ordered a command whose it is, if that is certain."""
    inside = [each for each in runs if each.files is not None and each.files.contains(directory)]
    named = [each for each in runs if each.token == hint and not each.token_is_shared]
    return next((each[0] for each in ([*runs], inside, named) if len(each) == 1), None)


def _identity(start: Start, order: str, absent: Sequence[str], directory: str, *, is_of_coder: bool) -> Identity:
    """A coding agent's wrapper varies between its processes. Of another's, only the temporary files do."""
    if is_of_coder or not start.token:
        return Identity(order, [order], directory, start.input_file)
    words = [*start.arguments]
    for path in absent:
        words = [each.replace(path, "FILE") for each in words]
    text = order or script_of(words) or shlex.join(words)
    return Identity(text, [Path(words[0]).name, *words[1:]], directory, start.input_file, start.changed)
