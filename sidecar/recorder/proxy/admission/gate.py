"""Gathers the facts about a use, asks ``bridge.admission``, and journals its answer. A rehearsal's use is refused.

A hook reports to ``GET /.dhp/local?ACTION=TARGET``, or for an address to ``GET /.dhp/unrecorded?address=``, and
waits for the answer. It may add its ``facts`` and ``callers``, and a file's ``real`` path. The answer may have:

- ``refused``: the operation fails.
- ``rule``: the exemption.
- ``any``: the answer holds for any target with the same facts and callers.
- ``again``: the answer holds only this once.
- ``round``: the answer holds until the run's next HTTP call through the proxy, which may be a model's.
- ``within``: the run's files in this directory need no report; with "", none does in this round.
- ``idle``: no run is at work, so code without a run reports nothing until the next message.

Code without a run names a table that it has written with ``changed=TARGET#TABLE`` and a ``verb``.
Start-up code names a table or a Redis key that it has read with the verb ``select``, and a file with
``opened=PATH``. The answer to that is ``idle`` once the agent has had a message.

A request that goes round the proxy, such as a WebSocket's handshake, is first named to ``GET /.dhp/direct?url=``,
so that a cap can refuse a model's.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from bridge.a2a.turns.repeats import question_entry
from bridge.admission import (
    DECLARED,
    FILE_VERBS,
    HOOK_FACTS,
    Admitted,
    Exempt,
    Fact,
    Policy,
    Use,
    Verb,
    admit,
    has_log_name,
    is_declared,
    may_act_later,
    may_hold_question,
)
from bridge.calls.identity.keys import COMMANDS
from bridge.calls.stored.ledger import CallPhase
from bridge.resume.bookkeeping import is_database_client
from bridge.resume.losses import is_preventable
from sidecar.base.config.options import authority
from sidecar.base.config.recording import RecordedHost
from sidecar.base.errors import StoreError
from sidecar.base.records import Json
from sidecar.base.util.host import home
from sidecar.host.agent_side.files import resolved
from sidecar.recorder.proxy.admission.attribution import Attribution
from sidecar.recorder.proxy.admission.system_check import SystemCheck
from sidecar.recorder.recording.bookkeeping import as_stored
from sidecar.recorder.recording.driver import StepDrivers
from sidecar.recorder.recording.journal import CallJournal, CallRefused
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment

log = logging.getLogger(__name__)

FILES_MAX = 32
"""How many of a run's unrecorded files are named."""
FURTHER_FILES = "further files"
"""Stands for the rest, so that declaring the first ones hides none."""
EXEMPTIONS_MAX = 16
"""How many of a task's uses are journalled under one rule."""
LOOKUP_S = 2.0

_VERBS = {"wrote": Verb.WROTE, "appended": Verb.APPENDED, "created": Verb.CREATED, "started": Verb.STARTED}
_ROUND: Json = {"round": True}
_ENOUGH: Json = {"within": ""}
_Write = Callable[[CallJournal], Awaitable[None]]


