"""Journals the unrecorded files, programs and connections that the hook reports, and refuses a rehearsal's.

The hook waits for each answer. With ``refused``, the operation fails. With ``more``, the hook also reports the
run's further files, except those ``within`` a directory.

An address comes to ``GET /.dhp/unrecorded?address=``. A request that goes round the proxy, such as a WebSocket's
handshake, is first named to ``GET /.dhp/direct?url=``, so that a cap can refuse a model's.
"""

from __future__ import annotations

import asyncio
import logging
import re
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

from bridge.a2a.turns.repeats import APPENDED, is_declared, question_entry
from bridge.calls.identity.keys import COMMANDS
from bridge.protection import is_effect
from sidecar.agent_side.files import resolved
from sidecar.config.options import authority
from sidecar.errors import StoreError
from sidecar.proxy.admission.attribution import Attribution
from sidecar.recording.driver import StepDrivers
from sidecar.recording.journal import CallJournal, CallRefused
from sidecar.records import Json
from sidecar.runtime.agent_state.runs import Run
from sidecar.runtime.environment import Environment
from sidecar.util.host import home

log = logging.getLogger(__name__)

FILES_MAX = 32
"""How many of a run's files are judged one by one."""
LOOKUP_S = 2.0

_WRITES = {"wrote": "wrote", "appended": APPENDED, "created": "created"}
_MORE: Json = {"more": True}


