"""Handoffs that a worker runs: a program that claims, checkpoints and completes them without an A2A agent.

They use the same journal and transitions as A2A handoffs. Their ``group`` is ``GROUP``, so no sidecar runs them.
This module folds the budget usage, the latest checkpoint and the effect receipts. Every owner derives these from
the journal alone, so the budget and the resume point carry over a takeover.

The worker service may add ``request``, the id of the request that wrote it, to any entry.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final, NamedTuple

from bridge.entries import TerminalBody, parse_entry
from bridge.errors import BrokenChain
from bridge.journal import TERMINAL, Entry, Fence, Kind
from bridge.jsontext import parse_stored
from bridge.lifecycle.approval import REASON
from bridge.lifecycle.budget import Budget, ResourceUsage, exhausted_cap, read_budget
from bridge.lifecycle.envelope import (
    INTENT_VERSION,
    Contract,
    Intent,
    MessageKey,
    compact_hash,
    handoff_id,
    task_id,
    verify_envelope,
)
from bridge.lifecycle.handoff import Handoff
from bridge.lifecycle.states import State
from bridge.review import DONE, INTENDED, marks_problem

GROUP: Final = "worker"
PRINCIPAL: Final = "worker"

_TASK_CACHE_MAX: Final = 4096
"""Size of the task id cache. Every worker call names its handoff, and a lookup is cheaper than the hash."""

NOTHING_TO_PARSE: Final[dict[str, Any]] = {"state": None}
"""Placeholder for a checkpoint's body, whose state is parsed only on demand."""

REQUESTS_MAX: Final = 1000
"""How many of a handoff's latest requests are recognised when they are sent again."""

_OF_HOSTS: Final = frozenset({"drain", "no_agent_here", "died", "hangs"})
"""Reasons of ``orphaned`` entries that concern the process that wrote for a worker, and not the worker."""


class Lease(NamedTuple):
    """The claim of a worker for which a service writes. It outlasts that service: another one can continue it.

    Attributes:
        fence: the number that the worker presents, which is that of the claim's first fence.
        seconds: how long the worker may be silent.
        stall_s: how long it may report no progress; None means no limit.
        grace_s: how long the handoff is reserved for the worker once its service is found gone.
        writer: the fence of the service that began or last continued the claim.
    """

    fence: int
    seconds: float
    stall_s: float | None
    grace_s: float
    writer: Fence


def lease_after(lease: Lease | None, entry: Entry, body: Mapping[str, Any]) -> Lease | None:
    """Returns the lease that is in force after an entry. It outlasts the end, so that its worker learns why."""
    if entry.kind is Kind.BOUND and "refused" not in body:
        if (terms := body.get("lease")) is None:
            return None
        fence = terms.get("fence", entry.fence.n)
        return Lease(fence, terms.get("seconds", 0), terms.get("stall_s"), terms.get("grace_s", 0), entry.fence)
    if lease is None or entry.kind is Kind.SUSPENDED:
        return None
    ends = (
        (entry.kind is Kind.ORPHANED and body.get("reason") not in _OF_HOSTS)
        or (entry.kind is Kind.REVIEW and body.get("reason") != REASON)
        or (entry.kind in TERMINAL and body.get("reason") == "operator")
    )
    return None if ends else lease


def intent_of_work(
    kind: str, inputs: dict[str, Any], contract: Contract, *, parent: str | None = None, key: str | None = None
) -> Intent:
    """Returns the intent of a handoff for a worker.

    ``kind`` is a name that dispatchers and workers agree on. ``key`` distinguishes this handoff from others with
    an otherwise identical intent.
    """
    intent = Intent(version=INTENT_VERSION, kind=kind, inputs=inputs, contract=contract, parent=parent)
    if key is not None:
        intent["key"] = key
    return intent


@lru_cache(_TASK_CACHE_MAX)
def task_of_work(handoff: str) -> str:
    """Returns the task id under which a handoff's journal is stored. The same intent finds the same task."""
    return task_id(MessageKey("", PRINCIPAL, None, handoff), 0)


