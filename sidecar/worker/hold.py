"""One handoff that this process owns: what may be written of it now, and that it is written once.

Every word of a worker's goes through here, under one lock: is it still ours, is anything left of the budget, has
the deadline passed? Then it is appended, and only what the store has acknowledged is folded. An append of which
nobody knows the outcome is offered again before anything else is; the call that is repeated after such an error
is taken for that very append. The failures this prevents: a result after the cap, a checkpoint that was told
twice, two threads of one worker that write past each other.

This file must not know how a worker asks (``context``) or how its store works.
"""

from __future__ import annotations

import threading
import time
import weakref
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import parse_stored, write
from bridge.quorum import Append, Refusal, Refused
from bridge.work import Work
from sidecar.errors import Fenced, SidecarError
from sidecar.records import TaskView
from sidecar.worker.meter import Meter, ended, used_up
from sidecar.worker.row import row_after
from sidecar.worker.voter import Voter

Json = dict[str, Any]

_LEFT: Final = frozenset({Kind.ORPHANED, Kind.SUSPENDED, Kind.REVIEW})
"""What an owner writes last, whoever may go on then."""


class _Unsure(NamedTuple):
    """What the store was asked and has not answered."""

    drafts: list[Draft]
    bodies: Sequence[Json | None]
    append: Append
    view: TaskView | None


