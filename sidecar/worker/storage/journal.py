"""The write path of one handoff that this process owns.

Every write of a worker goes through here under one lock. It is checked against ownership, budget and deadline,
appended, and folded only after the store has acknowledged it. An append with an unknown outcome is retried before
any other. If the worker repeats the call after such an error, it is matched to that append and not written twice.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from bridge.consensus.quorum import Append, Refusal, Refused
from bridge.entries import parse_entry
from bridge.journal import Draft, Entry, Kind, chain
from bridge.jsontext import write
from bridge.lifecycle.budget import CAPS
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import SUMMARY_KINDS, HandoffSummary, fold_summary
from bridge.lifecycle.work import PRINCIPAL, Work
from sidecar.base.errors import BudgetExhausted, Ended, Fenced, NotNow, SidecarError
from sidecar.base.records import TaskView
from sidecar.worker.storage.voter import Voter
from sidecar.worker.validation import has_passed, now_ms

if TYPE_CHECKING:
    from sidecar.worker.storage.mirror import Mirror

# -----------------------------------------------------------------------------------------------------------------
# Measurement of an owner's working time, and checks of the time budget and the deadline.
#
# Unrecorded time is computed as elapsed time minus journaled time, so writing other entries never loses any.


Json = dict[str, Any]

RECORD_MIN_S: Final = 1.0
RECORD_PARTS: Final = 20
"""Capped working time is journaled every twentieth of the cap; an owner's crash can lose that much of it."""

RECEIPT_WAIT_S: Final = 60.0
"""How long an exceeded cap waits for effects in progress before it ends the handoff: twice the HTTP timeout."""

DEADLINE: Final = "deadline"


class WorkTimer:
    """The working-time clock of one ownership, started at the claim.

    Args:
        work: the folded journal, which the owner keeps up to date.

    Attributes:
        cap: the cap that stopped the meter, or "" while it runs.
    """

    def __init__(self, work: Work) -> None:
        self._work, self._before_ms, self._since = work, work.used.ms, time.monotonic()
        self.cap, self._stopped_at = "", 0.0

    def stop(self, cap: str) -> None:
        """Stops the timer and records which budget cap was exceeded. Only the first call counts."""
        if not self.cap:
            self.cap, self._stopped_at = cap, time.monotonic()

    def in_grace_period(self) -> bool:
        """Returns whether a cap has stopped the timer but receipts are still accepted (the grace period)."""
        return bool(self.cap) and time.monotonic() - self._stopped_at < RECEIPT_WAIT_S

    def ms(self) -> int:
        """Returns the working time, in milliseconds, that is not yet in the journal."""
        return self._before_ms + int((time.monotonic() - self._since) * 1000) - self._work.used.ms

    def spend_draft(self) -> Draft:
        """Returns a spend entry for the unrecorded working time."""
        return Draft(Kind.SPEND, write({"ms": self.ms()}))

    def needs_recording(self) -> bool:
        """Returns whether enough unrecorded time has accumulated that it should be journaled."""
        cap_ms = self._work.budget.wallclock_ms
        return cap_ms is not None and self.ms() > max(RECORD_MIN_S * 1000, cap_ms / RECORD_PARTS)

    def exceeded_cap(self) -> str:
        """Returns the name of the exceeded cap, or "" if there is none."""
        if self.cap:
            return self.cap
        if has_passed(self._work.intent["contract"]["deadline"]):
            return DEADLINE
        return self._work.after({"ms": self.ms()}) if self._work.budget.wallclock_ms else ""


def used_up(cap: str) -> Json:
    """Returns the body of the final entry for a handoff that exceeded a cap."""
    return {"reason": cap, "detail": "The deadline has passed." if cap == DEADLINE else f"{cap} is used up."}


def ended_error(work: Work, cap: str = "") -> Ended | BudgetExhausted:
    """Returns the error for a call on a handoff that has ended, or that ``cap`` is about to end."""
    name, end = work.handoff.handoff_id[:12], used_up(cap) if cap else work.end
    if end.get("reason") in (*CAPS, DEADLINE):
        message = f"handoff {name} was given up: {end.get('detail') or end['reason']}"
        return BudgetExhausted(end["reason"], message, "it is kept as a dead letter")
    return Ended(f"handoff {name} is {work.handoff.state}", "dispatch it with another key= to run it again")


# -----------------------------------------------------------------------------------------------------------------
# The task-list row of a worker's handoff. It is written with the entries, so it always matches the journal.