def dispatched_work(
    intent: Intent, receipts: Sequence[Mapping[str, Any]] = (), origin: Mapping[str, Any] | None = None
) -> dict[str, Any]:
    """Returns the body of the ``dispatched`` entry. For ``receipts`` see ``Work.handed_on``."""
    handoff = handoff_id(intent) if origin is None else compact_hash(origin)
    return {
        "task": task_of_work(handoff),
        "handoff": handoff,
        "key": {"tenant": "", "principal": PRINCIPAL, "task": None, "messageId": handoff, "generation": 0},
        "intent": intent,
        "voters": ["self"],
        "group": GROUP,
        "context": None,
        **({"receipts": [*receipts]} if receipts else {}),
        **({"origin": origin} if origin else {}),
    }


def is_worker_journal(entries: Sequence[Entry]) -> bool:
    """Returns whether a journal belongs to a worker's handoff; if it is erased, its last entry tells."""
    if not entries:
        return False
    body = parse_stored(entries[0].body or entries[-1].body or b"{}")
    return body.get("group") == GROUP and "protocol" not in body  # an A2A agent's group may have that name too


class Work:
    """The state of a worker's handoff, folded from its journal.

    Attributes:
        handoff: the generic handoff state.
        used: the usage so far.
        checkpoints: number of checkpoints written.
        marks: effect marks, oldest first; in those that an operator settled, ``by`` names the operator.
        requester: the session that requested an approval, until a run continues; else "".
        peer: the address of a host that has a copy of the journal and may take the handoff over; else "".
        resolved_ms: when the last review was resolved.
        lease: the current claim, if it was made through a service.
        requests: the position of the last entry that each of the latest requests wrote, by request id.
    """

    def __init__(self, task: str) -> None:
        self.handoff = Handoff.absent(task)
        self.budget = Budget()
        self.used = ResourceUsage()
        self.checkpoints = 0
        self.marks: list[dict[str, Any]] = []
        self.requester, self.resolved_ms = "", 0
        self.lease: Lease | None = None
        self.requests: dict[str, int] = {}
        self.peer = ""
        self._checkpoint: bytes | None = None
        self._results: dict[str, Any] = {}
        self._ended: Entry | None = None

    @classmethod
    def fold(cls, task: str, entries: Iterable[Entry]) -> Work:
        """Verifies every entry of a journal and returns the resulting state.

        Raises:
            BridgeError: at the first invalid or altered entry.
        """
        work = cls(task)
        work.read_on(entries)
        return work

    def read_on(self, entries: Iterable[Entry]) -> None:
        """Verifies and applies further entries; raises like ``fold``."""
        for entry in entries:
            self.apply(entry)
        if self.checkpoints and self._checkpoint is None:  # the work would restart from scratch
            raise BrokenChain(self.handoff.cut, "the newest checkpoint has no body")

    @property
    def intent(self) -> Intent:
        """The intent that was dispatched."""
        intent: Intent = self.handoff.dispatched["intent"]
        return intent

    @property
    def checkpoint(self) -> Any:
        """The state to resume from, or None before the first checkpoint. Each access returns a fresh copy."""
        return None if self._checkpoint is None else parse_stored(self._checkpoint)["state"]

    @property
    def end(self) -> TerminalBody:
        """The body of the terminal entry; empty until the handoff ends."""
        return {} if self._ended is None else parse_entry(self._ended, TerminalBody)

    @property
    def exhausted_cap(self) -> str:
        """The name of the exhausted budget cap, ``max_attempts`` if no further attempt may begin, or ""."""
        spent = exhausted_cap(self.budget, self.used)
        return spent or ("max_attempts" if self.handoff.charged >= self.budget.attempts else "")

    def after(self, noted: Mapping[str, Any]) -> str:
        """Returns the name of the cap that this additional usage would exhaust, or ""."""
        return exhausted_cap(self.budget, self.used.plus(noted))

    def left_open(self, count: int) -> list[str]:
        """Returns the steps whose latest mark is ``intended`` and is among the first ``count`` marks."""
        last = {mark["step"]: place for place, mark in enumerate(self.marks)}
        return [step for step, place in last.items() if place < count and self.marks[place]["phase"] == INTENDED]

    def handed_on(self, by: str) -> list[dict[str, Any]]:
        """Returns the marks that a retry inherits so that it repeats no effect; ``by`` is the retrying operator.

        Answers to approvals have no ``intended`` mark and are not inherited. Each receipt gets a ``by`` field,
        like every receipt that no checkpoint covers yet.
        """
        open_steps = {mark["step"] for mark in self.marks if mark["phase"] == INTENDED}
        open_marks = [mark for mark in self.marks if mark["step"] in open_steps]
        return [{"by": by, **mark} if mark["phase"] == DONE else mark for mark in open_marks]

    def apply(self, entry: Entry, body: dict[str, Any] | None = None, *, trusted: bool = False) -> None:
        """Applies the next entry, or raises and changes nothing. Arguments are those of ``Handoff.apply``."""
        kind, handoff, ended = entry.kind, self.handoff, self.handoff.terminal is not None
        if body is None:
            if entry.body is None and kind is not Kind.STEP:
                raise BrokenChain(entry.seq, f"the body of the {kind} entry is missing")
            body = NOTHING_TO_PARSE if entry.body is None else parse_entry(entry)
        budget = (
            self._initial_budget(handoff.task_id, body, trusted=trusted)
            if kind is Kind.DISPATCHED
            else self.budget
        )
        marks = body.get("receipts") or ()
        if marks and not trusted and (problem := marks_problem(marks, self._results)):
            raise BrokenChain(entry.seq, problem)
        handoff.apply(entry, body, trusted=trusted)
        self.budget, self.peer = budget, body.get("peer", self.peer)
        if kind is Kind.STEP:
            self.marks += marks
            self._results |= {mark["step"]: mark.get("result") for mark in marks if mark["phase"] == DONE}
            if "state" in body:
                self.checkpoints += 1
                self._checkpoint = entry.body
        elif kind is Kind.DISPATCHED:
            self.marks += body.get("receipts") or ()
        elif kind in _USAGE_KINDS and not ended:
            self.used = self.used.plus(body)
        elif kind in (Kind.REVIEW, Kind.BOUND):
            self.requester = entry.fence.session if body.get("reason") == REASON else ""
        if kind is Kind.RESOLVED:
            self.resolved_ms = entry.at
            self.marks += [{**mark, "by": body.get("by", "?")} for mark in body.get("effects") or ()]
        if kind in TERMINAL:
            self._ended = entry
        if self.lease is not None or "lease" in body or "request" in body:
            self._record_request(entry, body)

    def _record_request(self, entry: Entry, body: Mapping[str, Any]) -> None:
        self.lease = lease_after(self.lease, entry, body)
        if "request" in body:
            self.requests[str(body["request"])] = entry.seq
        if len(self.requests) > REQUESTS_MAX:
            del self.requests[next(iter(self.requests))]

    def _initial_budget(self, task: str, body: Any, *, trusted: bool) -> Budget:
        if not trusted:
            verify_envelope(body)
        if body["task"] != task or body.get("group") != GROUP:
            raise BrokenChain(1, "the journal does not belong to a worker handoff")
        return read_budget(body["intent"]["contract"]["budget"])


_USAGE_KINDS: Final = frozenset({Kind.SPEND, Kind.ORPHANED, Kind.SUSPENDED, *TERMINAL})

IDLE_STATES: Final = frozenset({State.ORPHANED, State.SUSPENDED, State.REVIEW})
"""States in which no run is active, so the handoff may be claimed even while its last owner is alive."""
