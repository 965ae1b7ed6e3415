"""An in-memory ``Voter``, which shows that the worker's store interface does not depend on SQL.

It can fail before or after a write, to test outcomes that the worker cannot know.
"""

from __future__ import annotations

import itertools
from threading import Lock

from bridge.consensus.quorum import Append, Appended, Claim, Refused, VoterView, decide_append, decide_dispatch
from bridge.consensus.takeover import decide_takeover
from bridge.journal import Entry
from bridge.lifecycle.work import IDLE_STATES
from sidecar.base.errors import StoreUnavailable
from sidecar.base.records import TaskView

_SESSIONS = itertools.count(1)


class SharedState:
    """What several processes share: journals, and who is known to be dead."""

    def __init__(self) -> None:
        self.lock = Lock()
        self.views: dict[str, VoterView] = {}
        self.entries: dict[str, list[Entry]] = {}
        self.rows: dict[str, TaskView] = {}
        self.dead: dict[str, str] = {}


class Killed(BaseException):
    """The process is gone: nothing of it runs any more."""


class MemoryVoter:
    """One process at a shelf.

    Attributes:
        fails: "before": the next write is not made; "after": it is, and its answer is lost.
        lives: moments that this process still lives through; there is one before and one after each write, and
            a test may add others.
    """

    def __init__(self, shelf: SharedState) -> None:
        self.session, self.ttl_ms = f"memory{next(_SESSIONS)}", 3000
        self.fails = ""
        self.lives = -1
        self._shelf = shelf

    def pass_by(self) -> None:
        """A moment at which the process may be killed."""
        if self.lives == 0:
            self.die()
            raise Killed
        self.lives -= 1

    def read(self, task: str, after: int = 0) -> list[Entry]:
        with self._shelf.lock:
            return self._shelf.entries.get(task, [])[after:]

    def dispatch(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        with self._shelf.lock:
            seen = self._view(append.task)
            return self._carry_out(append, view, decide_dispatch(seen, append, self._hash(append.task), voters=1))

    def claim(self, claim: Claim, append: Append, view: TaskView | None = None) -> Appended | Refused:
        with self._shelf.lock:
            seen = self._view(append.task)
            holder = seen.tip.fence.session
            row = self._shelf.rows.get(append.task)
            released = row is not None and row.state in IDLE_STATES
            blocks = holder not in ("", claim.candidate, *self._shelf.dead) and not released
            known = self._hash(append.task)
            answer = decide_takeover(seen, claim, append, known, holder_blocks=blocks, now_ms=0)
            return self._carry_out(append, view, answer)

    def append(self, append: Append, view: TaskView | None = None) -> Appended | Refused:
        with self._shelf.lock:
            seen = self._view(append.task)
            return self._carry_out(append, view, decide_append(seen, append, self._hash(append.task), voters=1))

    def gone(self, session: str) -> str:
        return self._shelf.dead.get(session, "")

    def renew(self) -> bool:
        return self.session not in self._shelf.dead

    def close(self) -> None:
        self._shelf.dead.setdefault(self.session, "released")

    def die(self) -> None:
        """What the others see when this process is killed."""
        self._shelf.dead[self.session] = "lock_freed"

    def _view(self, task: str) -> VoterView:
        return self._shelf.views.get(task, VoterView.empty(task))

    def _hash(self, task: str):  # type: ignore[no-untyped-def]
        entries = self._shelf.entries.get(task, [])
        return lambda seq: entries[seq - 1].hash if 0 < seq <= len(entries) else None

    def _carry_out(self, append: Append, row: TaskView | None, decision) -> Appended | Refused:  # type: ignore[no-untyped-def]
        self.pass_by()
        fails, self.fails = self.fails, ""
        if fails == "before":
            raise StoreUnavailable("the disk was away")
        if isinstance(decision, Refused):
            return decision
        view, plan, appended = decision
        entries = self._shelf.entries.setdefault(append.task, [])
        if plan.cut_from is not None:
            del entries[plan.cut_from - 1 :]
        entries += plan.add
        self._shelf.views[append.task] = view
        if row is not None:
            self._shelf.rows[append.task] = row
        self.pass_by()
        if fails == "after":
            raise StoreUnavailable("the answer was lost")
        done: Appended = appended
        return done
