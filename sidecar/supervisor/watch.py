"""The supervisor's periodic poll for orphans, passed deadlines and expired approval requests.

Only one supervisor of a store acts; the others stand by. An orphan is settled only if it is unchanged after one
poll interval, so that a waiting standby worker can claim it first. An unreadable journal is reported and skipped.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from heapq import heappop, heappush
from time import time
from typing import Final, NamedTuple

from bridge.lifecycle.attempts import PLANNED
from sidecar.errors import SidecarError
from sidecar.ports import StoreMonitor
from sidecar.records import Json
from sidecar.supervisor.orphans import ORPHANED, Finding, settle_orphan
from sidecar.supervisor.starter import WorkerLauncher
from sidecar.worker import Store
from sidecar.worker.validation import now_ms

ACTS, STANDS_BY, UNREADABLE = "acts", "stands_by", "unreadable"
POLL_S: Final = 0.5


class ReportedOrphan(NamedTuple):
    """An orphan that was reported at journal position ``seq``. Without a finding, no worker is started for it."""

    seq: int
    finding: Finding | None = None


class OrphanMonitor:
    """Monitors one store.

    Args:
        store_monitor: the queries on the same store.
        starter: starts workers for orphans.
    """

    def __init__(self, store: Store, store_monitor: StoreMonitor, starter: WorkerLauncher, name: str) -> None:
        self._store, self._store_monitor, self._starter, self._name = store, store_monitor, starter, name
        self._acts: bool | None = None
        self._orphan_positions: dict[str, int] = {}
        self._reported: dict[str, ReportedOrphan] = {}
        self._deadlines: list[tuple[float, str]] = []
        self._requests: dict[str, int] = {}

    def poll(self) -> Iterator[Json]:
        """Polls once, settles the handoffs that need it and yields the events to report.

        Raises:
            StoreError: the store is unavailable. The next poll catches up.
        """
        yield from self._starter.reap()
        acts = self._store_monitor.first()
        if acts is not self._acts:
            self._acts = acts
            yield {"event": ACTS if acts else STANDS_BY}
        if acts:
            yield from self._overdue()
            yield from self._expire_approvals()
            yield from self._orphans()

    def _expire_approvals(self) -> Iterator[Json]:
        self._requests |= self._store_monitor.requests()
        for task in [task for task, expires_ms in self._requests.items() if expires_ms <= now_ms()]:
            yield from self._settle(task)
            del self._requests[task]

    def _overdue(self) -> Iterator[Json]:
        for due in self._store_monitor.deadlines():
            self._track_deadline(due.task, due.deadline)
        while self._deadlines and self._deadlines[0][0] < time():
            _, task = self._deadlines[0]
            yield from self._settle(task)
            heappop(self._deadlines)

    def _orphans(self) -> Iterator[Json]:
        left = dict(self._store_monitor.orphans())
        self._reported = {
            task: reported for task, reported in self._reported.items() if left.get(task) == reported.seq
        }
        for task, seq in left.items():
            if self._orphan_positions.get(task) != seq:
                continue
            if task not in self._reported:
                yield from self._settle(task, seq)
            reported = self._reported.get(task)
            if reported is not None and reported.finding is not None:
                left[task] = reported.seq
                if started := self._starter.start(reported.finding.handoff):
                    yield started
        self._orphan_positions = left

    def _settle(self, task: str, seq: int = 0) -> Iterator[Json]:
        try:
            finding = settle_orphan(self._store, task, self._name)
        except SidecarError as error:
            if error.retryable:
                raise
            self._reported[task] = ReportedOrphan(seq)
            yield {"event": UNREADABLE, "task": task, "reason": error.code, "detail": error.message}
            return
        if finding is None:
            return
        if finding.event == ORPHANED:
            self._reported[task] = ReportedOrphan(finding.seq, finding)
            self._track_deadline(task, finding.deadline)
            if finding.reason in PLANNED:
                self._starter.forget(finding.handoff)
        reported = finding._asdict()
        del reported["seq"]
        yield {**reported, "task": task}

    def _track_deadline(self, task: str, deadline: str | None) -> None:
        if deadline is not None:
            heappush(self._deadlines, (datetime.fromisoformat(deadline).timestamp(), task))
