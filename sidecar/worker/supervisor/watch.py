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

from bridge.consensus.lease import Evidence
from bridge.entries import claimed_draft, parse_entry
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle.attempts import PLANNED
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work
from sidecar.base.errors import SidecarError
from sidecar.base.ports import StoreMonitor
from sidecar.base.records import Json
from sidecar.worker import Store
from sidecar.worker.handoffs.approval import expire, is_reserved_for_requester
from sidecar.worker.storage.fences import claim_and_append
from sidecar.worker.storage.journal import DEADLINE, used_up
from sidecar.worker.supervisor.starter import WorkerLauncher
from sidecar.worker.validation import has_passed, now_ms

ACTS, STANDS_BY, UNREADABLE = "acts", "stands_by", "unreadable"
POLL_S: Final = 0.5
ORPHANED, DEAD_LETTER = "orphaned", "dead_letter"
OWNED: Final = (State.CLAIMED, State.RUNNING)
_WAITING: Final = (State.DISPATCHED, State.ORPHANED, *OWNED)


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


class Finding(NamedTuple):
    """The supervisor's report about one handoff.

    Attributes:
        event: ``ORPHANED``, or ``DEAD_LETTER`` if the handoff was ended.
        handoff, kind: the handoff's id and its kind of work.
        worker: the last owner, or "" if it never had one.
        reason, detail: the cause, as a code and as text.
        seq: the journal's last position after settlement.
        deadline: the deadline from the handoff's contract.
    """

    event: str
    handoff: str
    kind: str
    worker: str
    reason: str
    detail: str
    seq: int
    deadline: str | None


def settle_orphan(store: Store, task: str, by: str) -> Finding | None:
    """Records a handoff without a live owner as an orphan, or ends it if its deadline or budget is exhausted.

    The claim and the final entry are written in one transaction, on condition that the journal has not changed
    since it was read. So a faster claimant wins, and a supervisor that dies leaves nothing half done.

    Args:
        store: the workers' store.
        task: the task id that the journal is stored under.
        by: the supervisor's name.

    Returns:
        The finding, or None if the handoff has ended, is suspended or in review, has a live owner, is reserved for
        the worker that asked for an approval, or was claimed by another process first.

    Raises:
        StoreError: a read or write failed.
    """
    work = store.take_fold(task)
    expire(store, work)
    store.cache_fold(work)
    folded = work.handoff
    gone = store.voter.gone(folded.fence.session) if folded.state in OWNED else ""
    if (
        folded.state not in _WAITING
        or (folded.state in OWNED and not gone)
        or is_reserved_for_requester(store, work)
    ):
        return None
    cap = DEADLINE if has_passed(work.intent["contract"]["deadline"]) else work.exhausted_cap
    if cap:
        details = used_up(cap)
        draft = Draft(Kind.FAILED if folded.attempts else Kind.EXPIRED, write(details))
    elif gone:
        details = _death(folded.owner, gone)
        draft = Draft(Kind.ORPHANED, write({**details, "by": by}))
    else:
        return _finding(work, ORPHANED, _orphan_reason(store, work))
    # Keep the worker as the recorded owner, not the supervisor that found it dead.
    claimed = claimed_draft(folded.owner or by, folded.attempts, gone or "released")
    if not claim_and_append(store.voter, folded, [claimed, draft]):
        return None
    finding = _finding(work, DEAD_LETTER if cap else ORPHANED, details)
    return finding._replace(seq=finding.seq + 2)


def _death(worker: str, evidence: str) -> Json:
    if evidence == Evidence.EXPIRED:
        return {"reason": "hangs", "detail": f"The process of worker {worker!r} does nothing any more."}
    return {"reason": "died", "detail": f"The process of worker {worker!r} has ended."}


def _orphan_reason(store: Store, work: Work) -> Json:
    """Returns why a handoff has no owner: the body of a last ``orphaned`` entry, else the last entry's kind."""
    (last,) = store.voter.read(work.handoff.task_id, work.handoff.tip.seq - 1)[:1]
    details = parse_entry(last)
    return details if last.kind is Kind.ORPHANED else {"reason": str(last.kind)}


def _finding(work: Work, event: str, details: Json) -> Finding:
    folded, reason, detail = work.handoff, str(details.get("reason", "")), str(details.get("detail", ""))
    deadline = work.intent["contract"]["deadline"]
    seq = folded.tip.seq
    return Finding(event, folded.handoff_id, work.intent["kind"], folded.owner, reason, detail, seq, deadline)
