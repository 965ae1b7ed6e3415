"""A task's calls as people read them: one row for each try and each replay, in the journal's order."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final

from bridge.calls.identity.keys import Effect
from bridge.calls.services.apis import MODELS, is_model_path
from bridge.calls.spend import Cost, PriceList, Spend, cost_of
from bridge.calls.stored.bodies import Intent, Miss
from bridge.calls.stored.commands import result_in
from bridge.calls.stored.ledger import CallPhase, step_of
from bridge.calls.stored.requests import StoredRequest, StoredRequests, diff
from bridge.errors import BridgeError
from bridge.journal import Entry, Kind
from bridge.jsontext import Json, parse_stored
from bridge.step_kinds import StepKind

_UNREADABLE: Final = (BridgeError, AttributeError, TypeError, LookupError, ValueError)


class Source(StrEnum):
    """How a call was answered."""

    LIVE = "live"
    REPLAYED = "replayed"
    MISSED = "missed"
    """Live, although an earlier run had made a different call in its place."""
    HELD = "held"


@dataclass(slots=True)
class CallRow:
    """One try of a call, or one replay.

    Attributes:
        entry: the position of the row's first entry.
        call: the number in its step, which all tries and replays of a call share.
        request_at, answer_at: the positions of the entries with its request and its answer; 0 if there is none.
        status: the answer's HTTP status, or 0.
        exit_status: a command's exit status, if it can be read.
        problem: the reason why it has no stored answer, or "".
        cost: the cost of a paid call, or the cost that a replay has saved; else None.
        miss: the ``nearest`` recording and the ``paths`` that differ from it.
        outdated: the calls that are no longer replayed, because this call has new instructions.
    """

    entry: int
    call: int
    run: int
    at: int
    source: Source
    label: str
    target: str = ""
    model: str = ""
    is_model: bool = False
    is_effect: bool = False
    key: str = ""
    request_at: int = 0
    answer_at: int = 0
    status: int = 0
    problem: str = ""
    duration_ms: int | None = None
    tokens: tuple[int, int] | None = None
    cost: Cost | None = None
    miss: Miss | None = None
    api: str = ""
    exit_status: int | None = None
    kind: StepKind = StepKind.HTTP
    outdated: tuple[int, ...] = ()

    @property
    def step(self) -> str:
        """The call's name in reviews and commands."""
        return step_of(self.call)

    @property
    def was_sent(self) -> bool:
        """Whether this try may have reached its server."""
        return self.source in (Source.LIVE, Source.MISSED) and self.problem not in ("not sent", "not connected")

    @property
    def has_failed(self) -> bool:
        """Whether it ended with an error or without an answer."""
        return self.status >= 400 or (self.duration_ms is not None and bool(self.problem) and not self.answer_at)

    def as_json(self) -> Json:
        """Returns the row as ``calls --json`` prints it."""
        cost = self.cost and ("unknown" if self.cost.unknown else self.cost.usd)
        return {
            "step": self.step, "entry": self.entry, "run": self.run, "source": str(self.source),
            "call": self.label, "target": self.target, "model": self.model or None, "effect": self.is_effect,
            "status": self.status or None, "problem": self.problem or None, "duration_ms": self.duration_ms,
            "tokens": self.tokens and {"input": self.tokens[0], "output": self.tokens[1]}, "usd": cost,
            **({} if self.exit_status is None else {"exit_status": self.exit_status}),
            "miss": self.miss and {"nearest": step_of(self.miss.nearest), "paths": self.miss.paths},
        }  # fmt: skip