class Hold:
    """A handoff under this process's fence. Any thread may call it.

    Args:
        voter: keeps the journal.
        work: its fold, with this owner's claim; the hold's own from now on.
        stall_s: give it up when nothing was noted for so long; None: thinking may take as long as it takes.

    Attributes:
        lock: held while something is decided and written.
        effects: steps that are being done at this moment.
        unheard: what callers wanted written who were told that nobody knows; each may come once more.
        tell: called when there is something for ``look`` to see.
    """

    def __init__(self, voter: Voter, work: Work, stall_s: float | None = None) -> None:
        self.lock = threading.RLock()
        self._over = ""
        self.effects: set[str] = set()
        self.unheard: list[Draft] = []
        self.tell: Callable[[], None] = lambda: None
        self._handle: weakref.ref[Any] | None = None
        self._voter, self.work, self._stall_s = voter, work, stall_s
        self._fence = work.handoff.fence
        self._active_at, self._meter = time.monotonic(), Meter(work)
        self._unsure: _Unsure | None = None

    @property
    def fence(self) -> Fence:
        """Under which this owner writes."""
        return self._fence

    @property
    def over(self) -> str:
        """Why this process owns it no more, "" while it does."""
        return self._over

    @over.setter
    def over(self, why: str) -> None:
        self._over = why
        self.tell()

    @property
    def timed(self) -> bool:
        """Whether it may come to its end because time passes."""
        caps = self.work.budget.wallclock_ms, self.work.intent["contract"]["deadline"], self._stall_s
        return any(cap is not None for cap in caps)

    @property
    def wants(self) -> bool:
        """Whether ``look`` has something to do: it was forgotten, the store is silent, or its end is due."""
        return self._forgotten() or self._unsure is not None or bool(self._meter.cap)

    def worked_on(self, handle: object) -> None:
        """This is what the worker has of it from now on."""
        tell = self.tell  # not the hold: it would keep itself in memory
        self._handle = weakref.ref(handle, lambda _: tell())

    def active(self) -> None:
        """Something is being done: it does not stall."""
        self._active_at = time.monotonic()

    def write(
        self, kind: Kind, body: Json, text: bytes | None = None, *, noted: Mapping[str, Any] | None = None
    ) -> int:
        """Append an entry that only an owner may write.

        Args:
            kind: of the entry.
            body: of it.
            text: of the body, where it is written already; then ``body`` need only say what is folded.
            noted: what it says was used. What it brings past a cap is written down and is the last.

        Returns:
            Its journal position.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        draft = Draft(kind, write(body) if text is None else text)
        with self.lock:
            self.check()
            if self.unheard and self._repeats(draft):
                return self.work.handoff.tip.seq
            cap = self.work.after(noted) if noted else ""
            if cap:
                self._end_by(cap, [draft])
            self.unheard.append(draft)
            if kind is Kind.REVIEW or self._meter.due():  # ``look`` may never find the lock of a busy worker free
                self.append([self._meter.note(), draft], [None, body])
            else:
                self.append([draft], [body])
            self.unheard.pop()
            self.active()
            return self.work.handoff.tip.seq

    def receipt(self, step: str, body: Json, text: bytes) -> None:
        """``write`` what came of an effect. It has happened: a cap that was passed meanwhile comes behind it."""
        with self.lock:
            self._check_owner()
            self._repeats(draft := Draft(Kind.STEP, text))  # it overtakes an unheard checkpoint
            if cap := self._meter.passed():
                self._end_by(cap, [draft], step)
            self.append([draft], [body])
            self.active()

    def refresh(self) -> None:
        """Ask the store whether somebody else has it by now: who writes nothing is not told otherwise."""
        handoff = self.work.handoff
        if not self.over and handoff.terminal is None:
            last = self._voter.read(handoff.task_id, handoff.tip.seq - 1)
            if not last or last[-1].fence != self._fence:
                with self.lock:
                    self.over = self._over or ("somebody else has claimed it" if last else "it was purged")

    def confirm(self) -> None:
        """``check``, for a call that may write nothing."""
        self.refresh()
        self.check()

    def check(self) -> None:
        """Refuse whatever comes once this process owns it no more, it has ended, or its time is over.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        self._check_owner()
        if cap := self._meter.passed():
            self._end_by(cap, [])

    def leave(self, kind: Kind, reason: str, detail: str = "") -> None:
        """``let_go`` by its worker's own word, which an owner only may say; the same again is no error.

        Raises:
            Fenced, Ended, BudgetExhausted, StoreError: see their classes.
        """
        with self.lock:
            self._settle()
            if not self._repeats(word := Draft(kind, b"")):
                self.check()
                self.unheard.append(word)
                self.let_go(kind, reason, detail)
                self.unheard.pop()

    def let_go(self, kind: Kind, reason: str, detail: str = "") -> None:
        """Give it up: to whoever comes next (``orphaned``), until it is resumed (``suspended``), or ``failed``.

        Raises:
            StoreError: nobody knows whether that was written; it will be tried again.
        """
        with self.lock:
            if not self.over:
                self._settle()
            if self.over or self.work.handoff.terminal is not None:
                return
            said = {"reason": reason, "by": self.work.handoff.owner, **({"detail": detail} if detail else {})}
            if self._meter.cap:
                kind, said = Kind.FAILED, used_up(self._meter.cap)
            self.end(kind, said)

    def look(self) -> None:
        """What has to be done for it although its worker says nothing; called now and then.

        Raises:
            SidecarError: it was ended or lost by this, or the store cannot be used.
        """
        if not self.lock.acquire(blocking=False):
            return  # somebody is writing: it is in good hands
        try:
            if self._forgotten():
                self.let_go(Kind.ORPHANED, "dropped", "its worker forgot it")
            elif self.effects and self._meter.patient():
                self._settle()
            elif self._stall_s is not None and time.monotonic() - self._active_at > self._stall_s:
                self.let_go(Kind.ORPHANED, "stalled", f"nothing was noted for {self._stall_s:g} s")
            elif not self.over and self.work.handoff.terminal is None:
                self.check()
                if self._meter.due():
                    self.append([self._meter.note()])
        finally:
            self.lock.release()

    def append(self, drafts: Sequence[Draft], bodies: Sequence[Json | None] = ()) -> None:
        """Write entries at once; the caller holds the lock and has checked.

        Args:
            drafts: what to append.
            bodies: of them, parsed, where the caller has them.

        Raises:
            Fenced: somebody else has claimed it. StoreError: nobody knows.
        """
        handoff, now_ms = self.work.handoff, time.time_ns() // 1_000_000
        entries = chain(handoff.tip, self._fence, now_ms, drafts)
        append = Append(handoff.task_id, self._fence, handoff.tip.seq, handoff.tip.hash, entries, handoff.tip.seq)
        self._unsure = _Unsure([*drafts], bodies or [None] * len(drafts), append, row_after(handoff, entries))
        self._settle()

    def end(self, kind: Kind, body: Json) -> None:
        """Write the last entry; the caller holds the lock and has checked."""
        self.append([Draft(kind, write({**body, "ms": self._meter.ms()}))])

    def _settle(self) -> None:
        """Have the store answer what it was asked last."""
        if self._unsure is None:
            return
        drafts, bodies, append, view = self._unsure
        try:
            answer = self._voter.append(append, view)
        except SidecarError:
            self.tell()
            raise
        self._unsure = None
        if isinstance(answer, Refused):
            self.unheard.clear()
            self.over = "it was purged" if answer.reason is Refusal.PURGED else "somebody else has claimed it"
            raise Fenced(f"handoff {self._name}: {self.over}", "what was written before that stands")
        for entry, body in zip(append.entries, bodies, strict=True):
            self.work.apply(entry, body, trusted=True)
        if drafts[-1].kind in _LEFT:
            self.over = parse_stored(drafts[-1].body)["reason"]
        elif self.work.handoff.terminal is not None:
            self.tell()

    def _repeats(self, draft: Draft) -> bool:
        """Whether a call was carried out already. Sums have no order; all else is overtaken by the next word."""
        if draft in self.unheard:
            self.unheard.remove(draft)
            return True
        self.unheard = [each for each in self.unheard if each.kind is Kind.SPEND]
        return False

    def _forgotten(self) -> bool:
        """Nobody works on it any more: what its worker had of it is gone."""
        return self._handle is not None and self._handle() is None

    def _check_owner(self) -> None:
        self._settle()
        if self.over:
            raise Fenced(f"handoff {self._name}: this worker owns it no more: {self.over}", "claim it again")
        if self.work.handoff.terminal is not None:
            raise ended(self.work)

    def _end_by(self, cap: str, first: Sequence[Draft], settled: str = "") -> None:
        self._meter.stop(cap)
        self.tell()
        if self.effects <= {settled} or not self._meter.patient():
            self.append([*first, Draft(Kind.FAILED, write({**used_up(cap), "ms": self._meter.ms()}))])
        elif first:
            self.append(first)
        raise ended(self.work, cap)

    @property
    def _name(self) -> str:
        return self.work.handoff.handoff_id[:12]