class UnrecordedUses:
    """Takes the hook's reports of files, programs and connections.

    Args:
        waiting_journal: returns the journal of a run that has ended its turn, or None if its task has ended.
    """

    def __init__(
        self, env: Environment, attribution: Attribution, steps: StepDrivers,
        waiting_journal: Callable[[Run], Awaitable[CallJournal | None]],
    ) -> None:  # fmt: skip
        self._config, self._attribution, self._steps = env.config, attribution, steps
        self._waiting_journal, self._repeatable = waiting_journal, env.config.record.rules().repeatable
        self._side, self._has_suggested_workspace = env.agent_side, False

    async def note_local(self, token: str, report: Mapping[str, str], *, is_in_step: bool) -> Json:
        """Takes a report about a file, a program or a driver. A replay does not run what ``is_in_step``."""
        action, name = next(iter(report.items()), ("", ""))
        if action == "loaded":  # a driver that every run at work may use from now on
            for each in self._attribution.runs_of(""):
                await self.note(each.token, "used", name, may_store=True)
            return {}
        with suppress(CallRefused):
            run = await self._attribution.with_token(token)
            if action == "read":
                return await self._note_read(run, name)
            if action in (*_WRITES, "started") and run is not None:
                await self._note_change(run, "started" if action == "started" else "wrote", name)
            if is_in_step:
                return {}
            if action in _WRITES:
                return await self._note_file(token, run, _WRITES[action], name)
            if action == "used" or (action == "started" and not self._config.records(COMMANDS)):
                return await self.note(token, action, name, may_store=action == "used")
        return {}

    async def note_connection(self, token: str, address: str) -> Json:
        """Takes a report about a connection that does not lead through the proxy."""
        address = await self._as_declared(address)
        return await self._commit(token, "used", address, lambda journal: journal.note_unrecorded(address))

    async def note_unreadable(self, token: str, address: str, *, is_shared: bool, is_in_step: bool) -> Json:
        """See ``Recorder.note_unreadable``."""
        try:
            runs = await self._attribution.runs_behind(token, is_shared=is_shared)
        except (CallRefused, StoreError):
            return {"refused": "it may belong to a run that was given up, or that may only replay"}
        for run in runs:
            is_covered = is_in_step and run.token == token and run.journal is not None
            if not is_covered and (refusal := await self.note_connection(run.token, address)):
                return refusal
        return {}

    async def _as_declared(self, address: str) -> str:
        """Returns the declared ``NAME:PORT`` that leads to an address, or else that. A socket knows no name."""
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
        address = authority(host, port)
        if self._config.record.max_usd:
            reason = "record.max_usd is set, but an unrecorded connection to a model has an unknown cost"
            log.warning(
                "a connection to %r is refused: %s; have the agent use HTTP, not a WebSocket", address, reason
            )
            return {"refused": reason}
        with suppress(CallRefused, StoreError):
            for run in (each for each in self._attribution.runs_of(token) if each.token == token and each.journal):
                await self._steps.journal(run).note_unmetered(address, host)
        return {}

    async def note(self, token: str, verb: str, name: str, *, may_store: bool = False) -> Json:
        """Takes any other use. With ``may_store``, the agent may keep state there."""
        return await self._commit(token, verb, name, lambda journal: journal.note_outside(verb, name, may_store))

    async def _note_file(self, token: str, run: Run | None, verb: str, path: str) -> Json:
        if run is not None:
            run.files_reported += 1
        is_many = run is not None and run.files_reported > FILES_MAX
        if root := await self._workspace_of(run, path):
            return _MORE | ({"within": root} if is_many else {})
        if is_declared(path, self._repeatable):
            return _MORE
        may_store = verb == "wrote" or is_many
        if run is not None and not is_effect(verb, path, self._side.home or home()):
            # It must not hide a later file that is an effect.
            ledger = self._steps.journal(run).ledger
            is_full = ledger is not None and len(ledger.outside) > FILES_MAX and any(ledger.outside.values())
            return ({} if is_full else await self.note(token, verb, path, may_store=may_store)) or _MORE
        return await self.note(token, verb, path, may_store=may_store) or ({} if may_store else _MORE)

    async def _workspace_of(self, run: Run | None, path: str) -> str:
        """Returns the workspace's directory if its snapshots have a file, or else ""."""
        if not self._config.saves_files:
            return ""
        [real], options = await self._side.ask(resolved, [path]), self._config.workspace
        if (inside := options.relative(real)) == real:
            return ""
        if run is not None and run.files is not None and run.files.contains(real):
            is_saved = not run.files.exclusions().covers(inside)
        else:
            is_saved = not options.exclusions.covers(inside)
        return real.removesuffix(inside).rstrip("/") if is_saved else ""

    async def _note_read(self, run: Run | None, path: str) -> Json:
        if run is None or path not in run.watched_files:
            return {}
        with suppress(CallRefused):
            self._steps.journal(run).append(
                question_entry(f"it reads {path}, which it has appended to") | {"place": path}
            )
        await run.stop()
        return {"refused": "the task waits for an operator's review"}

    async def _note_change(self, run: Run, action: str, name: str) -> None:
        """Notes that a re-run would find files changed."""
        if (
            self._config.saves_files
            or run.journal is None
            or (action == "wrote" and is_declared(name, self._repeatable))
        ):
            return
        with suppress(CallRefused):
            await self._steps.journal(run).note_local_change({action: name[-200:]})
        if not self._has_suggested_workspace:
            self._has_suggested_workspace = True
            log.warning(
                "task %s %s, and a re-run after a crash would find its files half changed; start the sidecar with "
                "--workspace DIR to have them restored", run.task,
                "writes files" if action == "wrote" else "starts programs", extra={"task": run.task, "fence": 0},
            )  # fmt: skip

    async def _commit(
        self, token: str, verb: str, name: str, write: Callable[[CallJournal], Awaitable[None]]
    ) -> Json:
        attribution, is_harmless = self._attribution, is_declared(name, self._repeatable)
        run = next((each for each in attribution.runs_of(token) if each.token == token), None)
        if run is not None and run.journal is None:
            if is_harmless:
                return {}
            log.warning(
                "task %s: its replay is stopped before it has %s %r",
                run.task,
                verb,
                name,
                extra={"task": run.task, "fence": 0},
            )
            run.note_miss("its replay was about to use something that is not recorded")
            return {"refused": "an earlier turn is being replayed"}
        if attribution.is_drained(token) and not is_harmless and is_effect(verb, name, self._side.home or home()):
            if run is not None:
                run.lose()  # the agent's reaction to the refusal must not end the task
            return {"refused": "its task is being handed to another sidecar"}
        with suppress(CallRefused, StoreError):
            if run is not None:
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
