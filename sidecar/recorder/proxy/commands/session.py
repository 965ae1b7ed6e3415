"""The performer of one command: lets its runner go, journals its uses of the world, and replays its result."""

from __future__ import annotations

import asyncio
import logging
import sys
import time
from collections.abc import Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from dataclasses import replace
from typing import NamedTuple, Protocol

from bridge.admission import Admitted, Fact, Policy, Use, Verb, admit
from bridge.calls.identity.keys import Call
from bridge.calls.stored.commands import Result, result_in
from bridge.calls.stored.ledger import CallPhase, content_of, step_of
from bridge.resume.bookkeeping import set_up_by
from bridge.steps.kinds import command
from bridge.steps.kinds.command import PROCESSES, Identity, Reuse, Situation
from bridge.steps.model import Outcome
from bridge.steps.orders import quoted_length
from bridge.steps.records import Recording
from bridge.workspace.tree import escaped
from sidecar.base.config import Config
from sidecar.base.config.options import authority, is_loopback
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.base.util import host
from sidecar.base.util.background import cancel_and_wait, spawn, wait_for_event
from sidecar.host.agent_side import leftovers
from sidecar.host.agent_side.client import AgentSideClient, KeeperLost
from sidecar.host.agent_side.commands import Runner, all_alive
from sidecar.recorder.proxy.commands.frames import Frame, Frames, Start
from sidecar.recorder.proxy.local import Answer, LocalPerformer
from sidecar.recorder.proxy.messages import (
    UpstreamFailed,
)
from sidecar.recorder.proxy.recorder import Recorder
from sidecar.recorder.proxy.steps import LiveStep, OpenStep
from sidecar.recorder.recording.commands import RunCommands, note_unrecorded
from sidecar.recorder.recording.journal import CallJournal, CallRefused, fenced

log = logging.getLogger(__name__)

POLL_S = 0.05
DEATH_NOTICED_S = 0.1
"""After a command's death by a signal, the time for its agent to die as well if both are being killed."""
SETTLE_S = 2.0
IDLE_S, IDLE_SHARE = 15.0, 0.02
SIGNAL_SLACK_MS = 5_000
USES_MAX = 16
"""How many uses of the world are journalled for one command. The first has made it an effect."""
TRACED_CALLS = 50_000
"""Bounds the time that a trace adds to a command."""
_KILLED = -9
_TOO_LARGE = "its output is larger than record.answer_bytes_max"
_USES = {
    "unknown": "it does something that cannot be observed",
    "signal": "it signals another program",
    "started": "it is not observed",
    "untraced": "it is not observed, because {reason}",
    "beside": "a command that is not observed may have used it",
    "released": "it goes on after its turn",
    "outside": "it writes {path}",
    "unsaved": "it writes {path}, which no snapshot has",
    "socket": "it connects to {path}",
    "connection": "it connects to {address}",
}


class Plan(NamedTuple):
    """How a command is recorded.

    Attributes:
        token: its value of ``DHP-Run``, or "".
        order: its text as the model has written it, or "".
        named: the paths that the agent has added to that, without links.
        temporary: the directories in which it may make temporary files.
        agent: the processes whose death abandons it.
        variables: the changes to its environment.
        has_no_run: the run that has started it is over. It is no step, but another run may have asked for it.
        parent: the step of the program that starts it, or 0.
        marker: the file that says that the agent has not signalled that program, or "".
        traces: it is observed through ``hook.commands.tracer``.
    """

    token: str
    identity: Identity
    order: str
    named: Sequence[str]
    temporary: Collection[str]
    agent: Sequence[int]
    variables: Mapping[str, str | None]
    observes: bool
    has_no_run: bool
    parent: int = 0
    marker: str = ""
    traces: bool = False


class Service(Protocol):
    """The agent's other commands.

    Attributes:
        observes: False once a runner has found that the system cannot observe.
    """

    observes: bool
    proxy_port: int
    side: AgentSideClient

    async def is_agent_dead(self) -> bool:
        """Returns whether the agent has died. What is left of it is about to be killed, and starts no command."""
        ...

    async def with_listener(self, port: int) -> CommandSession | None:
        """Returns the command that listens at a loopback port."""
        ...

    async def with_path(self, path: str) -> CommandSession | None:
        """Returns the command that serves a Unix socket."""
        ...