class CallLog:
    """The calls in a journal. An entry that cannot be read is skipped, so a damaged journal still has a list."""

    def __init__(self, entries: Iterable[Entry], prices: PriceList) -> None:
        self.rows: list[CallRow] = []
        self.spend, self._prices, self._requests = Spend(prices), prices, StoredRequests()
        self._tries: dict[int, CallRow] = {}  # the newest try of each call
        self._answers: dict[int, bytes] = {}
        for entry in entries:
            if entry.kind is Kind.CALL and entry.body is not None:
                with suppress(*_UNREADABLE):
                    self._apply(entry, entry.body)

    def find(self, step: str, entry: int = 0) -> CallRow | None:
        """Returns the row of a step (``call-12`` or ``12``) that begins at ``entry``, or else its last try."""
        rows = [each for each in self.rows if step in (each.step, str(each.call)) and entry in (0, each.entry)]
        return max(rows, key=lambda each: (each.source is not Source.REPLAYED, each.entry), default=None)

    @property
    def spent(self) -> Cost:
        """The cost of the calls that were sent. A try that has no outcome counts like the next try of its call."""
        costs, following = [self.spend.spent], dict[int, Cost]()
        for row in reversed([row for row in self.rows if row.is_model and row.was_sent]):
            if row.cost is not None:
                following[row.call] = row.cost
            elif row.duration_ms is None:
                costs.append(following.get(row.call, Cost(unknown=1)))
        return Cost.total(costs)

    def request(self, row: CallRow) -> StoredRequest | None:
        """Returns a call's request, if that is stored. A replay has the request of its recording."""
        with suppress(*_UNREADABLE):
            return self._requests.get(row.request_at)
        return None

    def answer(self, row: CallRow) -> Json:
        """Returns the body of a call's ``answer`` entry, or {}."""
        return parse_stored(self._answers[row.answer_at]) if row.answer_at else {}

    def difference(self, row: CallRow) -> list[str]:
        """Returns the ``diff`` from a miss's nearest recording, or only its places if a request is not stored."""
        if row.miss is None:
            return []
        nearest = self._tries.get(row.miss.nearest)
        old, new = nearest and self.request(nearest), self.request(row)
        api = "" if row.is_effect else row.api
        return (diff(old.steady(api), new.steady(api)) if old and new else []) or [
            f"@ {each}" for each in row.miss.paths
        ]

    def _apply(self, entry: Entry, text: bytes) -> None:
        body = parse_stored(text)
        self._requests.apply(entry.seq, body)
        self.spend.apply(entry.at, body)
        phase = body["phase"]
        if phase in (CallPhase.INTENT, CallPhase.HELD):
            row = self._tries[body["call"]] = _begun(entry, Intent.of(body))
            self.rows += [] if "copied" in body else [row]  # a fork lists only the calls that it has made
        elif phase == CallPhase.EFFECT:
            self._tries[body["call"]].is_effect = True
        elif phase == CallPhase.AGENT and "withdraws" in body and body["call"]:
            self._tries[body["call"]].is_effect = False
        elif phase == CallPhase.REPLAYED:
            begun = CallRow(entry.seq, body["call"], body["run"], entry.at, Source.REPLAYED, body["label"])
            row = self._tries.get(begun.call, begun)
            row = replace(row, entry=entry.seq, run=begun.run, at=entry.at, source=begun.source, miss=None)
            row.duration_ms = None
            if "failure" in body:
                row.problem = row.problem or ("the agent hung up" if row.answer_at else "")
            else:
                row.problem, row.status = ("", row.status) if row.answer_at else ("answered by an operator", 0)
            self.rows.append(self._metered(row, entry, body))
        elif phase in (CallPhase.ANSWER, CallPhase.FAILED):
            row = self._metered(self._tries[body["call"]], entry, body)
            row.status, row.duration_ms = body.get("status", 0), max(0, entry.at - row.at)
            row.problem = f"answer not stored: {body['omitted']}" if "omitted" in body else body.get("reason", "")
            row.answer_at = entry.seq if phase == CallPhase.ANSWER else 0
            self._answers[entry.seq] = text
            if row.kind is StepKind.COMMAND:
                row.status, row.exit_status = 0, found[0].status if (found := result_in(body)) else None

    def _metered(self, row: CallRow, entry: Entry, body: Mapping[str, Any]) -> CallRow:
        used_in, used_out = body.get("usage") or (0, 0)
        row.tokens = (used_in, used_out) if used_in or used_out else None
        row.cost = cost_of(body, entry.at, self._prices)
        row.model = body.get("meter", {}).get("model") or row.model
        return row


def _begun(entry: Entry, intent: Intent) -> CallRow:
    is_held = intent.phase == CallPhase.HELD
    is_command = intent.kind is StepKind.COMMAND and intent.effect == Effect.REPEATABLE
    source = Source.HELD if is_held else Source.MISSED if intent.miss else Source.LIVE
    return CallRow(
        entry.seq, intent.call, intent.run, entry.at, source, intent.label, intent.target, intent.model,
        intent.api in MODELS if intent.api else is_model_path(intent.label),
        bool(intent.effect) and not is_command, "" if is_command else intent.idempotency_key, entry.seq,
        problem=f"not sent: {intent.reason}" if is_held else "no answer", miss=intent.miss, api=intent.api,
        kind=intent.kind, outdated=tuple(intent.outdated),
    )  # fmt: skip