def row_after(handoff: Handoff, entries: Sequence[Entry]) -> TaskView | None:
    """Returns the handoff's task-list row after ``entries``, or None if they do not change it."""
    kinds = [entry.kind for entry in entries if entry.kind in SUMMARY_KINDS]
    if not kinds:
        return None
    before = HandoffSummary(handoff.state, bool(handoff.due), handoff.cancel is not None)
    return row_of(handoff.task_id, fold_summary(before, kinds).scan_state, entries[-1].at)


def row_of(task: str, state: State, at: int) -> TaskView:
    """Returns the task-list row of a handoff that reached a state at a time."""
    return TaskView(task, "", PRINCIPAL, "", state.value, "", at, listed=False)


# -----------------------------------------------------------------------------------------------------------------
# The owned handoff.


_RELINQUISHING_KINDS: Final = frozenset({Kind.ORPHANED, Kind.SUSPENDED, Kind.REVIEW})
"""Entry kinds that end an ownership without ending the handoff."""
_CLAIMED, _PURGED = "another worker or an operator has claimed it", "it was purged"


class _UnacknowledgedAppend(NamedTuple):
    """An append that was sent to the store and has not been acknowledged."""

    bodies: Sequence[Json | None]
    append: Append
    view: TaskView | None


class OwnedHandoff:
    """A handoff owned under this process's fence. Thread-safe.

    Args:
        voter: stores the journal.
        work: the folded journal, including this owner's claim. The hold takes ownership of it.
        stall_s: release the handoff after this long without activity; None means no limit.

    Attributes:
        fence: the fence under which this owner writes.
        lock: held while a write is checked and appended.
        effects: the steps of the effects in progress.
        unconfirmed: drafts whose callers got a ``StoreError``. One repeat of each call is treated as a duplicate.
        on_upkeep_due: called when ``upkeep`` has work to do.
    """

    def __init__(self, voter: Voter, work: Work, stall_s: float | None = None) -> None:
        self.lock = threading.RLock()
        self._end_reason = ""
        self.effects: set[str] = set()
        self.unconfirmed: list[Draft] = []
        self.on_upkeep_due: Callable[[], None] = lambda: None
        self._handle: weakref.ref[Any] | None = None
        self._voter, self.work, self._stall_s = voter, work, stall_s
        self.fence = work.handoff.fence
        self._mirror: Mirror | None = None
        self._in_upkeep = False
        self._active_at, self._meter = time.monotonic(), WorkTimer(work)
        self._unsure: _UnacknowledgedAppend | None = None
        self._request = ""

    @property
    def end_reason(self) -> str:
        """The reason why this ownership ended, or "" while it lasts."""
        return self._end_reason

    @end_reason.setter
    def end_reason(self, reason: str) -> None:
        self._end_reason = reason
        self.on_upkeep_due()

    @property
    def live(self) -> bool:
        """Whether this owner can still write, as far as this process knows."""
        return not self.end_reason and self.work.handoff.terminal is None

    @property
    def has_time_limit(self) -> bool:
        """Whether a time budget, a deadline or a stall timeout applies."""
        caps = self.work.budget.wallclock_ms, self.work.intent["contract"]["deadline"], self._stall_s
        return any(cap is not None for cap in caps)

    @property
    def needs_upkeep(self) -> bool:
        """Whether ``upkeep`` is due: an abandoned context, an unacknowledged append or an exceeded cap."""
        return self._forgotten() or self._unsure is not None or bool(self._meter.cap)

    def worked_on(self, handle: object) -> None:
        """Tracks the worker's context weakly, so that the handoff is released if it is garbage-collected."""
        notify = self.on_upkeep_due  # capturing self would keep the hold alive
        self._handle = weakref.ref(handle, lambda _: notify())

    def active(self) -> None:
        """Resets the stall timer."""
        self._active_at = time.monotonic()

    @contextmanager
    def serving(self, request: str) -> Iterator[None]:
        """Holds the lock, with ``work`` up to date, and writes a request's id, if any, into each new entry."""
        with self.lock:
            self._flush_unacknowledged()
            if request:
                self.unconfirmed.clear()  # the id tells a repeat from an equal call
            self._request = request
            try:
                yield
            finally:
                self._request = ""

    def write(self, kind: Kind, body: Json, text: bytes | None = None) -> int:
        """Appends an entry that only the owner may write. Spend beyond a cap is recorded and ends the handoff.

        Args:
            kind: the entry's kind.
            body: the entry's body.
            text: the body, if already serialized. ``body`` then needs only the fields that the fold reads.

        Returns:
            The entry's journal position.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        draft = Draft(kind, write(body) if text is None else text)
        with self.lock:
            self.check()
            if self.unconfirmed and self._repeats(draft):
                return self.work.handoff.tip.seq
            if kind is Kind.SPEND and (cap := self.work.after(body)):
                self._end_by(cap, [draft])
            self.unconfirmed.append(draft)
            if (
                kind is Kind.REVIEW or self._meter.needs_recording()
            ):  # a busy worker may never leave ``upkeep`` the lock
                self.append([self._meter.spend_draft(), draft], [None, body])
            else:
                self.append([draft], [body])
            self.unconfirmed.pop()
            self.active()
            return self.work.handoff.tip.seq

    def receipt(self, step: str, body: Json, text: bytes) -> None:
        """Appends an effect's outcome. If a cap was exceeded while the effect ran, then ends the handoff."""
        with self.lock:
            self._check_owner()
            self._repeats(draft := Draft(Kind.STEP, text))  # supersedes an unacknowledged checkpoint
            if cap := self._meter.exceeded_cap():
                self._end_by(cap, [draft], step)
            self.append([draft], [body])
            self.active()

    def refresh(self) -> None:
        """Reads the store to detect a takeover or a purge, which an owner otherwise notices only by writing."""
        handoff = self.work.handoff
        if self.live:
            last = self._voter.read(handoff.task_id, handoff.tip.seq - 1)
            if not last or last[-1].fence != self.fence:
                with self.lock:
                    self.end_reason = self._end_reason or (_CLAIMED if last else _PURGED)

    def confirm(self) -> None:
        """Checks ownership and caps against the store's current state, for calls that may write nothing."""
        self.refresh()
        self.check()

    def check(self) -> None:
        """Raises if this process no longer owns the handoff, the handoff has ended or a cap is exceeded.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self._check_owner()
        if cap := self._meter.exceeded_cap():
            self._end_by(cap, [])

    def leave(self, kind: Kind, reason: str, detail: str = "") -> None:
        """Checks ownership and ends it (``let_go``) at the worker's request. Safe to retry after a store error.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        with self.lock:
            self._flush_unacknowledged()
            if not self._repeats(draft := Draft(kind, b"")):
                self.check()
                self.unconfirmed.append(draft)
                self.let_go(kind, reason, detail)
                self.unconfirmed.pop()

    def let_go(self, kind: Kind, reason: str, detail: str = "") -> None:
        """Ends this ownership with an ``orphaned``, ``suspended`` or ``failed`` entry, unless it is already over.

        Raises:
            StoreError: the outcome of the write is unknown; it will be retried.
        """
        with self.lock:
            if not self.end_reason:
                self._flush_unacknowledged()
            if not self.live:
                return
            details = {"reason": reason, "by": self.work.handoff.owner, **({"detail": detail} if detail else {})}
            if self._meter.cap:
                kind, details = Kind.FAILED, used_up(self._meter.cap)
            self.end(kind, details)

    def upkeep(self) -> None:
        """Runs periodic upkeep: releases an abandoned or stalled handoff, enforces caps and records working time.

        Raises:
            SidecarError: the handoff has ended or was lost, or the store is unavailable.
        """
        if not self.lock.acquire(blocking=False):
            return  # another thread is writing and makes its own checks
        self._in_upkeep = True
        try:
            if self._forgotten():
                self.let_go(Kind.ORPHANED, "dropped", "its worker forgot it")
            elif self.effects and self._meter.in_grace_period():
                self._flush_unacknowledged()
            elif self._stall_s is not None and time.monotonic() - self._active_at > self._stall_s:
                self.let_go(Kind.ORPHANED, "stalled", f"nothing was noted for {self._stall_s:g} s")
            elif self.live:
                self.check()
                if self._meter.needs_recording():
                    self.append([self._meter.spend_draft()])
        finally:
            self._in_upkeep = False
            self.lock.release()

    def ship_through(self, mirror: Mirror | None) -> None:
        """Ships the journal from now on, or with None stops shipping it. Later owners learn it from the journal.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        with self.lock:
            self.check()
            self._mirror = mirror
            self.append([Draft(Kind.STEP, write({"peer": mirror.peer if mirror else "", "receipts": []}))])

    def confirm_shipped(self) -> None:
        """Returns when the host that the journal is shipped to, if any, has all of it.

        Raises:
            Fenced, NotNow, TransportError: see ``TaskContext.complete``.
        """
        if self.work.peer:
            with self._shipping() as mirror:
                mirror.confirm(self.work.handoff.tip.seq)

    @contextmanager
    def _shipping(self) -> Iterator[Mirror]:
        """Yields the mirror. If the other host has taken over, suspends the handoff here, so that none runs it."""
        with self.lock:
            if self._mirror is None:
                message = f"handoff {self._name} was shipped to {self.work.peer}, which may have taken it over"
                raise NotNow(message, "call ship_envelope in this process, or stop_shipping if that host is gone")
            try:
                yield self._mirror
            except Fenced:
                self._mirror = None
                self.let_go(Kind.SUSPENDED, "taken_over", f"{self.work.peer} has taken it over")
                raise

    def append(self, drafts: Sequence[Draft], bodies: Sequence[Json | None] = ()) -> None:
        """Appends entries atomically. The caller holds the lock and has called ``check``.

        Args:
            drafts: the entries to append.
            bodies: their parsed bodies, if the caller has them.

        Raises:
            Fenced: another owner has claimed the handoff.
            StoreError: the outcome of the write is unknown.
        """
        if self._request:
            tag = write({"request": self._request})[:-1] + b","
            drafts, bodies = [Draft(each.kind, tag + each.body[1:]) for each in drafts], ()
        handoff = self.work.handoff
        entries = chain(handoff.tip, self.fence, now_ms(), drafts)
        completes = drafts[-1].kind is Kind.COMPLETED
        if completes and self.work.peer:
            with self._shipping() as mirror:
                entries = mirror.offer(entries)
        append = Append(handoff.task_id, self.fence, handoff.tip.seq, handoff.tip.hash, entries, handoff.tip.seq)
        self._unsure = _UnacknowledgedAppend(bodies or [None] * len(drafts), append, row_after(handoff, entries))
        self._flush_unacknowledged()
        if self._mirror and not completes and not self._in_upkeep:  # upkeep's thread also renews the session
            harmless = (Fenced,) if self.end_reason else ()  # a worker that has just let go has nothing to lose
            with suppress(*harmless), self._shipping() as mirror:
                mirror.follow(entries)

    def end(self, kind: Kind, body: Json) -> None:
        """Appends this ownership's last entry. The caller holds the lock and has called ``check``."""
        self.append([Draft(kind, write({**body, "ms": self._meter.ms()}))])

    def _flush_unacknowledged(self) -> None:
        """Sends the unacknowledged append, if any, and folds its entries once the store accepts it."""
        if self._unsure is None:
            return
        bodies, append, view = self._unsure
        try:
            answer = self._voter.append(append, view)
        except SidecarError:
            self.on_upkeep_due()
            raise
        self._unsure = None
        if isinstance(answer, Refused):
            self.unconfirmed.clear()
            self.end_reason = _PURGED if answer.reason is Refusal.PURGED else _CLAIMED
            raise Fenced(f"handoff {self._name}: {self.end_reason}", "earlier writes are kept")
        for entry, body in zip(append.entries, bodies, strict=True):
            self.work.apply(entry, body, trusted=True)
        if (last := append.entries[-1]).kind in _RELINQUISHING_KINDS:
            self.end_reason = parse_entry(last)["reason"]
        elif self.work.handoff.terminal is not None:
            self.on_upkeep_due()

    def _repeats(self, draft: Draft) -> bool:
        """Returns whether a draft repeats a call that got a store error and has since been written.

        Any other draft supersedes the remembered ones, except spend entries, whose order does not matter.
        """
        if draft in self.unconfirmed:
            self.unconfirmed.remove(draft)
            return True
        self.unconfirmed = [each for each in self.unconfirmed if each.kind is Kind.SPEND]
        return False

    def _forgotten(self) -> bool:
        """Returns whether the worker's context has been garbage-collected."""
        return self._handle is not None and self._handle() is None

    def _check_owner(self) -> None:
        self._flush_unacknowledged()
        if self.end_reason:
            raise Fenced(
                f"handoff {self._name}: this worker no longer owns it: {self.end_reason}",
                "claim it again to continue",
            )
        if self.work.handoff.terminal is not None:
            raise ended_error(self.work)

    def _end_by(self, cap: str, first: Sequence[Draft], settled: str = "") -> None:
        self._meter.stop(cap)
        self.on_upkeep_due()
        if self.effects <= {settled} or not self._meter.in_grace_period():
            self.append([*first, Draft(Kind.FAILED, write({**used_up(cap), "ms": self._meter.ms()}))])
        elif first:
            self.append(first)
        raise ended_error(self.work, cap)

    @property
    def _name(self) -> str:
        return self.work.handoff.handoff_id[:12]
