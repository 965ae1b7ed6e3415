"""A handoff whose worker is no A2A agent: a program that claims it, keeps checkpoints, and ends it with a result.

It is the same journal by the same table (``handoff``); here is what its entries say beyond that, and what is
folded from them: what was used of the budget, the checkpoint to resume from, the effects that have a receipt.
Whoever works on it decides by this fold, so two owners, wherever they are, count alike. The failures this
prevents: a budget that begins anew with each owner, a resume point that another row of the database has made.

| kind | body |
|---|---|
| dispatched | as any; ``group`` is ``GROUP``, so that no sidecar runs it; ``receipts``: of a retried dead letter |
| claimed | ``owner``: the worker's id, ``attempt``, ``reason`` |
| bound | a run begins (``fresh``); with ``refused``: the last result broke the contract, and another is due |
| step | ``state``: a checkpoint, ``receipts``: effect marks; either may stand alone |
| spend | ``usd``, ``steps``, ``ms``: used since the last such entry |
| orphaned, suspended | ``reason``, ``by``, ``ms`` |
| review | ``reason``, ``detail``, ``attempt``, ``effects`` in question; of an approval ``asked``, ``expires_ms`` |
| resolved | ``effects``: the same, each with its ``phase``, ``done`` or ``not_done`` |
| completed | ``result``, ``ms`` |
| resolved, behind the end | ``by``, and ``retried``; or ``erased`` and ``group`` |
| failed, expired | ``reason``: ``worker``, or what was used up (a dead letter); ``detail``, ``ms`` |

This file must not know who owns it now, nor the time.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from functools import lru_cache
from typing import Any, Final

from bridge.approval import REASON
from bridge.budget import Budget, Used, exhausted, read_budget
from bridge.envelope import INTENT_VERSION, Contract, Intent, MessageKey, handoff_id, task_id, verify_envelope
from bridge.errors import BrokenChain
from bridge.handoff import Handoff
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import parse_stored
from bridge.review import DONE, INTENDED, doubt
from bridge.states import State

GROUP: Final = "worker"
PRINCIPAL: Final = "worker"

_TASKS_KEPT: Final = 1024
"""Every call of a worker names its handoff, and hashing that costs more than looking it up."""

NOTHING_TO_PARSE: Final[dict[str, Any]] = {"state": None}
"""Stands for the body of a checkpoint: its state is read only when somebody asks for it."""


def intent_of_work(
    kind: str, inputs: dict[str, Any], contract: Contract, *, parent: str | None = None, key: str | None = None
) -> Intent:
    """What is wanted of a worker.

    Args:
        kind: of work, as dispatchers and workers call it.
        inputs: for it.
        contract: see ``Contract``.
        parent: id of the handoff that this one is part of.
        key: makes another handoff of what is wanted already.
    """
    intent = Intent(version=INTENT_VERSION, kind=kind, inputs=inputs, contract=contract, parent=parent)
    if key is not None:
        intent["key"] = key
    return intent


def key_of_work(handoff: str) -> MessageKey:
    """The key under which the dispatch of a handoff is known: whoever wants the same attaches to it."""
    return MessageKey("", PRINCIPAL, None, handoff)


@lru_cache(_TASKS_KEPT)
def task_of_work(handoff: str) -> str:
    """The task id under which the journal of a handoff is kept."""
    return task_id(key_of_work(handoff), 0)


def dispatched_work(intent: Intent, receipts: Sequence[Mapping[str, Any]] = ()) -> dict[str, Any]:
    """Body of the ``dispatched`` entry; ``receipts``: see ``Work.handed_on``."""
    handoff = handoff_id(intent)
    return {
        "task": task_of_work(handoff),
        "handoff": handoff,
        "key": {"tenant": "", "principal": PRINCIPAL, "task": None, "messageId": handoff, "generation": 0},
        "intent": intent,
        "voters": ["self"],
        "group": GROUP,
        "context": None,
        **({"receipts": [*receipts]} if receipts else {}),
    }


def of_a_worker(entries: Sequence[Entry]) -> bool:
    """Whether a journal is of such a handoff; of an erased one its last entry, the order to erase it, says so."""
    if not entries:
        return False
    telling = entries[0].body or entries[-1].body
    return telling is not None and parse_stored(telling).get("group") == GROUP


class Work:
    """Fold of such a journal.

    Attributes:
        handoff: where it is, by the table.
        budget: its caps.
        used: of them.
        checkpoints: how many there were.
        marks: of effects, oldest first; those that an operator has settled say ``by`` whom.
        asker: session that has asked for an approval, until a run goes on; else "".
        resolved_ms: when the last review was resolved.
    """

    def __init__(self, task: str) -> None:
        self.handoff = Handoff.absent(task)
        self.budget = Budget()
        self.used = Used()
        self.checkpoints = 0
        self.marks: list[dict[str, Any]] = []
        self.asker, self.resolved_ms = "", 0
        self._checkpoint: bytes | None = None
        self._results: dict[str, Any] = {}
        self._ended: bytes | None = None

    @classmethod
    def fold(cls, task: str, entries: Iterable[Entry]) -> Work:
        """The handoff that a journal describes, every entry of it verified.

        Raises:
            BridgeError: at the first entry that may not stand where it does, or that was changed.
        """
        work = cls(task)
        work.read_on(entries)
        return work

    def read_on(self, entries: Iterable[Entry]) -> None:
        """Verify and fold the rest of the journal; errors as ``fold``."""
        for entry in entries:
            self.apply(entry)
        if self.checkpoints and self._checkpoint is None:  # the work would begin anew
            raise BrokenChain(self.handoff.cut, "the newest checkpoint has no body")

    @property
    def intent(self) -> Intent:
        """What is wanted."""
        intent: Intent = self.handoff.dispatched["intent"]
        return intent

    @property
    def checkpoint(self) -> Any:
        """The state to resume from, None before the first checkpoint. A new value at each call."""
        return None if self._checkpoint is None else parse_stored(self._checkpoint)["state"]

    @property
    def end(self) -> dict[str, Any]:
        """Body of the entry that ended it, empty before."""
        return {} if self._ended is None else parse_stored(self._ended)

    @property
    def over(self) -> str:
        """The cap that is passed, or ``max_attempts`` where no further attempt may begin; "" if neither."""
        spent = exhausted(self.budget, self.used)
        return spent or ("max_attempts" if self.handoff.charged >= self.budget.attempts else "")

    def after(self, noted: Mapping[str, Any]) -> str:
        """The cap that is passed once this is noted as well, "" if none."""
        return exhausted(self.budget, self.used.plus(noted))

    def left_open(self, count: int) -> list[str]:
        """Steps that were begun within the first ``count`` marks, and of which nothing was said since."""
        last = {mark["step"]: place for place, mark in enumerate(self.marks)}
        return [step for step, place in last.items() if place < count and self.marks[place]["phase"] == INTENDED]

    def handed_on(self, by: str) -> list[dict[str, Any]]:
        """The marks that a retry begins with, so that it does nothing twice; ``by`` is who orders it.

        Answers to approvals were never intended, and stay behind. Receipts say by whom they are, as all do whose
        checkpoint is still to be made.
        """
        begun = {mark["step"] for mark in self.marks if mark["phase"] == INTENDED}
        kept = [mark for mark in self.marks if mark["step"] in begun]
        return [{"by": by, **mark} if mark["phase"] == DONE else mark for mark in kept]

    def apply(self, entry: Entry, body: dict[str, Any] | None = None, *, trusted: bool = False) -> None:
        """Move on by one entry, or raise and change nothing. Arguments as ``Handoff.apply``."""
        kind, handoff, ended = entry.kind, self.handoff, self.handoff.terminal is not None
        if body is None:
            if entry.body is None and kind is not Kind.STEP:
                raise BrokenChain(entry.seq, f"the body of a {kind} is missing")
            body = NOTHING_TO_PARSE if entry.body is None else parse_stored(entry.body)
        budget = self._begun(handoff.task_id, body, trusted=trusted) if kind is Kind.DISPATCHED else self.budget
        marks = body.get("receipts") or ()
        if marks and not trusted and (wrong := doubt(marks, self._results)):
            raise BrokenChain(entry.seq, wrong)
        handoff.apply(entry, body, trusted=trusted)
        self.budget = budget
        if kind is Kind.STEP:
            self.marks += marks
            self._results |= {mark["step"]: mark.get("result") for mark in marks if mark["phase"] == DONE}
            if "state" in body:
                self.checkpoints += 1
                self._checkpoint = entry.body
        elif kind is Kind.DISPATCHED:
            self.marks += body.get("receipts") or ()
        elif kind in _COUNTED and not ended:
            self.used = self.used.plus(body)
        elif kind in (Kind.REVIEW, Kind.BOUND):
            self.asker = entry.fence.session if body.get("reason") == REASON else ""
        if kind is Kind.RESOLVED:
            self.resolved_ms = entry.at
            self.marks += [{**mark, "by": body.get("by", "?")} for mark in body.get("effects") or ()]
        if kind in TERMINAL:
            self._ended = entry.body

    def _begun(self, task: str, body: dict[str, Any], *, trusted: bool) -> Budget:
        if not trusted:
            verify_envelope(body)
        if body["task"] != task or body.get("group") != GROUP:
            raise BrokenChain(1, "it is no handoff of a worker's")
        return read_budget(body["intent"]["contract"]["budget"])


_COUNTED: Final = frozenset({Kind.SPEND, Kind.ORPHANED, Kind.SUSPENDED, *TERMINAL})

NOBODY_ACTS: Final = frozenset({State.ORPHANED, State.SUSPENDED, State.REVIEW})
"""States in which a handoff waits for somebody: whoever has a reason claims it, though its last owner lives."""
