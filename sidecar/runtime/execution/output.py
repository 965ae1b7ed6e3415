"""The output of an owned task in memory: unloaded while memory is short, and read back from the journal on demand.

Most events are journalled without a look at earlier output, so a run can stream on while unloaded. A re-run is the
exception until it has repeated what clients have seen: ``RerunQueue`` limits how many of those run at once.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager, suppress
from typing import Protocol

from bridge.a2a.protocol.dialect import AUTH_REQUIRED
from bridge.a2a.reconciliation.run_reconciler import RunReconciler
from bridge.a2a.reconciliation.shown import ShownOutput
from bridge.a2a.task.fold import TaskFold
from bridge.a2a.task.journal_fold import advance
from bridge.entries import parse_entry
from bridge.journal import Entry, Kind
from bridge.lifecycle.states import GIVEN_UP
from sidecar.base.errors import StoreError
from sidecar.base.ports import EntryReader, ReplicaCache
from sidecar.base.records import Json
from sidecar.base.resources import memory
from sidecar.runtime.environment import Environment
from sidecar.runtime.journals.journal import READ_BYTES, READ_ENTRIES, RETRY_MAX_S, OwnedJournal
from sidecar.runtime.journals.streams import StreamHub
from sidecar.runtime.journals.views import UNLOAD_BYTES, ViewBuilder
from sidecar.runtime.scheduling.scheduler import RerunQueue

BYTES_PER_ITEM = 16
"""Unloading visits every status and artifact. To stay linear, it waits for this much new output for each."""
KEEP_FACTOR = 10
"""Output is unloaded once a quarter of the budget is in use. For this many times the duration of its last load, it
takes half: some agents' events all need the output."""
RERUN_COPIES = 3
"""A re-run holds the shown output, the same text joined for comparison, and its own output."""


class OutputUnavailable(Exception):
    """The output is not loaded, because the task has ended or this session no longer owns it."""


class OutputStore(EntryReader, ReplicaCache, Protocol):
    """The store operations that ``TaskOutput`` uses."""


class TaskOutput:
    """Unloads and reloads one task's output. Its methods take the reconciler of the current run."""

    def __init__(
        self, env: Environment, store: OutputStore, hub: StreamHub, reruns: RerunQueue, journal: OwnedJournal,
        viewer: ViewBuilder,
    ) -> None:  # fmt: skip
        self._env, self._store, self._hub, self._reruns = env, store, hub, reruns
        self._journal, self._viewer = journal, viewer
        self._users = self._unloaded_at = 0
        self._keep_until = 0.0
        self._loading = asyncio.Lock()

    @property
    def unloaded(self) -> bool:
        """Whether some of the output is only in the journal."""
        return self._viewer.fold.unloaded

    @asynccontextmanager
    async def loaded(self, run: RunReconciler) -> AsyncIterator[None]:
        """Loads the output if necessary, and keeps it loaded. The current reservation covers the load.

        Raises:
            OutputUnavailable: nothing more can be done for the task here.
        """
        self._users += 1
        try:
            if self.unloaded:
                await self.reserve()  # before the lock, whose holder must not wait for memory
                async with self._loading:
                    if self.unloaded:
                        await self._load(run)
            yield
        finally:
            self._users -= 1

    async def take(
        self, run: RunReconciler, batch: Sequence[Json], take: Callable[[Sequence[Json]], None]
    ) -> None:
        """Calls ``take`` with a batch of events, after loading the output if one of them needs it."""
        if not (self.unloaded and any(map(run.needs_output, batch))):
            take(batch)
            return
        reserved = memory.current().size
        async with self.loaded(run):
            take(batch)
        memory.current().release(keep=reserved)

    async def reserve(self) -> None:
        """Reserves the memory for working with the whole output."""
        memory.current().urgent = False
        await memory.reserve(memory.ANSWER_COPIES * self._journal.handoff.size)

    def free_memory(self, run: RunReconciler) -> None:
        """Leaves the re-run queue once the run has caught up, and unloads the output if memory is short."""
        handoff, budget = self._journal.handoff, memory.budget
        loaded_bytes = handoff.size - self._unloaded_at
        if loaded_bytes < UNLOAD_BYTES:
            return
        # A run that waits for credentials may never catch up.
        if self._reruns.is_running(self) and (run.can_unload or self._viewer.fold.state == AUTH_REQUIRED):
            self.end_rerun()
        items = len(run.shown.statuses) + len(run.shown.artifacts)
        if self._users or handoff.output < UNLOAD_BYTES or loaded_bytes < BYTES_PER_ITEM * items:
            return
        just_loaded = self._env.clock.monotonic() < self._keep_until and not handoff.terminal
        is_short = budget.used > budget.limit // 2 if just_loaded else budget.crowded
        if is_short and (handoff.terminal or run.can_unload):
            self._unload(run)

    async def wait_to_rerun(self, run: RunReconciler) -> None:
        """Waits, unloaded, until a new run may begin or ``end_rerun`` is called."""
        size = self._journal.handoff.output
        if size < UNLOAD_BYTES or run.can_unload or run.fresh:
            return
        if not (admitted := self._reruns.enter(self, RERUN_COPIES * size)).done():
            if not self._users:
                self._unload(run)
            memory.current().release()
            await admitted

    def end_rerun(self) -> None:
        """Gives up the task's place among the re-runs."""
        self._reruns.leave(self)

    def _unload(self, run: RunReconciler) -> None:
        if not self.unloaded:
            self._env.observer.count("memory.unloads")
        self._unloaded_at = self._journal.handoff.size
        run.unload()
        self._viewer.fold.unload()
        self._hub.unload(self._journal.task_id)
        self._store.unload(self._journal.task_id)

    async def _load(self, run: RunReconciler) -> None:
        journal, fold, shown, began = self._journal, TaskFold(), ShownOutput(), self._env.clock.monotonic()
        # The run goes on meanwhile. Its new entries come from the tap, or the reads might never catch up.
        position, end, journal.tap = 0, journal.handoff.tip.seq, []
        try:
            await journal.written(end)
            while True:
                if journal.lost.is_set() or journal.handoff.terminal or journal.handoff.state in GIVEN_UP:
                    raise OutputUnavailable
                if position == end:
                    break
                entries = await self._entries(position, end)
                fold, position = _apply(entries, fold, shown), position + len(entries)
            fold = _apply(journal.tap, fold, shown)
        finally:
            journal.tap = None
        run.reload(shown)
        self._viewer.reload(fold)
        now = self._env.clock.monotonic()
        self._unloaded_at, self._keep_until = 0, now + KEEP_FACTOR * (now - began)

    async def _entries(self, after: int, end: int) -> list[Entry]:
        """Returns the next committed entries; none, after a pause, if the store cannot provide them."""
        with suppress(StoreError):
            limit = min(READ_ENTRIES, end - after)
            if entries := await self._store.entries(self._journal.task_id, after, limit, READ_BYTES):
                return entries
        await asyncio.sleep(RETRY_MAX_S)
        return []


def _apply(entries: list[Entry], fold: TaskFold, shown: ShownOutput) -> TaskFold:
    for entry in entries:
        if entry.body is not None and entry.kind is not Kind.CALL:
            body = parse_entry(entry)  # once, so that both share its strings
            fold = advance(fold, entry.kind, body)
            shown.apply(entry.kind, body)
    return fold
