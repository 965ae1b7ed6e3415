"""A program that the agent has started, and that turns out to call a model.

It stays one observed step, so it is replayed whole if it has finished, and needs a review if it is interrupted
after an effect of its own. Otherwise a re-run starts it again, and replays the calls and commands inside it.
"""

from __future__ import annotations

import asyncio
import re
import signal
from collections.abc import Sequence
from contextlib import suppress
from hashlib import sha256
from itertools import takewhile
from pathlib import Path
from typing import Any

from bridge.admission import Fact, Use, Verb
from bridge.calls.identity.keys import Effect
from bridge.calls.services.coding_agents import name_of, program_of
from bridge.calls.services.own_files import names_of, own_directory, session_root
from bridge.calls.stored.commands import Result
from bridge.calls.stored.ledger import CallPhase
from bridge.steps.kinds.command import is_declared
from bridge.steps.orders import names_session, script_of
from bridge.workspace.tree import escaped, unescaped
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.host.agent_side.coding_agents import programs_of
from sidecar.host.agent_side.shells import CHILD, set_intercepting
from sidecar.recorder.proxy.commands.coding_agents import CodingAgents
from sidecar.recorder.proxy.commands.saved_sessions import SessionFiles
from sidecar.recorder.proxy.commands.session import DEATH_NOTICED_S, POLL_S, CommandSession
from sidecar.recorder.proxy.steps import OpenStep
from sidecar.recorder.recording.commands import note_unrecorded
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.agent_state.runs import Run, caller_held

_MAY_KILL = re.compile(r"kill|timeout|[ur]limit")


def _key_of(programs: Sequence[str], script: str = "") -> str:
    return sha256(ascii([*programs[-1:], script]).encode()).hexdigest()[:16]


def note_engine(journal: CallJournal, programs: Sequence[str]) -> None:
    """Journals an engine that no task has started, because a re-run may start it. Raises ``CallRefused``."""
    if journal.ledger is None or _key_of(programs) not in journal.ledger.coding_agents:
        journal.append({"phase": CallPhase.AGENT, "call": 0, "program": _key_of(programs)})


