"""Journals a run's draws, and gives a re-run those of earlier runs (``bridge.steps.kinds.value``)."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncIterator, Collection, Iterable, Sequence

from bridge.calls.identity.keys import Call
from bridge.entries import parse_entry
from bridge.journal import Kind, is_bulk
from bridge.steps.actions import Progress
from bridge.steps.kinds.secret import ProcessSecrets, Replayed
from bridge.steps.kinds.value import READ_KINDS, DrawnValues, Report
from sidecar.base.records import Json
from sidecar.base.util.background import wait_for_event
from sidecar.recorder.recording.journal import CallJournal
from sidecar.runtime.agent_state.runs import HALT_S, POLL_S

log = logging.getLogger(__name__)

REPORT_BYTES_MAX = 8 << 20
OUTPUT_WAIT_S = 5.0
"""How long a call with a replayed secret waits for an output that it may have overtaken."""
_READ = (
    "reason", "unsent", "phase", "run", "miss", "outdated", "fresh", "state", "effects", "event", "withheld",
    "renumbered", "call",
)  # fmt: skip
_REUSED = "uses a replayed secret for other content"


class ValueJournal:
    """The ``values`` entries of one run.

    Its methods raise ``CallRefused`` if the run may no longer write, and ``StoreError`` if the store fails.
    """

    def __init__(self, journal: CallJournal, secrets: ProcessSecrets) -> None:
        self._journal, self._run, self._secrets = journal, journal.run, secrets
        if self._run.values is None:
            self._run.values = DrawnValues(self._run.number, gets_secrets=self._run.rehearsal.gets_secrets)
        self._values = self._run.values

    async def take(self, scope: str, id_keys: Iterable[str]) -> Json:
        """Returns the name and the values of the earlier process whose place a process of this scope takes."""
        await self.load()
        process, values = self._values.take(scope, id_keys)
        for body in () if scope else self._run.rehearsal.left:
            values |= self._journal.opened(body).get("left", {})
        self._secrets.add(self._run.user, self._run.token, self._values.given_marks())
        if process and self._run.journal is not None:  # so that a restarted sidecar gives them to no other
            self._journal.append(self._values.body(process))
        return {"process": process, "values": values, "longest_wait_ms": self._values.waits_of(process).longest_ms}

    def record(self, report: Report, call: Call | None = None, *, may_wait: bool = False) -> None:
        """Appends a report's entries. The commit of the intent or the output that follows covers them."""
        run, waits = self._run, []
        if report.waits:
            asked_at = run.history.asked_at(from_turn=run.conversation.turn().is_first) if run.history else 0
            waits = self._values.waits_of(report.process).note(report.waits, asked_at)
        for body, private in (
            self._values.record(report, call, run.conversation.previous, waits) if run.journal is not None else ()
        ):
            self._journal.append(body, private, may_wait=may_wait)

    def pace(self, process: str, pending: Collection[str], progress: Progress, *, is_idle: bool) -> Json:
        """Returns ``Waits.rests`` and ``Waits.held``. If ``rests`` is None, the hook never asks again."""
        waits, wall_ms = self._values.waits_of(process), self._journal.clock.wall_ms()
        rests, held = waits.rests(pending, progress, wall_ms, is_idle=is_idle), waits.held(pending, progress)
        return {"rests": (rests or {}) if held or progress.is_behind else rests, "held": held}

    async def record_call(self, report: Report, call: Call) -> bool:
        """Like ``record``. Returns whether the call uses a replayed secret for other content."""
        if report.secrets and self._run.follows_others:
            await self.load()
        now = self._journal.clock.monotonic
        deadline = now() + OUTPUT_WAIT_S
        while self._values.awaits_output(report, call) and self._run.is_wanted and now() < deadline:  # noqa: ASYNC110
            await asyncio.sleep(POLL_S / 5)
        is_misuse = bool(self._values.misused(report, call))
        self.record(report, call)
        return is_misuse

    def note_replayed(self, report: Report) -> None:
        """Notes that such a call has been answered from the journal."""
        self._values.note_replayed(report)

    async def refuse(self, report: Report, call: Call) -> None:
        """Starts a review in place of such a call. Returns once the agent's reaction cannot end the task."""
        self._warn(call.label, _REUSED)
        self._journal.append(self._values.body(report.process, refused=call.label))
        await self._halt()

    async def refuse_shared(self, secrets: Sequence[Replayed], call: Call) -> None:
        """Like ``refuse``, for a call that holds other tasks' secrets."""
        self.note_shared(secrets, call.label)
        await self._halt()

    def note_shared(self, secrets: Sequence[Replayed], label: str) -> None:
        """Appends the entry that asks for a review of a call or an output with other tasks' secrets."""
        self._warn(label, f"holds a secret that was replayed to task {secrets[0].task}")
        marks = sorted(mark for each in secrets for mark in each.marks)
        self._journal.append(self._values.body("", refused=label, shared=True), {"marks": marks})

    def check_output(self, event: Json, label: str) -> bool:
        """Returns whether an event may be shown. Otherwise the journal asks for a review."""
        entries = self._values.check_output(event, label)
        for body in entries:
            self._journal.append(body, {"marks": body.pop("marks")} if "marks" in body else None)
        if is_refused := any("refused" in each for each in entries):
            self._warn(label, _REUSED)
        return not is_refused

    def check_unrecorded(self, use: str) -> bool:
        """Returns whether a re-run may begin after an unrecorded use. Otherwise the journal asks for a review."""
        entries = self._values.check_unrecorded(use)
        for body in entries:
            self._journal.append(body)
        return not entries

    async def may_encrypt(self) -> bool:
        """Returns whether a run may have a new ciphertext whose nonce is not new. Otherwise the run is stopped."""
        if self._run.journal is None:
            self._run.rehearsal.note_miss(
                "it encrypted other data than before, and the agent has a replayed secret"
            )
            return False
        await self.load()
        if self.check_unrecorded("encrypted new data"):
            if not (restored := self._secrets.restored_for(self._run.user)):
                return True
            self.note_shared(restored, "a ciphertext")
        await self._halt()
        return False

    def _warn(self, label: str, reason: str) -> None:
        task = self._run.task
        log.warning(
            "task %s: %r was not sent, because it %s", task, label, reason, extra={"task": task, "fence": 0}
        )

    async def _halt(self) -> None:
        run = self._run
        if not run.halting:  # ``Run.stop`` would wait for this very call
            run.halting = True
            run.owner.halt("")
        await wait_for_event(run.detached, HALT_S)

    async def load(self) -> None:
        """Reads the values of earlier runs, once."""
        async with self._run.loading:
            if self._values.is_loaded:
                return
            await self._journal.committed()
            ledger = self._journal.ledger
            has_values = self._run.journal is None or (ledger is not None and ledger.has_values)
            inherited = self._secrets.restored_for(self._run.user) if self._run.number > 1 else []
            reading = self._entries(has_secrets=bool(inherited))
            entries = [each async for each in reading] if has_values or inherited else []
            self._values.inherit(each.marks for each in inherited)
            for entry in entries:
                self._values.apply(*entry)
            self._values.end_loading()
            # The process that took them may have outlived an earlier sidecar.
            self._secrets.add(self._run.user, self._run.token, self._values.given_marks())
            self._secrets.revoke(self._values.shown.withdrawn)
            self._secrets.release(self._values.released)

    async def _entries(self, *, has_secrets: bool) -> AsyncIterator[tuple[int, Kind, Json]]:
        """Yields the entries that ``DrawnValues`` reads, without the members of calls that it does not need."""
        async for entry in self._journal.entries():
            if entry.kind in READ_KINDS and entry.body and not is_bulk(entry):
                body = {} if entry.kind is Kind.EVENT and not has_secrets else parse_entry(entry)
                has_secrets |= "secret" in body
                if "process" in body:
                    yield entry.seq, entry.kind, await self._journal.read(entry.seq) if "sealed" in body else body
                else:
                    yield entry.seq, entry.kind, {name: body[name] for name in _READ if name in body}