class Gate:
    """Takes every use that may be no step. It implements ``runs.UseCheck``.

    Attributes:
        system: finds the uses that no hook reports.

    Args:
        waiting_journal: returns the journal of a run that has ended its turn, or None if its task has ended.
        issuers: the servers that only hand out credentials.
    """

    def __init__(
        self, env: Environment, attribution: Attribution, steps: StepDrivers,
        waiting_journal: Callable[[Run], Awaitable[CallJournal | None]], issuers: Sequence[RecordedHost] = (),
    ) -> None:  # fmt: skip
        self._config, self._attribution, self._steps = env.config, attribution, steps
        self._waiting_journal, self._repeatable = waiting_journal, env.config.record.rules().repeatable
        self._side, self._has_suggested_workspace = env.agent_side, False
        self.system, self._issuers = SystemCheck(env, self._note_seen), issuers

    # --- Reports. ------------------------------------------------------------------------------------------------

    async def note_local(self, token: str, report: Mapping[str, str]) -> Json:
        """Takes a hook's report of a file, a program or a driver."""
        action, name = next(iter(report.items()), ("", ""))
        is_in_step = token in self._attribution.functions  # a replay skips the reporting code
        token = self._attribution.foreign.checked(self._attribution.token_of_caller(token))
        if action == "claimed":
            self.system.note_claim(name)
        elif action == "opened":
            return {} if self._attribution.agent.process.note_file(name) else {"idle": True}
        elif action == "changed" and report.get("verb") == "select":
            self._attribution.agent.process.note_load(as_stored(name))
        elif action == "changed":
            self._attribution.note_own_write(name, report.get("verb", ""), report.get("sample", ""))
            with suppress(CallRefused, StoreError):
                await self._steps.note_own_write(self._attribution.runs_of(""), name, report.get("sample", ""))
        elif action == "serves" and name.isdecimal():
            is_new = await self.system.note_server(
                int(name[:9]), report.get("namespace", ""), self._attribution.active(token)
            )
            self._attribution.note_checked(is_checked=bool(self.system.directory))
            return {"new": True} if is_new else {}
        elif action == "browses" and (run := self._attribution.active(token)) is not None:
            run.uses.has_opened_page = True
        elif action == "read":
            return await self._note_read(self._attribution.active(token), name)
        elif action in ("used", "loaded") and not is_in_step:  # a driver; any run may use one that is loaded
            return await self.note(token, Use(Verb.USED, name), may_store=True)
        elif action in _VERBS:
            use = Use(_VERBS[action], name, _facts(report.get("facts", "")), report.get("callers", "").split(","))
            is_command = bool(token) and action == "started" and self._config.records(COMMANDS)
            use = use.having(*[Fact.STEP] * (is_in_step or is_command), *[Fact.NO_RUN] * (not token))
            return await self._note_change(token, use, report.get("real", ""))
        return {}

    async def note_connection(
        self, token: str, address: str, facts: str = "", callers: Sequence[str] = ()
    ) -> Json:
        """Takes a report about a connection that does not lead through the proxy, or about a database."""
        use = Use(Verb.USED, address, _facts(facts))
        token = self._attribution.foreign.checked(token.removesuffix("?"))
        if token in self._attribution.foreign:
            return self._note_foreign(use)
        if not token and self.system.is_claimed(address):  # a pool's own traffic
            use = use.having(Fact.STORE)
        if is_database_client(callers):
            self.system.databases[await self.as_declared(address)] = None
        self.system.note_report(use, token)
        return await self._note_address(token, use) or self._lifetime(token, use)

    async def note_own_server(self, token: str, address: str, *facts: Fact, may_store: bool) -> Json:
        """Like ``note_connection``, for a server that is one of the agent's processes."""
        use = Use(Verb.OWN_SERVER, address, facts)
        token = token.removesuffix("?")
        return (await self.note(token, use, may_store=may_store) or self._lifetime(token, use)) if token else {}

    def _lifetime(self, token: str, use: Use) -> Json:
        """Returns the member that has the hook report a use again in the next round, if it must."""
        answer = admit(use if token else use.having(Fact.NO_RUN), self._policy(self._attribution.active(token)))
        return {} if isinstance(answer, Exempt) and not answer.keeps_state else _ROUND

    async def note_program(self, token: str, name: str) -> None:
        """Commits that a run starts a program without the stand-in. It may be a command that the model ordered."""
        with suppress(CallRefused, StoreError):
            if (run := self._attribution.active(token.removesuffix("?"))) is not None:
                journal, commands = self._steps.journal(run), self._steps.commands(run)
                commands.may_be_bypassed = True
                await commands.note_bypassed(journal)
                await journal.note_unrecorded(f"the program {name!r}")

    def _note_foreign(self, use: Use) -> Json:
        """Takes a foreign request's use, only so that the system check charges it to no task."""
        self.system.note_report(use, "", is_foreign=True)
        return {} if self._attribution.runs_of("") else {"idle": True}

    async def _note_address(self, token: str, use: Use) -> Json:
        address = await self.as_declared(use.target)
        use = use._replace(target=address)
        host, _, port = address.rpartition(":")
        if port.isdecimal() and any(
            server.covers(host.strip("[]").lower(), int(port)) for server in self._issuers
        ):
            use = use.having(Fact.PROTOCOL)
        return await self.note(token, use, write=lambda journal: journal.note_unrecorded(address))

    async def _note_seen(self, run: Run, use: Use) -> None:
        if use.verb == Verb.USED:
            await self._note_address(run.token, use)
        elif not any(use.target in self._steps.commands(each).named for each in self._attribution.runs_of("")):
            await self._note_change(run.token, use, use.target, is_reported=False)

    async def note_unreadable(self, token: str, address: str, *, is_shared: bool, is_in_step: bool) -> Json:
        """Like ``note_connection``, for each run that a program may work for. It refuses if one may not send.

        Args:
            token: the token of the run or the function that has started the program, or "".
            address: the server's address.
            is_shared: other runs may give the program work too.
            is_in_step: a step of that run covers what the program does.
        """
        is_in_step |= token in self._attribution.functions
        token = self._attribution.token_of_caller(token)
        if token in self._attribution.foreign:
            return {}
        try:
            runs = await self._attribution.runs_behind(token, is_shared=is_shared)
        except (CallRefused, StoreError):
            return {"refused": "it may belong to a run that was given up, or that may only replay"}
        for run in runs:
            is_covered = is_in_step and run.token == token and run.journal is not None
            if not is_covered and "refused" in (answer := await self.note_connection(run.token, address)):
                return answer
        return {}

    async def as_declared(self, address: str) -> str:
        """Returns the declared ``NAME:PORT`` that resolves to an address, or else the address itself."""
        host, _, port = address.rpartition(":")
        for each in () if is_declared(address, self._repeatable) else self._repeatable:
            if (name := re.fullmatch(rf"([\w.-]+):{re.escape(port)}", each)) and port.isdecimal():
                with suppress(OSError, UnicodeError):
                    async with asyncio.timeout(LOOKUP_S):
                        found = await asyncio.get_running_loop().getaddrinfo(name[1], None)
                    if {"localhost": "127.0.0.1"}.get(host, host.strip("[]")) in (place[4][0] for place in found):
                        return each
        return address

    async def note_unmetered(self, token: str, host: str, port: int) -> Json:
        """Takes a report about a connection to a model. A cap refuses it, since nothing could stop it later."""
        address, token = authority(host, port), token.removesuffix("?")
        if self._config.record.max_usd and token not in self._attribution.foreign:
            reason = "record.max_usd is set, but an unrecorded connection to a model has an unknown cost"
            log.warning(
                "a connection to %r is refused: %s; have the agent use HTTP, not a WebSocket", address, reason
            )
            return {"refused": reason}
        with suppress(CallRefused, StoreError):
            if (run := self._attribution.active(token)) is not None and run.journal is not None:
                await self._steps.journal(run).note_unmetered(address, host)
        return {}

    async def _note_change(self, token: str, use: Use, real: str, *, is_reported: bool = True) -> Json:
        """Takes a file or a program, and tells the hook which further ones to report."""
        if token in self._attribution.foreign:
            return self._note_foreign(use._replace(target=real or use.target))
        run = self._attribution.active(token)
        if is_file := use.verb in FILE_VERBS:
            if is_reported:
                self.system.note_report(use._replace(target=real or use.target), token)
            if root := await self._workspace_of(run, use.target, real):
                if not has_log_name(use.target):
                    self._attribution.note_saved_write(token, use.target)
                return await self._note_saved(token, run, root)
        answer = admit(use, self._policy(run))
        if run is not None and (not isinstance(answer, Exempt) or answer.keeps_state):
            await self._warn_of_files(run, "wrote" if is_file else "started", use.target)
        if answer is Admitted.STEP:
            return _ENOUGH if is_file else {"any": True}
        if is_file and answer is Admitted.UNRECORDED and run is not None and not self._has_room(run, use, ""):
            run.uses.is_muted = is_reported or run.uses.is_muted
            return await self.note(token, Use(Verb.WROTE, FURTHER_FILES), may_store=True) or _ENOUGH | _ROUND
        if reply := await self.note(token, use, may_store=may_hold_question(use, self._policy(run))):
            return reply
        reply = self._lifetime(token, use)
        if isinstance(answer, Exempt):
            return reply | {"rule": answer.name} | ({"any": True} if answer.ignores_target else {})
        return reply

    async def _note_saved(self, token: str, run: Run | None, root: str) -> Json:
        """Notes a workspace's file. After ``FILES_MAX``, the hook reports none there, not even excluded ones."""
        reply = await self.note(token, Use(Verb.WROTE, root, [Fact.SAVED]))
        if run is not None:
            run.uses.files_reported += 1
            reply = reply | ({"again": True} if run.journal is None else {})  # for ``note_saved_write``
        return reply | ({"within": root} if run is not None and run.uses.files_reported > FILES_MAX else {})

    async def _workspace_of(self, run: Run | None, path: str, real: str) -> str:
        """Returns the workspace's directory if its snapshots have a file, or else ""."""
        if not self._config.saves_files:
            return ""
        real, options = real or (await self._side.ask(resolved, [path]))[0], self._config.workspace
        if (inside := options.relative(real)) == real:
            return ""
        if run is not None and run.files is not None and run.files.contains(real):
            is_saved = not run.files.exclusions().covers(inside)
        else:
            is_saved = not options.exclusions.covers(inside)
        return real.removesuffix(inside).rstrip("/") if is_saved else ""

    async def _note_read(self, run: Run | None, path: str) -> Json:
        if run is None or path not in run.uses.watched_files:
            return {}
        with suppress(CallRefused):
            self._steps.journal(run).append(
                question_entry(f"it reads {path}, which it has appended to") | {"place": path}
            )
        await run.stop()
        return {"refused": "the task waits for an operator's review"}

    async def _warn_of_files(self, run: Run, action: str, name: str) -> None:
        """Notes that a re-run may find files changed."""
        if self._config.saves_files or run.journal is None:
            return
        with suppress(CallRefused):
            await self._steps.journal(run).note_local_change({action: name[-200:]})

    def _suggest_workspace(self, run: Run, because: str) -> None:
        """Logs once that a workspace would restore the files that tasks change."""
        if not (self._has_suggested_workspace or self._config.saves_files or run.journal is None):
            self._has_suggested_workspace = True
            log.warning(
                "task %s %s, and a re-run after a crash would find its files half changed; start the sidecar with "
                "--workspace DIR to have them restored", run.task, because, extra={"task": run.task, "fence": 0},
            )  # fmt: skip

    # --- Judging and journalling. --------------------------------------------------------------------------------

    async def note(self, token: str, use: Use, *, may_store: bool = False, write: _Write | None = None) -> Json:
        """Judges a use and commits the answer. Returns a refusal, ``idle`` or nothing.

        Args:
            token: names the use's run. Without one, the use counts for every run at work, and is never refused.
            use: the use, with all known facts.
            may_store: the agent may keep state there.
            write: commits its entry, if that is no ``outside`` entry.
        """
        if not token:
            for each in (runs := self._attribution.runs_of("")):
                if each.journal is not None:
                    await self.note(each.token, use.having(Fact.NO_RUN), may_store=may_store, write=write)
            return {} if runs else {"idle": True}
        run = self._attribution.active(token)
        answer = admit(use, self._policy(run))
        if run is not None and may_act_later(use, answer):
            run.uses.has_repeated = True
        # A standby may lack the declaration of an address or a program, so that is journalled as a use.
        rule = (
            answer if isinstance(answer, Exempt) and (answer is not DECLARED or use.verb in FILE_VERBS) else None
        )
        if rule is not None and not rule.keeps_state:
            if run is not None:
                self._note_exempt(run, use, rule)
            return {}
        if run is None and write is None and not self._attribution.is_drained(token):
            with suppress(CallRefused):  # a restarted sidecar may be about to reattach
                await self._attribution.with_token(token)
        write = write or partial(self._write_outside, use, rule.name if rule else "", may_store)
        return await self._commit(token, use, answer, write)

    async def watch(self, run: Run) -> None:
        """See ``UseCheck.watch``."""
        await self.system.watch(run)
        if self.system.replaces_hook:
            self._attribution.note_checked(is_checked=True)

    async def settle(self, run: Run) -> None:
        """See ``UseCheck.settle``."""
        await self.system.look()
        for path in () if run.halting else sorted(run.uses.left_open):
            root = await self._workspace_of(run, path, path)
            if root and not has_log_name(name := path.removeprefix(f"{root}/")):
                await self.note(run.token, Use(Verb.WROTE, name, [Fact.LEFT_OPEN]))
        if run.processes.coding_directory and self._config.saves_files:
            await self._note_own_tools(run)
        self._write_exemptions(run)
        ledger = self._steps.journal(run).ledger
        # A resume leaves the files of a tool loop as they are, and the agent's own store must not be set back.
        if ledger is not None and ledger.may_have_changed_files and not (ledger.has_loop or ledger.books):
            self._suggest_workspace(run, "writes files" if ledger.has_written else "starts programs")

    async def _note_own_tools(self, run: Run) -> None:
        """Notes what a coding agent's own tools would do again in a replay, where no snapshot undoes it."""
        commands = self._steps.commands(run)
        for path in sorted(str(Path(run.processes.coding_directory, each)) for each in commands.edits):
            [real] = await self._side.ask_or([path], resolved, [path])
            if "/~/" in path or not await self._workspace_of(run, path, real):
                await self.note(run.token, Use(Verb.WROTE, path, [Fact.PUBLISHED]))
        for name in sorted(commands.servers):
            await self.note(run.token, Use(Verb.USED, name, [Fact.PUBLISHED]))

    def _policy(self, run: Run | None) -> Policy:
        asks_review = run is not None and self._steps.journal(run).asks_review
        return Policy(self._repeatable, self._side.home or home(), self.system.directory, asks_review)

    def _note_exempt(self, run: Run, use: Use, rule: Exempt) -> None:
        """Exemptions share one entry at the end of the turn, unless the verdict depends on them."""
        if run.journal is None:
            return
        known, item = (
            run.journal.handoff.coverage.exemptions | run.uses.exemptions,
            (rule.name, use.verb, use.target),
        )
        if item not in known and sum(each[0] == rule.name for each in known) < EXEMPTIONS_MAX:
            run.uses.exemptions[item] = None
            if rule.cost:
                self._write_exemptions(run)

    def _write_exemptions(self, run: Run) -> None:
        if run.uses.exemptions:
            with suppress(CallRefused):
                entry = {"phase": CallPhase.EXEMPT, "call": 0, "uses": [*run.uses.exemptions]}
                self._steps.journal(run).append(entry, may_wait=True)
                run.uses.exemptions.clear()

    def _has_room(self, run: Run, use: Use, rule: str) -> bool:
        """Whether a use is journalled already, or the task has few under its rule."""
        rules = ledger.rules if (ledger := self._steps.journal(run).ledger) else {}
        return (use.verb, use.target) in rules or [*rules.values()].count(rule) < FILES_MAX

    async def _write_outside(self, use: Use, rule: str, may_store: bool, journal: CallJournal) -> None:
        if not rule and use.verb in FILE_VERBS and not self._has_room(journal.run, use, rule):
            use, may_store = Use(Verb.WROTE, FURTHER_FILES), True
        if not rule or self._has_room(journal.run, use, rule):
            await journal.note_outside(use.verb, use.target, may_store, rule)

    async def _commit(self, token: str, use: Use, answer: Admitted | Exempt, write: _Write) -> Json:
        attribution, run = self._attribution, self._attribution.active(token)
        is_harmless = isinstance(answer, Exempt) and not answer.cost
        if run is not None and run.journal is None:
            if is_harmless:
                return {}
            text = "task %s: its replay is stopped before it has %s %r"
            log.warning(text, run.task, use.verb, use.target, extra={"task": run.task, "fence": 0})
            run.rehearsal.note_miss("its replay was about to use something that is not recorded")
            return {"refused": "an earlier turn is being replayed"}
        if attribution.is_drained(token) and answer is Admitted.UNRECORDED:
            if run is not None:
                run.owner.lose()  # the agent's reaction to the refusal must not end the task
            return {"refused": "its task is being handed to another sidecar"}
        with suppress(CallRefused, StoreError):
            if run is not None:
                if is_preventable(use, answer) and not await run.may_act(use.target, is_step=False):
                    return {"refused": "the task waits for an operator's review"}
                await write(self._steps.journal(run))
                return {}
            if (waiting := attribution.waiting(token)) and (journal := await self._waiting_journal(waiting)):
                await write(journal)
                return {}
        if is_harmless:
            return {}
        await attribution.note_late_use(token)
        if attribution.needs_reports(token):
            return {"refused": "it cannot be journalled, so a re-run would repeat it without a review"}
        return {}


def _facts(text: str) -> tuple[Fact, ...]:
    """Returns the facts in a hook's report."""
    return tuple(each for each in sorted(HOOK_FACTS) if each in text.split(","))
