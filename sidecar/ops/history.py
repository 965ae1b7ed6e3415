"""The one fold of a journal for people: its attempts, and the interruptions between them with their causes.

``show`` and the console both present it. It accepts a whole journal or only its milestones
(``ports.StoreOverview``). It verifies nothing, and skips an entry that it cannot read, so that a damaged journal
still has a page.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from bridge.a2a.protocol import dialect
from bridge.a2a.task.journal_fold import OF_CLIENTS, message_of
from bridge.calls.services.apis import is_model_path
from bridge.calls.stored.ledger import CallPhase
from bridge.consensus.lease import Evidence
from bridge.entries import (
    BoundBody,
    ClaimedBody,
    DispatchedBody,
    OrphanedBody,
    ResolvedBody,
    ReviewBody,
    StepBody,
    TerminalBody,
    parse_entry,
)
from bridge.errors import BridgeError
from bridge.journal import TERMINAL, Entry, Kind
from bridge.jsontext import write
from bridge.lifecycle import approval
from bridge.lifecycle.attempts import OPERATOR, PLANNED
from bridge.lifecycle.handoff import attempts_delta
from bridge.lifecycle.states import FINAL, TRANSITIONS, State
from bridge.lifecycle.work import is_worker_journal
from bridge.review import DONE
from bridge.step_kinds import StepKind, kind_of_entry
from sidecar.base.records import Json

UNREADABLE = (BridgeError, AttributeError, TypeError, KeyError, ValueError, IndexError)
"""The errors that reading a body of an unexpected shape can raise."""

_PROGRESS = {Kind.DISPATCHED, Kind.INPUT, Kind.EVENT, Kind.STEP, Kind.SPEND, Kind.CALL, Kind.RESOLVED, *TERMINAL}
_OWNER_KILLED, _OWNER_CUT_OFF = "{owner} was killed or crashed", "{owner} was killed or cut off"
_CAUSES_OF_CLAIMS = {
    **dict.fromkeys(("lock", Evidence.LOCK_FREED, Evidence.REFUSED, Evidence.NEWER_BOOT), _OWNER_KILLED),
    **dict.fromkeys(("inbox", Evidence.EXPIRED), _OWNER_CUT_OFF),
    Evidence.RELEASED: "{owner} was stopped",
}
_CAUSES_OF_ORPHANS = {
    "agent_gone": "{agent} was killed or crashed",
    "run_forgotten": "{agent} was restarted, or lost the task",
    "agent_hangs": "{agent} hung",
    "resume_failed": "{agent} did not resume the task",
    "cli_killed": "{agent}'s CLI was killed",
    "store_outage": "{agent} gave up a call while the store was down",
    "stale_rows": "rows that {agent} had read have changed",
    "died": _OWNER_KILLED,
    "lease_expired": _OWNER_CUT_OFF,
    "hangs": "{owner} hung",
    "owner_failed": "{owner} had an internal error",
    "drain": "{owner} or its agent was stopped",
    OPERATOR: "an operator moved the task",
}
_HANDED_OVER = {*PLANNED, "released", "closed", "not_wanted", "context", "no_agent_here", "fork"}


class Mark(NamedTuple):
    """One moment of an attempt: a claim, kill, checkpoint, recorded or replayed call, receipt or review."""

    kind: str
    at: int
    seq: int
    text: str


@dataclass(slots=True)
class Span:
    """A stretch of an attempt: ``run``, ``wait``, or the ``gap`` of a takeover. It has no end while it lasts."""

    kind: str
    start: int
    end: int | None = None


@dataclass(slots=True)
class Attempt:
    """One run of a task. A new owner that finds the run alive continues the same attempt."""

    owners: list[str] = field(default_factory=list)
    spans: list[Span] = field(default_factory=list)
    marks: list[Mark] = field(default_factory=list)
    outcome: str = ""

    def counts(self) -> Counter[str]:
        """Returns the number of marks of each kind."""
        return Counter(mark.kind for mark in self.marks)


@dataclass(slots=True)
class Interruption:
    """The loss of a run or of its owner, whether planned or not.

    Attributes:
        seq, at: the position and the time of the entry that reports it.
        run: the number of the run that has followed; 0 if no new one has.
        has_review: the task has waited for an operator before it went on.
    """

    seq: int
    at: int
    cause: str
    run: int = 0
    has_review: bool = False


class History:
    """The attempts of a task, and the facts that lists show about it.

    Attributes:
        title: the start of the first message, or a worker's kind of work.
        lanes: the attempts; one even before the first run.
        attempts: the number of runs begun, as in ``Handoff``.
        runs_at: the value of ``attempts`` at each ``claimed`` and ``bound`` entry, by position.
        lost: the numbers of the attempts that lost their agent or their owner.
        error: the last thing that went wrong, or "".
        failures: the positions of the entries that report something that went wrong.
        review: the body of the open ``review`` entry, with its ``number`` and the time as ``since``.
        progress_at: the time of the last entry that moved the task on. Claims and new runs do not.
    """

    def __init__(self, entries: Sequence[Entry]) -> None:
        self.state, self.title, self.owner, self.error = State.ABSENT, "", "", ""
        self.lanes, self.attempts = [Attempt()], 0
        self.runs_at: dict[int, int] = {}
        self.interruptions: list[Interruption] = []
        self.lost: set[int] = set()
        self.failures: set[int] = set()
        self.review: Json | None = None
        self.began_at = self.progress_at = self._last_at = self._stopped_seq = self._reviews = 0
        self.calls_saved = self.model_calls_saved = self.tokens_saved = 0
        self._calls: dict[int, Json] = {}
        self.is_worker = self._is_down = self._has_asked = False
        with suppress(*UNREADABLE):
            self.is_worker = is_worker_journal(entries)
        for entry in entries:
            if self.state not in FINAL:
                self._apply(entry)
            if entry.kind in (Kind.CLAIMED, Kind.BOUND):
                self.runs_at[entry.seq] = self.attempts

    @property
    def rescued(self) -> bool:
        """Whether the task lost a run or an owner, and still reached its result or its next question."""
        return bool(self.lost) and self.state in (State.COMPLETED, State.REPLY, State.SUSPENDED)

    def _apply(self, entry: Entry) -> None:
        state = TRANSITIONS[self.state].get(entry.kind, self.state)
        self.began_at = self.began_at or entry.at
        if entry.at < self._last_at:  # the clocks of two hosts may differ
            entry = entry._replace(at=self._last_at)
        attempts_before, body = self.attempts, {}
        if handler := _HANDLERS.get(entry.kind):
            with suppress(*UNREADABLE):
                handler(self, entry, body := parse_entry(entry))
        self._note_interruption(entry, body, added=self.attempts - attempts_before)
        self.state, self._last_at = state, entry.at
        if entry.kind in _PROGRESS:
            self.progress_at = entry.at

    def _note_interruption(self, entry: Entry, body: Json, *, added: int) -> None:
        """Begins, extends or ends an interruption. The entry has ``added`` a run, or taken one back."""
        kind, cause = entry.kind, ""
        if kind in (Kind.CLAIMED, Kind.ORPHANED) and self.state in (State.CLAIMED, State.RUNNING):
            cause = _cause(kind, body, "the worker" if self.is_worker else "the sidecar", "the agent")
        elif added > 0 and not self.is_worker:  # no entry reports a death between two turns
            cause = f"the agent was restarted{' after its question' if self._has_asked else ', or lost the task'}"
        elif kind is Kind.REVIEW and not self.is_worker:
            cause = "the run was stopped for a review"
        if added < 0:  # no agent has received that run
            self._is_down = bool(self.interruptions)
        elif cause and self.attempts > added and (kind is Kind.CLAIMED or not self._is_down):
            self.interruptions.append(Interruption(entry.seq, entry.at, cause))
            self._is_down = True
        if self._is_down:
            self.interruptions[-1].has_review |= kind is Kind.REVIEW
            self.interruptions[-1].run = self.attempts if added > 0 else 0
            self._is_down = added <= 0 and kind not in (Kind.EVENT, Kind.STEP, Kind.SUSPENDED)
        self._has_asked = kind is Kind.SUSPENDED or (self._has_asked and kind is not Kind.EVENT)

    @property
    def _span(self) -> str:
        spans = self.lanes[-1].spans
        return spans[-1].kind if spans else ""

    def _start_span(self, kind: str, at: int) -> None:
        """Ends the current span and begins one of this kind, or none for ""."""
        spans = self.lanes[-1].spans
        if kind != self._span:
            if spans:
                spans[-1].end = at
            if kind:
                spans.append(Span(kind, at))

    def _mark(self, kind: str, entry: Entry, text: str) -> None:
        self.lanes[-1].marks.append(Mark(kind, entry.at, entry.seq, text))

    def _fail(self, entry: Entry, text: str) -> None:
        self.error = text
        self.failures.add(entry.seq)

    def _stop(self, entry: Entry, body: Mapping[str, object], *, lost: bool) -> None:
        """Records that the run has no owner or no agent any more."""
        text = _cause(entry.kind, body, self.owner, f"{self.owner}'s agent")
        if entry.kind is Kind.ORPHANED and body.get("detail") and body.get("reason") not in _CAUSES_OF_ORPHANS:
            text += f": {body['detail']}"
        if lost:
            self._fail(entry, text)
        if self._span != "run":
            return
        self.lanes[-1].outcome, self._stopped_seq = text, entry.seq
        self._start_span("gap", entry.at)
        if lost:
            self.lost.add(self.attempts)
            self._mark("kill", entry, text)

    def _dispatched(self, entry: Entry, body: DispatchedBody) -> None:
        self._start_span("wait", entry.at)
        kind = body["intent"]["kind"]
        self.title = (text_of(message_of(body)) if kind.startswith(OF_CLIENTS) else kind).strip()[:200]

    def _claimed(self, entry: Entry, body: ClaimedBody) -> None:
        reason = body.get("reason", "")
        if self.state in (State.CLAIMED, State.RUNNING) and reason in _CAUSES_OF_CLAIMS:
            last_sign = entry._replace(at=self._last_at)  # a dead process cannot record the time of its death
            self._stop(last_sign, body, lost=reason != Evidence.RELEASED)
        self.owner = body["owner"]
        self._mark("claim", entry, f"claimed by {'an operator' if reason == OPERATOR else self.owner}")

    def _bound(self, entry: Entry, body: BoundBody) -> None:
        self.attempts += attempts_delta(entry.kind, body)
        if body.get("endpoint") == "" and not self.attempts:  # a fork is given its copies
            return
        if self.attempts > len(self.lanes):
            self._next_lane(entry.at)
        self._start_span("run", entry.at)
        lane = self.lanes[-1]
        lane.outcome = ""
        if self.owner not in lane.owners[-1:]:
            lane.owners.append(self.owner)
        if "refused" in body:
            self._fail(entry, f"the result broke the contract: {body['refused']}")

    def _next_lane(self, at: int) -> None:
        """Adds a lane, to which the takeover that led to it belongs: the gap, and the claims in it."""
        old, new = self.lanes[-1], Attempt()
        if self._span == "gap":
            new.spans.append(old.spans.pop())
            while old.marks and old.marks[-1].kind == "claim" and old.marks[-1].seq >= self._stopped_seq:
                new.marks.insert(0, old.marks.pop())
        else:
            self._start_span("", at)
        self.lanes.append(new)

    def _orphaned(self, entry: Entry, body: OrphanedBody) -> None:
        if unsent := attempts_delta(entry.kind, body):  # no agent got this run
            self.attempts = max(0, self.attempts + unsent)
            self.lanes[-1].spans[-1].kind = "gap" if self.attempts else "wait"
            self.lanes[-1].owners.clear()
        if self.state is not State.SUSPENDED:
            self._stop(entry, body, lost=body.get("reason") not in _HANDED_OVER)

    def _step(self, entry: Entry, body: StepBody) -> None:
        if "state" in body or entry.body is None:  # a later checkpoint drops the body
            self._mark("checkpoint", entry, "checkpoint")
        for each in body.get("receipts") or ():
            if each["phase"] == DONE:
                self._mark("receipt", entry, f"receipt for {each['step']}")

    def _call(self, entry: Entry, body: Json) -> None:
        phase, tokens = "" if "copied" in body else body["phase"], sum(body.get("usage") or ())
        if phase == CallPhase.INTENT:
            is_effect = "effect" in body and kind_of_entry(body) is not StepKind.COMMAND
            self._calls[body["call"]] = {"label": body["label"], "effect": is_effect}
        elif phase == CallPhase.EFFECT:
            self._calls[body["call"]]["effect"] = True
        elif phase == CallPhase.REPLAYED:
            self.calls_saved += 1
            self.model_calls_saved += bool(tokens) or is_model_path(body["label"])
            self.tokens_saved += tokens
            self._mark("replayed", entry, f"replayed {body['label']}")
        elif phase == CallPhase.ANSWER and "omitted" not in body and "again" not in body:
            call = self._calls[body["call"]]
            self._mark("recorded", entry, f"recorded {call['label']}")
            if call["effect"]:
                self._mark("receipt", entry, f"receipt for {call['label']}")
        elif phase in (CallPhase.FAILED, CallPhase.HELD):
            self.failures.add(entry.seq)

    def _suspended(self, entry: Entry, _: Json) -> None:
        self._start_span("wait", entry.at)

    def _review(self, entry: Entry, body: ReviewBody) -> None:
        self._start_span("wait", entry.at)
        self._mark("review", entry, "waits for an operator")
        self._reviews += 1
        self.review = {**body, "since": entry.at, "number": self._reviews}
        if body["reason"] != approval.REASON:
            self._fail(entry, str(body.get("detail") or body["reason"]))

    def _resolved(self, entry: Entry, body: ResolvedBody) -> None:
        self.review, self._stopped_seq = None, entry.seq
        self._mark("review", entry, f"resolved by {body['by']}")

    def _ended(self, entry: Entry, body: TerminalBody) -> None:
        lane, self.review = self.lanes[-1], None
        lane.outcome = f"{lane.outcome}; then {entry.kind}" if lane.outcome else str(entry.kind)
        self._start_span("", entry.at)
        if entry.kind in (Kind.FAILED, Kind.REJECTED, Kind.EXPIRED):
            self._fail(entry, str(entry.kind))
            status = dialect.body_of(body["event"]).get("status", {}) if body.get("event") else {}
            message_text = text_of(status.get("message")) or (body.get("error") or {}).get("message")
            self.error = str(body.get("detail") or message_text or body.get("reason") or entry.kind)


_HANDLERS: dict[Kind, Callable[[History, Entry, Any], None]] = {
    **{kind: handler for kind in Kind if (handler := getattr(History, f"_{kind}", None))},
    **dict.fromkeys(TERMINAL, History._ended),  # noqa: SLF001
}


def _cause(kind: Kind, body: Mapping[str, object], owner: str, agent: str) -> str:
    """Returns why a ``claimed`` or ``orphaned`` entry has ended a run; "" for a claim that has not."""
    reason = str(body.get("reason"))
    if kind is Kind.CLAIMED or reason in _CAUSES_OF_ORPHANS:
        causes = _CAUSES_OF_CLAIMS if kind is Kind.CLAIMED else _CAUSES_OF_ORPHANS
        ending = f" (it {body['exit']})" if "exit" in body else ""
        return causes.get(reason, "").format(owner=owner, agent=agent) + ending
    return f"{owner} gave the run up ({reason.replace('_', ' ')})"


def text_of(holder: Json | None, separator: str = "\n") -> str:
    """Returns the parts of a message or an artifact as text: data as JSON, and a file by its name."""
    return separator.join(map(_part_text, (holder or {}).get("parts") or ()))


def _part_text(part: Json) -> str:
    if "text" in part:
        return str(part["text"])
    if "data" in part:
        return write(part["data"]).decode()
    return f"[file {part.get('filename') or part.get('url') or part.get('mediaType') or 'without a name'}]"
