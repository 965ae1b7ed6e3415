"""Journals a run's draws, and gives a re-run those of earlier runs (``bridge.steps.kinds.value``)."""

from __future__ import annotations

import logging
from collections.abc import AsyncIterator, Iterable

from bridge.calls.keys import Call
from bridge.calls.ledger import STEPS_FORMAT
from bridge.journal import CONTENT_BEGINS, Kind
from bridge.jsontext import parse_stored
from bridge.steps.kinds.value import READ_KINDS, DrawnValues, Report
from sidecar.ports import EntryReader
from sidecar.recording.journal import CallJournal
from sidecar.records import Json
from sidecar.runtime.journal import entries_of
from sidecar.runtime.runs import HALT_S
from sidecar.util.background import wait_for_event

log = logging.getLogger(__name__)

REPORT_BYTES_MAX = 8 << 20
_READ = ("phase", "run", "miss", "fresh", "state", "effects")


class ValueJournal:
    """The ``values`` entries of one run.

    Its methods raise ``CallRefused`` if the run may no longer write, and ``StoreError`` if the store fails.
    """

    def __init__(self, journal: CallJournal, store: EntryReader) -> None:
        self._journal, self._store, self._run = journal, store, journal.run
        if self._run.values is None:
            self._run.values = DrawnValues(self._run.number)
        self._values = self._run.values

    async def take(self, scope: str, id_keys: Iterable[str]) -> Json:
        """Returns the name and the values of the earlier process whose place a process of this scope takes."""
        await self._load()
        process, values = self._values.take(scope, id_keys)
        if process and self._run.journal is not None:  # so that a restarted sidecar gives them to no other
            self._append(self._values.body(process))
        return {"process": process, "values": values}

    def record(self, report: Report, call: Call | None = None) -> None:
        """Appends a report's entries. The commit of the intent or the output that follows covers them."""
        for body, private in self._values.record(report, call) if self._run.journal is not None else ():
            self._append(body, private)

    async def record_call(self, report: Report, call: Call) -> bool:
        """Like ``record``. Returns whether the call uses a replayed secret for other content."""
        if report.secrets and self._run.follows_others:
            await self._load()
        is_misuse = bool(self._values.misused(report, call))
        self.record(report, call)
        return is_misuse

    def note_replayed(self, report: Report) -> None:
        """Notes that such a call has been answered from the journal."""
        self._values.note_replayed(report)

    async def refuse(self, report: Report, call: Call) -> None:
        """Starts a review in place of such a call. Returns once the agent's reaction cannot end the task."""
        run = self._run
        text = "task %s: %r was not sent, because it uses a replayed secret for other content"
        log.warning(text, run.task, call.label, extra={"task": run.task, "fence": 0})
        self._append(self._values.body(report.process, refused=call.label))
        if not run.halting:  # ``Run.stop`` would wait for this very call
            run.halting = True
            run.halt("")
        await wait_for_event(run.detached, HALT_S)

    def _append(self, body: Json, private: Json | None = None) -> None:
        self._journal.require_format(STEPS_FORMAT)
        self._journal.append(body, private)

    async def _load(self) -> None:
        async with self._run.loading:
            if self._values.is_loaded:
                return
            await self._journal.committed()
            ledger = self._journal.ledger
            has_values = self._run.journal is None or (ledger is not None and ledger.format >= STEPS_FORMAT)
            entries = [each async for each in self._entries()] if has_values else []
            for entry in entries:
                self._values.apply(*entry)
            self._values.is_loaded = True

    async def _entries(self) -> AsyncIterator[tuple[int, Kind, Json]]:
        """Yields the entries that ``DrawnValues`` reads, without the members of calls that it does not need."""
        async for entry in entries_of(self._store, self._run.task):
            if entry.kind in READ_KINDS and entry.body and not entry.body.startswith(CONTENT_BEGINS):
                body = {} if entry.kind is Kind.EVENT else parse_stored(entry.body)
                if "process" in body:
                    yield entry.seq, entry.kind, await self._journal.read(entry.seq) if "sealed" in body else body
                else:
                    yield entry.seq, entry.kind, {name: body[name] for name in _READ if name in body}