class ChildSession(CommandSession):
    """A command that no model has ordered. The further arguments are those of ``CommandSession``.

    Attributes:
        is_agent: it has called a model, so the commands that the model orders are steps.
        stand_in: the process id of its stand-in.
        inner: those commands, for as long as they have processes.
        written, has_written_more: the paths outside the snapshots that they have written.
    """

    def __init__(self, watcher: CodingAgents, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.is_agent = self.has_written_more = self._is_watched = self._is_in_dialogue = False
        self.inner: set[InnerSession] = set()
        self.written: list[str] = []
        start, self._watcher, self.stand_in = self._start, watcher, self._start.pid
        programs = self._programs = [program_of(each) for each in (start.arguments, start.resolved_arguments)]
        self._name, self._names, self._writers = name_of(programs[0])[:80], names_of(programs), set[int]()
        self._key = _key_of(programs, script_of(start.arguments))
        self._has_tools = False  # its model has, so it is a coding agent and its own files are no effects
        self._doubtful_uses = 0  # among ``_uses``, the write to those files before that was known
        self._first_writes: dict[bool, str] = {}  # by whether a coding agent may repeat it
        self._directories: set[str] = set()  # that hold those files
        self._served: set[tuple[str, bool]] = set()
        self._sessions: SessionFiles | None = None
        self._process, self._first_step = watcher.process(start.pid), 0

    async def serve(self) -> None:
        try:
            await super().serve()
        finally:
            if self.runner and not self._is_watched:
                await self._side.ask_or(None, self._process.forget)
            elif self._is_released:
                self._watcher.leave_to_hook(self.stand_in)
            else:
                await self._watcher.forget(self.stand_in)
            if self.is_agent:
                await self._side.ask_or(None, set_intercepting, self._plan.variables[CHILD] or "", is_on=False)

    # --- becoming part of the agent ---------------------------------------------------------------------------

    async def note_work(self, run: Run, *, has_tools: bool, caller: Sequence[int] = ()) -> None:
        """Notes that it calls a model or starts an ordered command for a run. See ``watch_caller``.

        Raises:
            CallRefused, StoreError, KeeperLost: it must not go on.
        """
        if self._is_muted or not self.call or (self._has_ended and not self._is_released):
            return
        async with self._asking:
            if not self.is_agent:
                await self._settle_names(caller)
                await self._side.ask_as_agent(set_intercepting, self._plan.variables[CHILD] or "", is_on=True)
                await self._watch(run)
                self.is_agent = self._is_outside = True  # a run only for its files would use up its recordings
            await self._watcher.watch_caller(caller, run, may_be_new=False)
            self._has_tools |= has_tools
            if (run.token, self._has_tools) not in self._served:
                await self._announce(run)
                self._served.add((run.token, self._has_tools))
            if caller and run.token == self.token:
                self._model_calls += 1
            if self._sessions is not None and not self._has_ended:
                await self._sessions.commit()

    async def _settle_names(self, caller: Sequence[int]) -> None:
        """Keeps only the names of the model's caller. A wrapper's other programs have had effects."""
        self._names = names_of(self._programs)
        for pid in takewhile(lambda each: each != self.runner, caller):
            self._names |= names_of(await self._side.ask(programs_of, pid))
        if not all(map(self._own_directory, self._directories)):
            self._doubtful_uses = 0

    def _own_directory(self, path: str) -> str:
        found = own_directory(path, self._names, self._start.env, self._temporary)
        return "" if f"{self._root}/".startswith(f"{found}/") else found

    async def _watch(self, run: Run) -> None:
        if not (self._signalled or self._is_watched):
            self._is_watched = True
            await self._watcher.watch_child(self.stand_in, run, self.interrupt, is_observed=self._is_observed)

    async def _announce(self, run: Run) -> None:
        """Commits the ``agent`` entry. A run that has not started the program has no step for it."""
        journal, is_own = self._recorder.steps.journal(run), run.token == self.token and not self._is_released
        if run.journal is None:
            return
        entry: Json = {"phase": CallPhase.AGENT, "call": self.call * is_own}
        entry |= {"program": self._key} if self._has_tools else {}
        if withdraws := self._has_tools and self._uses == self._doubtful_uses > 0:
            entry["withdraws"], self._uses, self._doubtful_uses = True, 0, 0
        await journal.committed(journal.append(entry))
        if is_own and self._step is not None:
            self._note_agent(self._step, withdraws=withdraws)
        elif self._has_tools and self._uses:  # the observer reports each use only once
            await note_unrecorded(journal, f"{self._name} works for it, and has effects that are not recorded")
        self._is_in_dialogue |= self._is_talked_to
        if self._has_tools and not is_own:
            await self._recorder.gate.note(run.token, Use(Verb.STARTED, self._name, [Fact.ENGINE]))

    def _note_agent(self, step: OpenStep, *, withdraws: bool) -> None:
        """Makes the steps inside this one the agent's own. If it ``withdraws``, it is repeatable again."""
        step.driver.commands.agents.add(self.call)
        if withdraws and step.recording is not None:
            step.recording.effect = Effect.REPEATABLE
        if step.files is not None:
            step.files.note_agent(step.call)

    # --- its uses of the world --------------------------------------------------------------------------------

    async def _recognize(self, key: str) -> None:
        if (journal := self._journal) and journal.ledger is not None and key in journal.ledger.coding_agents:
            self._has_tools = True
            await self._watch(journal.run)

    async def _begin(self, journal: CallJournal) -> None:
        """Applies what earlier runs have found out about the program, before it starts."""
        self._first_step = self._steps
        await self._side.ask_as_agent(self._process.watch)  # the hook removes this mark before it sends a signal
        await self._recognize(self._key)
        arguments = self._start.arguments
        if self._config.saves_files and names_session(script_of(arguments).split() or arguments):
            self._sessions = SessionFiles(journal, self.call, self._start.env.get("HOME", "/"), self._side)
            caller_held.set(self.held)
            await self._sessions.rewind()

    async def _effect_of(self, use: Json) -> str:
        if use["use"] == "started" and self._journal is not None:
            await self._begin(self._journal)
        if use["use"] not in ("outside", "unsaved") or self._is_muted:
            return await super()._effect_of(use)
        path = use["path"]
        if not self.is_agent and (pid := use.get("pid")) and pid not in self._writers:  # below a wrapper
            self._writers.add(pid)
            self._names |= names_of(programs := await self._side.ask(programs_of, pid))
            await self._recognize(_key_of(programs))
        if f"{path}/".startswith(f"{self._root}/"):
            self._first_writes.setdefault(True, path)
            return await super()._effect_of(use)
        if self._has_tools and any(each.files and each.files.contains(path) for each in self._working_for()):
            self._asks_again = True
            return ""
        if not (directory := self._own_directory(path)):
            self._first_writes.setdefault(False, path)
            return await super()._effect_of(use)
        self._first_writes.setdefault(True, path)
        self._directories.add(directory)
        self._asks_again = self._is_outside = True
        if self._sessions is not None and not self._has_ended and (root := session_root(path, directory)):
            await self._sessions.before_write(root, path)
        if self._has_tools:
            await self._recorder.gate.note(self.token, Use(Verb.WROTE, directory, [Fact.UNORDERED]))
        elif not self._doubtful_uses and (text := await super()._effect_of(use)):
            self._doubtful_uses = 1
            return text
        return ""

    def _working_for(self) -> list[Run]:
        runs = self._recorder.runs_of("")
        return [each for each in runs if (each.token, True) in self._served and each.is_wanted]

    async def _escalate(self, use: str) -> None:
        await super()._escalate(use)
        for run in self._working_for():
            if self._is_released or run.token != self.token:
                await note_unrecorded(self._recorder.steps.journal(run), f"{self._name} works for it, and {use}")

    async def _note_costs(self, result: Result) -> None:
        await super()._note_costs(result)
        if self._has_tools and (self._is_released or (self._is_in_dialogue and result.input.get("bytes"))):
            await self._recorder.gate.note(self.token, Use(Verb.STARTED, self._name, [Fact.ENGINE]))

    # --- its end ----------------------------------------------------------------------------------------------

    @property
    def is_interrupted(self) -> bool:
        """Whether its processes are being killed."""
        return self._is_stopped

    def note_prompt(self, prompt: object, answer: int) -> None:
        """See ``RunningCommand.note_prompt``. Its own prompts do not make it a background job."""
        if not self.is_agent:
            super().note_prompt(prompt, answer)

    def _is_waited_for(self) -> bool:
        return self.is_agent or super()._is_waited_for()

    async def interrupt(self) -> None:
        """Kills the program. Its runner stays to observe the commands that are finished for a re-run."""
        self._is_stopped = True
        await self._kill()

    async def _kill(self) -> None:
        spared = [each.runner for each in [*self.inner] if await each.is_worth_finishing()]
        await self._side.ask_or(None, self.processes.kill, spared)

    async def _must_end(self) -> bool:
        if not self.may_serve_others and any(each.held.is_set() for each in self.inner):
            self.held.set()
        return await super()._must_end()

    async def _end(self) -> Json:
        end = await super()._end()
        if self.is_agent and self._uses:
            await self._recorder.gate.note(self.token, Use(Verb.STARTED, self._name, [Fact.OWN_EFFECT]))
        if self._is_released or not (self.is_agent or self._has_tools or await self._watch_if_killed(end)):
            return end
        if end:
            await self._watcher.note_child_ended(self.stand_in, end["status"])
        if not end or self._is_stopped:
            await self.interrupt()
            await self._guard_unsaved_writes()
        if self._sessions is not None:
            with suppress(CallRefused, StoreError, ConnectionError):  # a re-run then finds them changed
                await self._sessions.commit()
        while self._is_stopped and any(each.is_open for each in self.inner):  # noqa: ASYNC110
            await asyncio.sleep(POLL_S)
        has_more = end.get("has_more", False) or self.has_written_more
        return end and end | {"written": [*end.get("written", ()), *self.written], "has_more": has_more}

    async def _watch_if_killed(self, end: Json) -> bool:
        """Takes it for part of the agent after a SIGKILL from outside: it might have called a model.

        That holds once in a task, because a command that needs too much memory is killed every time.
        """
        if end.get("status") not in (-signal.SIGKILL, 128 + signal.SIGKILL) or self._journal is None:
            return False
        run, words = self._journal.run, self._start.arguments
        if self._is_observed:
            may_be_own = end.get("has_killed", True)
        else:
            may_be_own = end["status"] > 0 or _MAY_KILL.search(script_of(words) or name_of(words[0]))
        has_gone_on = self._recorder.steps.commands(run).steps > self._first_step  # that step may have killed it
        if may_be_own or has_gone_on or self._signalled or run.task in self._watcher.killed_early:
            return False
        await asyncio.sleep(DEATH_NOTICED_S)
        if self._is_stopped or self._is_canceled or await self._is_abandoned():
            return False
        if await self._side.ask_or(False, self._process.is_marked):
            self._watcher.killed_early.append(run.task)
            with suppress(ConnectionError):
                await self._watch(run)
        return self._is_watched

    async def _guard_unsaved_writes(self) -> None:
        """Without a workspace, a command's writes are no effects. A killed script must not repeat them unasked."""
        paths = [path for is_own, path in self._first_writes.items() if not (is_own and self._has_tools)]
        is_harmless = is_declared(self._plan.identity.text, self._config.record.rules().repeatable)
        if paths and self._journal is not None and not (self._config.saves_files or self._uses or is_harmless):
            with suppress(CallRefused, StoreError):
                await note_unrecorded(self._journal, f"{self._name} has written {escaped(paths[0])}")

    async def release(self, *, is_question: bool) -> None:
        """See ``RunningCommand.release``. A coding agent waits between its turns, and stays observed."""
        await super().release(is_question=is_question and not self._has_tools)


class InnerSession(CommandSession):
    """A command that such a program starts on its model's order."""

    def __init__(self, outer: ChildSession, *arguments: Any) -> None:
        super().__init__(*arguments)
        self.outer = outer

    @property
    def is_open(self) -> bool:
        """Whether it has begun, and its outcome is not journalled yet."""
        return bool(self.runner) and not self._answered.is_set()

    async def serve(self) -> None:
        self.outer.inner.add(self)
        caller_held.set(None if self.outer.may_serve_others else self.outer.held)
        try:
            await super().serve()
        finally:
            self.outer.inner.remove(self)

    async def is_worth_finishing(self) -> bool:
        """See ``CommandSession.is_worth_finishing``. A program that is finished keeps all of its commands."""
        return await self.outer.is_worth_finishing() or await super().is_worth_finishing()

    async def is_orphaned(self) -> bool:
        outer = self.outer
        return outer.is_interrupted or (await super().is_orphaned() and not await outer.is_worth_finishing())

    def _note_result(self, result: Result) -> None:
        self.outer.written += [str(Path(self._root, unescaped(each[0]))) for each in result.left]
        self.outer.has_written_more |= result.has_more