class Progress:
    """The output that a model sees while its command goes on, such as a server's first lines.

    A command's result is replayed in the order of the outcomes. The model calls before it need that output
    earlier.

    Attributes:
        marks: ``Result.progress`` of a live command.
        shown: how many bytes of a recording the stand-in has been given.
    """

    def __init__(self, frames: Frames) -> None:
        self._frames, self.marks, self.shown = frames, list[list[int]](), 0

    def note_prompt(self, output: bytearray, prompt: object, answer: int) -> None:
        """Notes how much of a live command's output is in the prompt that follows an answer."""
        seen = self.marks[-1][1] if self.marks else 0
        if (more := quoted_length(bytes(output[seen:]), prompt)) or not self.marks:
            self.marks.append([answer, seen + more])

    async def play(self, commands: RunCommands, result: Result, output: bytes) -> None:
        """Gives the stand-in each part of a recording once the agent has the answer that preceded it."""
        if result.signalled:
            self._frames.send("w")
        for answer, size in result.progress:
            await commands.answer_given(answer)
            end = 0
            for descriptor, length in result.chunks:
                end = min(end + length, size)
                if end > self.shown:
                    self._frames.send("s", output[self.shown : end], descriptor=descriptor)
                    self.shown = end


class CommandSession(LocalPerformer):
    """One command. It also implements ``recorder.recording.commands.RunningCommand``.

    Attributes:
        runner: the id of the process that runs and observes it, or 0.
        call: its step, or 0 if it has none.
        token: the token of its run, once that is known.
        callers: the tokens of the runs that have called its server. Such a command is not meant to end.
        held: one of its calls waits for its run to stop, so it cannot finish.
        has_served: another command may have changed the state of its server.
    """

    MAY_BE_NEW = True  # an agent's housekeeping differs between its processes

    def __init__(
        self, config: Config, recorder: Recorder, frames: Frames, start: Start, plan: Plan, service: Service
    ) -> None:
        self._config, self._recorder, self._frames, self._service = config, recorder, frames, service
        self._start, self._plan, self._side = start, plan, service.side.pinned()
        self.runner, self.call, self.token, self._is_talked_to = 0, 0, "", False
        self.callers: set[str] = set()
        self.held, self.has_served = asyncio.Event(), False
        self._journal: CallJournal | None = None
        self._step: OpenStep | None = None
        self._root, self._named, self._temporary = start.directory, plan.named, plan.temporary
        self._replies: asyncio.Queue[Frame] = asyncio.Queue()
        self._hung_up, self._went_on, self._answered = asyncio.Event(), asyncio.Event(), asyncio.Event()
        self._output, self._chunks = bytearray(), list[list[int]]()
        self._signalled, self._used_servers = list[int](), set[int]()
        self._began_s, self._model_calls, self._steps, self._uses = 0.0, 0, 0, 0
        self._is_live = self._is_muted = self._is_outside = self._is_observed = False
        self._progress, self._playing = Progress(frames), list[asyncio.Task[None]]()
        self._prompt_step = 0
        self._awaits_kill = self._is_gone = self._has_left_nothing = False
        self._asking = asyncio.Lock()
        self._asks_again = False  # the answer to the last use holds only for its path
        self._busy: tuple[float, float] | None = None  # its CPU time when it was last seen at work, and when
        self._has_ended = self._is_stopped = self._is_released = self._has_left_processes = False

    @property
    def may_serve_others(self) -> bool:
        """Whether it may be a worker: the agent writes to it, another run calls it, or its turn has ended."""
        return self._is_talked_to or self._is_released or bool(self.callers - {self.token})

    @property
    def starter(self) -> str:
        """The token with which it was started, or "". Unlike ``token``, that may be another run's."""
        return self._plan.token.removesuffix("?")

    @property
    def _is_canceled(self) -> bool:
        """Whether its task will not run again, so that nothing needs to be journalled."""
        journal = self._journal.run.journal if self._journal else None
        return journal is not None and bool(journal.handoff.cancel or journal.handoff.terminal)

    async def serve(self) -> None:
        """Answers the command, and returns when it has no process left."""
        plan, start, reading = self._plan, self._start, spawn(self._read())
        try:
            context, shown = self._recorder.parser.context(), self._config.stores_requests
            call = replace(
                command.identify(plan.identity, start.env, start.fresh, context, shown=shown), parent=plan.parent
            )
            request = self.request(call, plan.token, command.body_of(plan.identity), self._hung_up)
            try:
                await (request.forward() if plan.has_no_run else self._recorder.answer(request))
            except (UpstreamFailed, ConnectionError):
                kind = "d" if self._has_ended and self._is_canceled else "e"
                self._frames.send(kind, message=f"dhp-sidecar: {fenced().message}")
            self._answered.set()
            await reading
        finally:
            await cancel_and_wait(reading, *self._playing)
            if self._journal is not None:
                commands = self._recorder.steps.commands(self._journal.run)
                commands.running.discard(self)
                if self._has_left_processes or (self.has_served and self._has_ended and self._signalled):
                    commands.note_ended(self.call)

    async def _read(self) -> None:
        asking: asyncio.Task[None] | None = None
        try:
            while (frame := await self._frames.receive()).kind:
                if frame.kind == "u":
                    asking = spawn(self._answer_use(frame.members))
                elif frame.kind == "o":
                    self._note_output(frame.members["descriptor"], frame.payload)
                elif frame.kind == "t":
                    self._is_talked_to = frame.members["is_open"]
                elif frame.kind == "n":
                    self._note_signal()
                elif frame.kind == "l":
                    self._note_late_output()
                else:
                    self._steps = self._recorder.steps.commands(self._journal.run).steps if self._journal else 0
                    self._replies.put_nowait(frame)
        finally:
            self._replies.put_nowait(Frame("", {}))
            self._is_gone = True
            if not (self._is_live or self._awaits_kill):
                self._hung_up.set()
        if asking is not None:
            await asking

    def _note_output(self, descriptor: int, data: bytes) -> None:
        self._output += data
        if self._chunks and self._chunks[-1][0] == descriptor and [len(self._chunks)] != self._signalled[:1]:
            self._chunks[-1][1] += len(data)
        else:
            self._chunks.append([descriptor, len(data)])

    def _note_signal(self) -> None:
        waited_ms = int((time.monotonic() - self._began_s) * 1000)
        self._signalled = self._signalled or [len(self._chunks), 2 * waited_ms + SIGNAL_SLACK_MS]

    def _note_late_output(self) -> None:
        """An agent that has made another step since the command's end has not waited for this output."""
        journal = self._journal
        if journal is not None and self._recorder.steps.commands(journal.run).steps == self._steps:
            with suppress(CallRefused):
                journal.append({"phase": CallPhase.LEFT, "call": 0, "late": [self.call]})

    # --- processes --------------------------------------------------------------------------------------------

    @property
    def processes(self) -> Runner:
        """The command's processes, for calls on the agent's side."""
        return Runner(self.runner, self._side.user.uid)

    async def _is_abandoned(self) -> bool:
        return not await self._side.ask_or(False, all_alive, self._plan.agent)

    async def is_orphaned(self) -> bool:
        """Returns whether it must not start, because it would be killed with what is left of its agent."""
        return await self._service.is_agent_dead()

    async def is_worth_finishing(self) -> bool:
        """Returns whether the command goes on for a re-run if its run is lost.

        One that the agent has not waited for may never end. It is given time only to avoid a review, and a server
        is given none.
        """
        journal = self._journal
        if journal is None or not self._is_live or self._is_stopped:
            return False
        if self._answered.is_set() or self._is_talked_to or self.callers:
            return False
        commands = self._recorder.steps.commands(journal.run)
        if commands.model_calls > self._model_calls and not self._uses:
            return False
        if (used_s := await self._side.ask_or(None, self.processes.server_cpu_s)) is None:
            return True
        return self._is_waited_for() and not self._is_idle(used_s)  # a server, or the tests of one

    def _is_waited_for(self) -> bool:
        return self._journal is not None and self._recorder.steps.commands(self._journal.run).steps == self._steps

    def _is_idle(self, used_s: float) -> bool:
        """Whether the command has used next to no CPU time for ``IDLE_S``, in which this is asked often."""
        now_s = time.monotonic()
        if self._busy is None or abs(used_s - self._busy[0]) > IDLE_S * IDLE_SHARE:
            self._busy = used_s, now_s
        return now_s - self._busy[1] > IDLE_S

    def note_lost(self, others: Iterable[CommandSession]) -> None:
        """Notes that other commands are killed with the agent. This one's result may be due to that."""
        self._used_servers |= {each.call for each in others if each.token == self.token and each.runner}

    async def _kill(self) -> None:
        await self._side.ask_or(None, self.processes.kill)

    # --- uses of the world ------------------------------------------------------------------------------------

    async def _answer_use(self, use: Json) -> None:
        """Lets the runner go on once a use is journalled, or ends the command."""
        if use["use"] == "started":
            self.runner, self._is_observed = use["pid"], use["is_observed"]
            if await self.is_orphaned():  # the runner was not known in time to be spared
                self.runner, self._is_stopped = 0, True
                return
            self._service.observes &= self._is_observed or bool(self._plan.marker)
        self._is_observed &= use["use"] != "untraced"
        self._asks_again = False
        is_allowed = await self._allows(use)
        if is_allowed and use["use"] in ("started", "untraced"):
            await self._check_for_unobserved_commands()
        if is_allowed or (self._is_muted and self._plan.traces):  # the tracer must collect what has been killed
            self._frames.send("y", again=self._asks_again)

    async def _check_for_unobserved_commands(self) -> None:
        """Makes the run's traced commands effects if another is not observed. It may change a server's state."""
        running = self._recorder.steps.commands(self._journal.run).running if self._journal else ()
        sessions = [each for each in running if isinstance(each, CommandSession)]
        if any(each.is_at_work(is_observed=False) for each in sessions):
            for each in sessions:
                await each.note_unseen_client()

    def is_at_work(self, *, is_observed: bool) -> bool:
        """Returns whether it has processes that are observed, or that are not."""
        has_processes = bool(self.runner) and (self._has_left_processes or not self._has_ended)
        return has_processes and self._is_observed == is_observed

    async def note_unseen_client(self) -> None:
        """Makes this command an effect if it is being traced, because an unobserved one may call its server."""
        if self._plan.traces and self.is_at_work(is_observed=True):
            await self._allows({"use": "beside"})

    async def _allows(self, use: Json) -> bool:
        try:
            async with self._asking:
                if text := await self._effect_of(use):
                    await self._escalate(text)
        except (CallRefused, StoreError, ConnectionError) as error:
            self._is_stopped = not self._is_muted
            await self._kill()
            if self._is_stopped:
                self._frames.send("e", message=f"dhp-sidecar stopped this command: {error}")
            return False
        return True

    async def _effect_of(self, use: Json) -> str:
        """Returns a use in words if a second run of the command could repeat an effect by it, or else ""."""
        kind, address = use["use"], authority(use.get("host", ""), use.get("port", 0))
        if (kind == "started" and self._is_observed) or await self._is_own(use):
            return ""
        self._is_outside |= kind != "unsaved"
        declared = self._config.record.rules().repeatable
        is_declared = command.is_declared(self._plan.identity.text, declared) or (
            kind == "connection" and not {address, use["host"]}.isdisjoint(declared)
        )
        is_write = kind in ("outside", "unsaved")
        if kind == "unsaved" and self._is_muted:  # it runs again for just these files
            return ""
        may_write_again = is_write and not (self._config.saves_files or self._config.guards_repeats)
        facts = [*[Fact.REPEATABLE] * is_declared, *[Fact.NO_WORKSPACE] * may_write_again]
        target = address if kind == "connection" else escaped(use.get("path", self._root))
        made = Use(Verb.WROTE if is_write else Verb.USED, target, [Fact.STEP, *facts])
        if admit(made, Policy()) is not Admitted.STEP:
            await self._recorder.gate.note(self.token, made)
            return ""
        return _USES[kind].format(path=escaped(use.get("path", "")), address=address, reason=use.get("reason"))

    async def _is_own(self, use: Json) -> bool:
        """Whether a connection goes to the command's own server."""
        if use["use"] == "socket":
            return self._note_used(await self._service.with_path(use["path"]))
        if use["use"] != "connection" or not (is_loopback(use["host"]) or use["host"] in ("0.0.0.0", "::")):  # noqa: S104
            return False
        return await self.note_server(use["port"])

    async def note_unrecorded(self, host: str, port: int) -> None:
        """Returns once a connection that the proxy makes for the command, and does not record, is journalled.

        Raises:
            ConnectionError: the command has been stopped instead.
        """
        if not await self._allows({"use": "connection", "host": host, "port": port}):
            raise ConnectionResetError("the command has been stopped")

    async def note_server(self, port: int) -> bool:
        """Notes that the command may change the state of a loopback server. Returns whether that is its own."""
        return self._note_used(await self._service.with_listener(port))

    def _note_used(self, server: CommandSession | None) -> bool:
        if server is not None and server is not self:
            server.has_served = True
            self._used_servers.add(server.call if server.token == self.token else 0)
        return server is self

    async def _escalate(self, use: str) -> None:
        self._uses += 1
        if self._is_muted:
            raise CallRefused("in_review", f"it was run again only for its files, but {use}")
        if self._is_released or self._is_canceled or self._uses > USES_MAX:
            return
        if self._step is not None:
            await self._step.escalate(use)
            if self._has_left_processes:
                await self._note_lasting()
        elif self._uses == 1:
            for run in (each for each in self._recorder.runs_of("") if each.is_wanted):
                await note_unrecorded(self._recorder.steps.journal(run), f"it may be this task's, and {use}")

    # --- running ----------------------------------------------------------------------------------------------

    def on_sent(self, live: LiveStep, intent: Json) -> None:
        step, live.step.recording = live.step, live.recording
        if not (self._plan.observes or self._plan.traces or step.run.uses.round) and step.journal.ledger:
            intent |= set_up_by(self._start.directory, step.journal.ledger.outside)
        self._step, self._journal, self.call, self.token = step, step.journal, live.recording.call, step.run.token
        commands = self._recorder.steps.commands(step.run)
        commands.running.add(self)
        commands.note_begun(self._plan.order)
        self._model_calls, self._steps = commands.model_calls, commands.steps

    async def _start_runner(self, journal: CallJournal | None) -> None:
        files, plan = journal.run.files if journal else None, self._plan
        self._root = await files.root() if files else self._root
        places = command.places(self._root, files.exclusions() if files else None, self._temporary, self._named)
        self._frames.send(
            "g", agent=plan.agent, variables=plan.variables, observes=plan.observes, places=places,
            bytes_max=self._config.record.answer_bytes_max, is_muted=self._is_muted,
            proxy_port=self._service.proxy_port, marker=plan.marker,
            traced_calls=(sys.maxsize if self._is_muted else TRACED_CALLS) if plan.traces else 0,
        )  # fmt: skip

    async def run_in_agent(self) -> Answer:
        times = await self._side.ask_or([], leftovers.times_of, self._named) if self._named else []
        if self._is_gone:
            raise UpstreamFailed("the command's stand-in is gone", sent=False)
        self._is_live, self._began_s = True, time.monotonic()
        await self._start_runner(self._journal)
        end = await self._end()
        status, marks = end.get("status", _KILLED), self._progress.marks
        if marks and Result(status).may_be_interrupted and not self._has_company:
            self._note_signal()  # the agent has ended its job's processes one by one
        result = Result(status, self._chunks, end.get("input", {}), self._signalled, progress=marks)
        if result.may_be_interrupted and not self._is_released:
            await wait_for_event(self._went_on, DEATH_NOTICED_S)
        self._is_stopped |= self.held.is_set()  # it may have given that call up, which is not its result
        if (is_abandoned := await self._is_abandoned()) or not end:
            await self._kill()
        if not end or self._is_stopped or (is_abandoned and result.may_be_interrupted):
            raise UpstreamFailed("the command was interrupted", sent=True)
        self._has_ended, self._has_left_processes = True, end.get("is_running", False) and not is_abandoned
        try:
            result, content = await self._with_leftovers(result, end, times)
        except KeeperLost:
            raise UpstreamFailed("the command was interrupted", sent=True) from None
        self._note_result(result)
        await self._note_costs(result)
        self._has_left_nothing = result.has_left_nothing
        await memory.reserve(memory.ANSWER_COPIES * len(self._output))
        body, self._output = result.body(bytes(self._output) + content), bytearray()
        if self._journal is not None:
            self._recorder.steps.commands(self._journal.run).track(self.call, self._root, result.left)
        is_large = len(body) > self._config.record.answer_bytes_max
        return Answer(body, command.CONTENT_TYPE, omitted=_TOO_LARGE if is_large else "")

    def members_of(self, call: Call, answer: Answer, *, has_secret: bool) -> tuple[Json, Json]:
        public, private = super().members_of(call, answer, has_secret=has_secret)
        return public | ({"left_nothing": True} if self._has_left_nothing else {}), private

    async def confirm(self) -> None:
        await self._track_left_out()
        self._frames.send("d")

    async def refuse(self, refusal: CallRefused) -> None:
        """See ``Performer.refuse``. A command that has run keeps its own result."""
        if self._is_live:
            await self.confirm()
        else:
            self._frames.send("e", message=refusal.error["message"].replace("this call", "this command"))

    def _note_result(self, result: Result) -> None:
        """Is told of the live or the replayed result."""

    async def _note_costs(self, result: Result) -> None:
        """Tells the gate what would keep a re-run from simply replaying this command; see ``command.reuse``."""
        if self._journal is None:
            return
        if result.servers or (result.is_running and self._uses):
            await self._note_lasting()
        if result.saved or command.is_declared(self._plan.identity.text, self._config.record.rules().repeatable):
            return
        if not self._is_observed:
            await self._recorder.gate.note(self.token, Use(Verb.STARTED, "commands", [Fact.UNOBSERVED]))

    async def _note_lasting(self) -> None:
        """Tells the gate of an effect that depends on a process which a kill would end."""
        await self._recorder.gate.note(self.token, Use(Verb.STARTED, step_of(self.call), [Fact.LEFT_RUNNING]))

    async def _end(self) -> Json:
        """Returns the members of the frame ``r``, or none if the command must be interrupted."""
        while not self._is_released:
            with suppress(TimeoutError):
                async with asyncio.timeout(POLL_S):
                    frame = await self._replies.get()
                if not frame.kind:  # the agent has killed the runner with the command
                    self._note_signal()
                return frame.members or {"status": _KILLED, "has_more": True}
            if await self._must_end():
                return {}
        self._note_signal()
        return {"status": _KILLED, "is_running": True, "has_more": True}

    async def _must_end(self) -> bool:
        run = self._journal.run if self._journal else None
        if run is None or not run.is_wanted:
            return (run is not None and run.halting) or await self._is_abandoned()
        is_held = self.held.is_set() or (self._step is not None and self._step.is_held)
        return run.halting and (is_held or not await self.is_worth_finishing())

    async def _with_leftovers(self, result: Result, end: Json, times: Sequence[int]) -> tuple[Result, bytes]:
        ask, scratch = self._side.ask_as_agent, end.get("scratch", ())
        has_files = scratch or self._named
        files, content, stored = (
            await ask(leftovers.collect, scratch, self._named, times) if has_files else ([], b"", ())
        )
        saved, written = self._config.saves_files, [each for each in end.get("written", ()) if each not in stored]
        left = await ask(leftovers.listed, written, self._root, has_workspace=saved) if written else []
        return result._replace(
            files=files, left=left, saved=saved,
            has_more=end.get("has_more", False) or not self._is_observed,
            is_running=end.get("is_running", False),
            servers=sorted(self._used_servers), is_outside=self._is_outside,
            host="" if self._is_observed else self._host,
        ), content  # fmt: skip

    @property
    def _has_company(self) -> bool:
        """Whether the agent has begun a step since its last model call. That may be what ends this command."""
        journal = self._journal
        return journal is not None and self._recorder.steps.commands(journal.run).steps > self._prompt_step

    def note_prompt(self, prompt: object, answer: int) -> None:
        """See ``RunningCommand.note_prompt``."""
        if self._journal is not None and not self._has_ended:
            self._prompt_step = self._recorder.steps.commands(self._journal.run).steps
            self._progress.note_prompt(self._output, prompt, answer)

    async def settle(self) -> None:
        """See ``RunningCommand.settle``."""
        if self._uses and not self._has_ended and (self._is_talked_to or self.callers or self._progress.marks):
            await self._note_lasting()
        if self._signalled and not self._went_on.is_set():
            self._went_on.set()
            await wait_for_event(self._answered, SETTLE_S)

    async def release(self, *, is_question: bool) -> None:
        """See ``RunningCommand.release``. What the processes do between two turns cannot be journalled."""
        await self.settle()
        if is_question and not (self._has_ended and not self._has_left_processes):
            await self._escalate(_USES["released"])
        self._is_released = True
        await self._answered.wait()

    # --- recordings -------------------------------------------------------------------------------------------

    def on_matched(self, step: OpenStep, recording: Recording) -> None:
        self._playing.append(spawn(self._play_progress(step.journal, recording)))

    async def _play_progress(self, journal: CallJournal, recording: Recording) -> None:
        with suppress(CallRefused, StoreError):
            result, output, _ = result_in(await journal.read(recording.answer_at)) or (Result(), b"", b"")
            may_run_again = result.is_running or result.servers or journal.run.has_diverged or not result.saved
            if result.progress and not (may_run_again and journal.run.journal is not None):
                self._awaits_kill = bool(result.signalled)
                await self._progress.play(self._recorder.steps.commands(journal.run), result, output)

    async def load(self, step: OpenStep, recording: Recording) -> Json | None:
        """See ``Performer.load``. An operator's word on a command that has ended keeps its status and output."""
        is_taken_as_done = recording.result and recording.result["result"] is None and recording.refused_at
        if is_taken_as_done and (ended := result_in(await step.journal.read(recording.refused_at))):
            step.stored = command.given(*ended[:2])
        await cancel_and_wait(*self._playing)
        try:
            step.use = await self._objection(step.journal, recording, step.stored)
        except KeeperLost:
            raise fenced() from None
        if not step.use:
            return await super().load(step, recording)
        ended = result_in(step.stored)
        step.held_members = {"status": ended[0].status} if ended and not ended[0].may_be_interrupted else {}
        return None

    async def _objection(self, journal: CallJournal, recording: Recording, stored: Json) -> str:
        """Restores what a command has left. Returns why its recording cannot be used, or ""."""
        commands = self._recorder.steps.commands(journal.run)
        if "given" in stored:
            commands.note_begun(self._plan.order)
            return ""
        result, _, content = Result.parse(content_of(stored))
        if (files := journal.run.files) is not None:  # the observer took these paths for saved ones
            result = result._replace(left=[*result.left, *files.left_by(recording.call)])
        commands.named.update(self._named, (each[0] for each in result.files if isinstance(each[0], str)))
        if result.input and not self._is_gone:
            self._frames.send("i", **result.input)
            if (await self._replies.get()).members.get("digest") != result.input["digest"]:
                return "its input differs"
        action, reason = command.reuse(result, now := await self._situation(journal, recording, result))
        if action is Reuse.RESTORE and (
            self._is_gone or await self._run_muted(journal, recording) != result.status
        ):
            action = Reuse.DISCARD
        if action is not Reuse.DISCARD:
            try:
                written = await self._side.ask_as_agent(
                    leftovers.restore, result.files, content, self._named, self._temporary
                )
                commands.rewritten.update(written)
            except KeeperLost:
                raise
            except OSError as error:
                if now.sends:
                    action, reason = Reuse.DISCARD, f"{escaped(error.filename or 'a file')} cannot be written"
        if action is not Reuse.REPLAY:
            task, owned = journal.run.task, journal.run.journal
            log.info(
                "task %s: %s is not simply replayed: %s", task, step_of(recording.call), reason,
                extra={"task": task, "fence": owned.handoff.fence.n if owned else 0},
            )  # fmt: skip
        if action is Reuse.DISCARD:
            await self._forget_failed_calls(journal, recording, result)
            return reason
        commands.note_begun(self._plan.order)
        return ""

    async def _forget_failed_calls(self, journal: CallJournal, recording: Recording, result: Result) -> None:
        """Has a command try its failed calls again, if they may have failed because its server was killed."""
        if not result.servers:
            return
        history = (await self._recorder.steps.of(journal)).history
        failed = (each for each in history.unused.values() if each.parent == recording.call and not each.answer_at)
        history.outdate(
            [each.call for each in failed if each.outcome is Outcome.FAILED or not each.effect.guarded]
        )

    async def _situation(self, journal: CallJournal, recording: Recording, result: Result) -> Situation:
        run, steps, call = journal.run, self._recorder.steps, recording.call
        self._root = await run.files.root() if run.files else self._root
        needs_notes = result.left or result.is_running or result.servers
        gone, late = await steps.commands(run).notes(journal) if needs_notes else ((), ())
        left = [each for each in result.left if (call, each[0]) not in gone]
        commands, driver = steps.commands(run), await steps.of(journal)
        writes_again = not result.saved and await commands.writes_again(journal)
        missing = await self._side.ask(
            leftovers.missing, left, self._root, {*commands.rewritten}, exactly=writes_again
        )
        missing += [each[0] for each in left if commands.has_rewritten_more and not each[0].startswith("/")]
        commands.track(call, self._root, present := [path for path in left if path[0] not in missing])
        servers = [*result.servers, *[call] * result.is_running]
        return Situation(
            driver.facts.policy.sends,
            run.has_diverged and not (run.files is not None and await run.files.are_as_before(call)),
            missing, any((each, PROCESSES) not in gone for each in servers), call in late, self._host,
            writes_again, has_some_files=any(time_ns > leftovers.DIRECTORY for _, time_ns in present),
        )  # fmt: skip

    async def _run_muted(self, journal: CallJournal, recording: Recording) -> int | None:
        """Runs the command again without the agent seeing it, and returns its status."""
        self._is_muted, self.call, self.token = True, recording.call, journal.run.token
        async with journal.run.files.undoing() if journal.run.files else nullcontext():
            await self._start_runner(journal)
            if (end := await self._replies.get()).kind == "r":
                await self._kill()
                self._frames.send("d")
                await self._replies.get()
        self._is_muted = self._is_talked_to = self._is_outside = False
        self.runner = self._uses = 0
        commands = self._recorder.steps.commands(journal.run)
        commands.rewritten.update(end.members.get("written", ()))
        commands.has_rewritten_more |= end.members.get("has_more", True)
        return end.members.get("status")

    async def _track_left_out(self) -> None:
        """Watches the files that the run's commands have written, and that a snapshot has just left out."""
        if self._journal is not None and (run := self._journal.run).files is not None:
            for call, left in (await run.files.newly_left()).items():
                self._recorder.steps.commands(run).track(call, self._root, left)

    async def replay_answer(self, answer: Answer) -> None:
        result, output, _ = Result.parse(answer.content)
        self._note_result(result)
        self._frames.send("a", output, **result._asdict(), shown=self._progress.shown)
        if (await self._replies.get()).kind != "k" and not self._awaits_kill:
            raise ConnectionResetError("the command's stand-in is gone")
        asyncio.get_running_loop().call_soon(self._frames.send, "d")  # after the machine has noted it

    @property
    def _host(self) -> str:
        """Names the place where an unobserved command has left its files."""
        return f"{host.boot_id()}/{host.network_id()}{self._side.container}"
