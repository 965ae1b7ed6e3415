"""A handoff's row in memory, and the change that a batch of operations makes to it."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import orjson

from bridge.consensus.quorum import Append, Appended, AppendPlan, Refused, VoterView
from bridge.journal import TERMINAL, Entry, Fence, Tip
from bridge.lifecycle.push import DeliveryStatus
from bridge.lifecycle.states import State
from bridge.lifecycle.summary import SUMMARY_KINDS, HandoffSummary, fold_summary
from bridge.lifecycle.work import PRINCIPAL
from sidecar.base.records import KeyRow, TaskView
from sidecar.store.postgres.schema import AT_WORK, ENDED, WAITING, digest, handoffs
from sidecar.store.postgres.statements import escape
from sidecar.store.sealing import sealed

COLUMNS = handoffs.c[
    "version", "promised_n", "promised_session", "tip_n", "tip_session", "tip_seq", "tip_hash",
    "granted_n", "granted_session", "granted_until_ms", "purged",
    "state", "due", "cancel", "released", "push", "terminal_seq", "worker", "ended_ms", "lost",
]  # fmt: skip
"""The columns that ``HandoffState.from_row`` takes."""


class HandoffState(NamedTuple):
    """A row of ``handoffs``. Its version is None if the row does not exist."""

    version: int | None
    view: VoterView
    summary: HandoffSummary = HandoffSummary()
    terminal_seq: int = 0
    worker: bool = False
    ended_ms: int | None = None
    lost: bool = False

    @classmethod
    def absent(cls, task: str) -> HandoffState:
        """Returns the state of an unknown handoff."""
        return cls(None, VoterView.empty(task))

    @classmethod
    def from_row(cls, row: Sequence[Any]) -> HandoffState:
        """Converts the values of ``COLUMNS``."""
        tip, granted = Tip(Fence(*row[3:5]), row[5], row[6].hex()), None if row[7] is None else Fence(*row[7:9])
        view = VoterView(Fence(*row[1:3]), tip, tip.seq, granted, row[9], row[10])
        summary = HandoffSummary(State(row[11]), row[12], row[13], row[14], DeliveryStatus(row[15]))
        return cls(row[0], view, summary, *row[16:20])

    @property
    def phase(self) -> int:
        """Whether the handoff is at work, waits, or is over: purged, or ended with no notification pending."""
        if self.view.purged or (self.terminal_seq and self.summary.push is not DeliveryStatus.PENDING):
            return ENDED
        return WAITING if self.summary.is_dormant else AT_WORK

    def columns(self, task: str) -> dict[str, Any]:
        """Returns the row as JSON values."""
        view, summary = self.view, self.summary
        granted_n, granted_session = view.granted or (None, None)
        return {
            "task": escape(task), "version": self.version, "promised_n": view.promised.n,
            "promised_session": view.promised.session, "tip_n": view.tip.fence.n,
            "tip_session": view.tip.fence.session, "tip_seq": view.tip.seq, "tip_hash": f"\\x{view.tip.hash}",
            "granted_n": granted_n, "granted_session": granted_session, "granted_until_ms": view.granted_until_ms,
            "purged": view.purged, "state": summary.state, "due": summary.due, "cancel": summary.cancel,
            "released": summary.released, "push": summary.push, "terminal_seq": self.terminal_seq,
            "worker": self.worker, "ended_ms": self.ended_ms, "phase": self.phase,
        }  # fmt: skip


class Encoded(NamedTuple):
    """One change as ``write_changes`` takes it: JSON that refers to ranges of ``bodies``."""

    task: str
    json: bytes
    bodies: bytes


Decision = tuple[VoterView, AppendPlan, Appended] | Refused


class Change:
    """The pending writes to one handoff. They are applied together, or not at all.

    Args:
        before: the row on which the operations are decided.
        read_hash: reads the hash of one of the task's stored entries.

    Attributes:
        state: the row after the operations so far.
        accepted: an operation has succeeded, so the change must be written before any is answered.
    """

    def __init__(self, task: str, before: HandoffState, read_hash: Callable[[str, int], str | None]) -> None:
        self.task, self.before, self.state = task, before, before
        self.accepted = False
        self.entries: list[Entry] = []
        self.view: TaskView | None = None
        self.keys: dict[tuple[str, int], KeyRow] = {}
        self.inbox: list[int] = []
        self._read_hash = read_hash

    @classmethod
    def for_new_handoff(cls, task: str) -> Change:
        """Returns a change that creates a handoff's row if there is none."""
        return cls(task, HandoffState.absent(task), lambda _task, _seq: None)

    def stored_hash(self, seq: int) -> str | None:
        """Returns the hash of the entry at a position, which may be part of this change."""
        pending = seq - self.before.view.tip.seq - 1
        return self.entries[pending].hash if pending >= 0 else self._read_hash(self.task, seq)

    def accept(self, view: VoterView) -> None:
        """Applies the voter's state after an accepted operation."""
        self.state, self.accepted = self.state._replace(view=view), True

    def append(self, append: Append, decision: Decision, shown: TaskView | None) -> Appended | Refused:
        """Applies the decision about an append, with its task view, and returns the answer."""
        if isinstance(decision, Refused):
            return decision
        view, plan, appended = decision
        self.accept(view)
        self.entries += plan.add
        if summary_entries := [entry for entry in plan.add if entry.kind in SUMMARY_KINDS]:
            self.state = self.state._replace(
                summary=fold_summary(self.state.summary, [entry.kind for entry in summary_entries])
            )
            end = next((entry for entry in summary_entries if entry.kind in TERMINAL), None)
            if end is not None and not self.state.terminal_seq:
                self.state = self.state._replace(terminal_seq=end.seq, ended_ms=end.at)
        # The repeat of an earlier append must not bring back its view.
        if shown is not None and append.after_seq + len(append.entries) == view.tip.seq:
            self.view = shown
            ended_ms = shown.status_at if self.state.terminal_seq else None
            self.state = self.state._replace(worker=is_workers(shown), ended_ms=ended_ms)
        return appended

    def encode(self, version: int, *, encrypts: bool = False) -> Encoded:
        """Gives the row a version that it has never had, and returns the change for the server."""
        self.state = self.state._replace(version=version)
        bodies = bytearray()

        def place(body: bytes | None, kind: str = "") -> tuple[int | None, int | None]:
            if body is None:
                return None, None
            body = sealed(body, kind) if encrypts else body
            bodies.extend(body)
            return len(bodies) - len(body), len(body)

        change: dict[str, Any] = {
            "row": self.state.columns(self.task),
            "entries": [
                (seq, *fence, kind, at, body_hash, prev, hash_, *place(body, kind))
                for seq, fence, kind, at, body_hash, prev, hash_, body in self.entries
            ],
        }
        if self.before.version is not None:
            change["expected"] = self.before.version
        if self.view is not None:
            change["view"], change["finished"] = view_columns(self.view), place(self.view.finished)
        if self.keys:
            change["keys"] = [key_columns(key) for key in self.keys.values()]
        if self.inbox:
            change["inbox"] = self.inbox
        change["size"] = len(bodies)
        # orjson's result keeps a large buffer, which the copy does not.
        return Encoded(self.task, bytes(memoryview(orjson.dumps(change))), bytes(bodies))


def is_workers(view: TaskView) -> bool:
    """Returns whether a view is of a worker's handoff, not of a client's task."""
    return view.principal == PRINCIPAL and not view.listed


def view_columns(view: TaskView) -> dict[str, Any]:
    """Returns a row of ``tasks`` as JSON values, without its id and its final Task."""
    return {
        "caller": f"\\x{digest(view.tenant, view.principal).hex()}",
        "context": f"\\x{digest(view.tenant, view.principal, view.context_id).hex()}",
        "tenant": escape(view.tenant), "principal": escape(view.principal), "context_id": escape(view.context_id),
        "state": view.state, "task_state": escape(view.task_state), "status_at": view.status_at,
        "listed": view.listed,
    }  # fmt: skip


def key_columns(key: KeyRow) -> dict[str, Any]:
    """Returns a row of ``keys`` as JSON values."""
    return {
        "key_hash": escape(key.key_hash), "generation": key.generation, "task": escape(key.task_id),
        "intent": escape(key.intent), "answered": key.answered,
    }  # fmt: skip
