"""The state of a handoff, computed by folding its journal.

The fold is deterministic, so all readers of a journal agree on the state. An entry is fully validated before any
field changes, so a rejected entry leaves the handoff unchanged.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from bridge.calls.stored.ledger import FORMAT, REVIEW_ENTRY, CallLedger, CallPhase, check_format
from bridge.entries import (
    Bound,
    BoundBody,
    CancelBody,
    ClaimedBody,
    DispatchedBody,
    OrphanedBody,
    PushBody,
    ResolvedBody,
    ReviewBody,
    StepBody,
    begins_run,
    parse_entry,
)
from bridge.errors import BrokenChain, IllegalTransition
from bridge.journal import NO_FENCE, REVIEWS, TERMINAL, UNLOADED, Entry, Fence, Kind, Tip, check_link, genesis
from bridge.jsontext import Json, object_at
from bridge.lifecycle import answered
from bridge.lifecycle.answered import ForwardStage
from bridge.lifecycle.attempts import OPERATOR, AttemptPhase, ExemptRuns, Headway
from bridge.lifecycle.chosen_ids import public_id
from bridge.lifecycle.coverage import Coverage
from bridge.lifecycle.push import PUSHES, Outbox
from bridge.lifecycle.queue import Place
from bridge.lifecycle.sender import Sender
from bridge.lifecycle.states import TRANSITIONS, State
from bridge.review import decisions, questions
from bridge.step_kinds import StepKind

_SHOW_NO_WORK = (
    "unrecorded", "outside", "grant", "memory", "values", "format", "answer", "delivered", "resume", "books",
)  # fmt: skip
"""The phases of ``call`` entries that do not prove that an agent has accepted a request."""


@dataclass(slots=True)
class Handoff:
    """The state that a journal describes, excluding the agent's output.

    Attributes:
        task_id: the journal's id, from which its first hash is derived.
        named: the id that the agent has given the task, if clients know it by that; see ``public``.
        handoff_id: hash of the intent; "" before the dispatch.
        tip: fence, position and hash of the last applied entry.
        fence: the owner's fence; any other fence must begin with a ``claimed`` entry.
        owner: name of the sidecar that claimed last; "" before the first claim.
        attempts: number of runs that agents were asked to begin, excluding reattachments and requests that were
            never sent. It is also the number of the newest run; limits apply to ``charged``.
        tally: the runs that do not count against a limit.
        headway: the last run that has made progress.
        cut: position of the last checkpoint (``step``), from which a new run resumes; 0 if there is none.
        step: body of that entry.
        bound: body of the last ``bound`` entry, which names the agent that has or had the run.
        inputs: bodies of the client's follow-up messages, in order.
        input_positions: the journal position of each of ``inputs``.
        due: inputs since the last ``bound`` or ``suspended``, by position; no agent is known to have them yet.
        forwards: the stage of each unprompted message of the newest run's turn, by ``answered.input_key``.
        refused: the inputs that the agent refused.
        grants: bodies of the ``answered`` entries about credentials, in order.
        cancel: body of the first ``cancel`` entry; the request survives a change of owner.
        review: body of the ``review`` entry that is waiting for an operator.
        last_review: that of the newest resolved one in this turn.
        reviews: how many it has had, which is the number of the open one.
        terminal: kind of the terminal entry.
        answered: messageIds whose response was sent in full.
        cookies: the cookies that the agent has set for this task, encrypted.
        push: the task's push notification receivers; None if it never had any.
        calls: the totals of its recorded calls; None if it never had any.
        coverage: what its runs have done that no recording covers.
        sender: whether the first message's sender has seen the task's id.
        place: its last place in the queue; None if it has never waited there.
        has_format: the journal has this release's ``FORMAT_ENTRY``.
        accepted: an agent has named a task for one of its runs.
        called: the newest request to an agent has led to a recorded call.
        is_unsent: the newest run ``announces`` its message, and neither that record nor the hook's has followed.
        size: total bytes of all bodies except those of steps, which supersede each other.
        exempt: the part of ``size`` that does not count as ``output``.
        rewound_run: number of the last run that replaced output that clients had seen.
    """

    task_id: str
    tip: Tip
    handoff_id: str = ""
    named: str = field(default="", kw_only=True)
    dispatched: DispatchedBody = field(default_factory=DispatchedBody)
    state: State = State.ABSENT
    fence: Fence = NO_FENCE
    owner: str = ""
    attempts: int = 0
    tally: ExemptRuns = field(default_factory=ExemptRuns)
    headway: Headway = field(default_factory=Headway, compare=False, kw_only=True)
    cut: int = 0
    step: StepBody | None = None
    bound: BoundBody | None = None
    inputs: list[Json] = field(default_factory=list)
    due: dict[int, Json] = field(default_factory=dict)
    input_positions: list[int] = field(default_factory=list, kw_only=True)
    forwards: dict[str, ForwardStage] = field(default_factory=dict, kw_only=True)
    refused: list[Json] = field(default_factory=list)
    grants: list[Json] = field(default_factory=list)
    cancel: CancelBody | None = None
    review: ReviewBody | None = None
    last_review: ReviewBody | None = field(default=None, kw_only=True)
    reviews: int = field(default=0, kw_only=True)
    terminal: Kind | None = None
    answered: dict[str, bool] = field(default_factory=dict)
    cookies: str = ""
    push: Outbox | None = None
    calls: CallLedger | None = None
    coverage: Coverage = field(default_factory=Coverage)
    sender: Sender = field(default_factory=Sender, kw_only=True)
    place: Place | None = None
    has_format: bool = field(default=False, kw_only=True)
    accepted: bool = False
    called: bool = False
    is_unsent: bool = field(default=False, kw_only=True)
    size: int = field(default=0, compare=False)
    exempt: int = field(default=0, compare=False)
    rewound_run: int = field(default=0, compare=False)

    @classmethod
    def absent(cls, task_id: str) -> Handoff:
        """Returns the handoff of an empty journal."""
        return cls(task_id, genesis(task_id))

    @classmethod
    def fold(cls, task_id: str, entries: Iterable[Entry]) -> Handoff:
        """Verifies every entry of a journal and returns the resulting handoff.

        Raises:
            BrokenChain, IllegalTransition, MalformedJson: at the first invalid entry, or if the newest checkpoint
                has no body (only a superseded checkpoint may lose it).
        """
        handoff = cls.absent(task_id)
        for entry in entries:
            handoff.apply(entry)
        if handoff.cut and handoff.step is None:
            raise BrokenChain(handoff.cut, "the newest checkpoint has no body")
        return handoff

    @property
    def can_be_listed(self) -> bool:
        """Whether the run is the only one of a blocking call, which has no id until it ends."""
        return self.attempts == 1 and "unary" in self.dispatched

    @property
    def public(self) -> str:
        """The task id that clients know."""
        return self.named or public_id(self.task_id)

    @property
    def binding(self) -> Bound:
        """The agent, ids and process of the newest run, from ``bound``."""
        return Bound.of(self.bound or {})

    @property
    def cancel_pending(self) -> bool:
        """Whether a cancellation was requested and the task has not ended yet."""
        return self.cancel is not None and self.terminal is None

    @property
    def context(self) -> str:
        """The context that the client has named, or else a stand-in that no other task has."""
        return self.dispatched.get("context") or self.task_id

    @property
    def fork(self) -> Json:
        """For a fork, the original's ``task``, when its first message ``began``, and the ``step``; else empty."""
        return self.dispatched.get("fork", {})

    @property
    def has_own_context(self) -> bool:
        """Whether it is a fork that is apart from its conversation. The forks of a test form one of their own."""
        return bool(self.fork) and "test" not in self.fork

    @property
    def unsettled_calls(self) -> tuple[str, ...]:
        """The steps of the recorded effects that need an operator before a new run may begin."""
        calls = self.calls
        return () if calls is None or calls.awaits_plan else (*calls.unsettled, *calls.unattributed)

    @property
    def charged(self) -> int:
        """How many runs count against the limit of attempts: see ``bridge.lifecycle.attempts``."""
        return max(0, self.attempts - self.tally.excused)

    @property
    def stalled(self) -> int:
        """How many charged runs have ended at the same point: the last that made progress, and all since."""
        return self.charged - self.headway.charged_before

    @property
    def output(self) -> int:
        """Bytes that count against the task's size limit.

        The client's messages do not count, nor does one echo of each. A run that replaces the output of earlier
        runs is measured from there.
        """
        return max(0, self.size - self.exempt)

    def was_refused(self, body: Json) -> bool:
        """Returns whether the agent refused this element of ``inputs``. A retry is equal, but another element."""
        return any(each is body for each in self.refused)

    def apply(self, entry: Entry, body: Json | None = None, *, trusted: bool = False) -> None:
        """Applies the next entry, or raises and changes nothing.

        Args:
            entry: the next entry of the journal.
            body: the parsed body or a placeholder, if the caller has one; otherwise it is parsed when needed.
            trusted: the caller has just built the entry, so its hashes are not recomputed. Position, predecessor,
                fence and transition are still checked.

        Raises:
            BrokenChain: the entry does not follow from the tip, or its body is missing or incomplete.
            IllegalTransition: the state does not allow this kind, or the fence is not the owner's.
            MalformedJson: the body is not JSON.
        """
        kind = entry.kind
        if trusted:
            tip = self.tip
            if entry.seq != tip.seq + 1 or entry.prev != tip.hash or entry.fence < tip.fence:
                raise BrokenChain(entry.seq, f"does not follow entry {tip.seq}")
            tip = Tip(entry.fence, entry.seq, entry.hash)
        else:
            tip = check_link(self.tip, entry._replace(body=None) if entry.body is UNLOADED else entry)
        state = TRANSITIONS[self.state].get(kind)
        if state is None:
            raise IllegalTransition(f"entry {entry.seq}: {kind} in state {self.state} is not allowed")
        if entry.fence != self.fence or kind == Kind.CLAIMED:
            self._check_fence(entry)
        change = _CHANGES.get(kind)
        if change is None:
            if entry.body is None and body is None:
                raise BrokenChain(entry.seq, f"the body of the {kind} entry is missing")
            if kind is Kind.REWOUND and self.rewound_run != self.attempts:
                self.exempt, self.rewound_run = max(self.exempt, self.size), self.attempts
            elif self.tally.phase is AttemptPhase.SOUGHT and kind is Kind.EVENT:
                self.tally = self.tally.went_on()
        else:
            body = _body_of(entry) if body is None else body
            # Each handler validates the entry before its first assignment.
            change(self, entry, body)
            self.tally = self.tally.after(kind, body, running=self.state is State.RUNNING)
        self.headway.apply(entry, body or {}, self.charged)
        if self.sender.session:
            self.sender.apply(entry, body or {})
        if self.push is not None:
            has_notice = kind in REVIEWS and "status" in (body or {}).get("notice", ())
            self.push = self.push.after_entry(entry.seq, kind, has_notice=has_notice)
        self.tip, self.state = tip, state
        self.size += 0 if kind is Kind.STEP else len(entry.body or b"")

    def _check_fence(self, entry: Entry) -> None:
        if entry.kind == Kind.CLAIMED:
            first = not self.owner and entry.fence == self.fence
            if not first and entry.fence.n <= self.fence.n:
                raise IllegalTransition(f"entry {entry.seq}: a claim needs a fence above {self.fence.n}")
        elif entry.kind != Kind.DISPATCHED:
            raise IllegalTransition(
                f"entry {entry.seq}: {entry.kind} under a fence that has not claimed the handoff"
            )


def attempts_delta(kind: Kind, body: Mapping[str, Any]) -> int:
    """Returns the change in the number of attempts that an entry causes: 1, 0 or -1.

    Binding a new run adds an attempt. Orphaning a run whose request was never sent takes it back.
    """
    return begins_run(kind, body) - int(kind is Kind.ORPHANED and body.get("unsent") is True)


def _body_of(entry: Entry) -> Json:
    if entry.body is None and entry.kind is not Kind.STEP:
        raise BrokenChain(entry.seq, f"the body of the {entry.kind} entry is missing")
    return parse_entry(entry)


def _text(entry: Entry, body: Mapping[str, object], name: str) -> str:
    value = body.get(name)
    if type(value) is not str or not value:
        raise BrokenChain(entry.seq, f"the {entry.kind} entry has no {name}")
    return value


def _on_dispatched(handoff: Handoff, entry: Entry, body: DispatchedBody) -> None:
    handoff_id = _text(entry, body, "handoff")
    if _text(entry, body, "task") != handoff.task_id:
        raise BrokenChain(entry.seq, "the dispatched entry names a different task than this journal")
    handoff.handoff_id, handoff.dispatched, handoff.fence = handoff_id, body, entry.fence
    handoff.sender = Sender.of(body)
    handoff.exempt += 2 * len(entry.body or b"")


def _on_claimed(handoff: Handoff, entry: Entry, body: ClaimedBody) -> None:
    owner, session = _text(entry, body, "owner"), entry.fence.session
    # A worker's run is no agent's task. Its fence has the session of a sidecar, which outlives the worker.
    is_taken = handoff.state is State.RUNNING and handoff.binding.task and session != handoff.fence.session
    is_lapse = is_taken and body.get("reason") != OPERATOR
    handoff.tally = handoff.tally.claimed(session, taken_from=handoff.fence.session if is_lapse else "")
    handoff.owner, handoff.fence = owner, entry.fence
    if handoff.state is State.RUNNING and handoff.is_unsent and not handoff.called:
        handoff.tally = handoff.tally.unsent()
        handoff.coverage.on_unsent()
    elif handoff.state is State.RUNNING:
        handoff.coverage.on_owner_lost()


def _bound(handoff: Handoff, entry: Entry, body: BoundBody) -> None:
    handoff.attempts += attempts_delta(entry.kind, body)
    handoff.bound, handoff.due, handoff.called = body, {}, False
    handoff.is_unsent, handoff.named = "announces" in body, body.get("public") or handoff.named
    handoff.accepted = handoff.accepted or bool(body.get("task"))
    handoff.coverage.on_bound(body)
    if begins_run(entry.kind, body):
        handoff.forwards = {}


def _on_orphaned(handoff: Handoff, entry: Entry, body: OrphanedBody) -> None:
    if handoff.state is State.ORPHANED and (entry.body is not None or "queue" in body):
        try:
            handoff.place = Place(*(body["queue"][name] for name in Place._fields))
        except (KeyError, TypeError):
            raise IllegalTransition(f"entry {entry.seq}: orphaned in state orphaned needs a place") from None
    handoff.attempts = max(0, handoff.attempts + attempts_delta(entry.kind, body))
    if body.get("unsent"):
        handoff.coverage.on_unsent()


def _input(handoff: Handoff, entry: Entry, body: Json) -> None:
    _text(entry, body, "id")
    handoff.inputs.append(body)
    handoff.input_positions.append(entry.seq)
    if handoff.state is State.RUNNING:
        handoff.coverage.obstacles.add("it got a message while its agent was working")
    handoff.exempt += 2 * len(entry.body or b"")
    handoff.due = {**handoff.due, entry.seq: body}


def _step(handoff: Handoff, entry: Entry, body: StepBody) -> None:
    if entry.body is not None and "state" not in body:
        return  # receipts alone: nothing to resume from
    handoff.cut, handoff.step = entry.seq, body if entry.body is not None else None
    if handoff.calls is not None:
        handoff.calls.checkpoint()


def _on_suspended(handoff: Handoff, _: Entry, __: Json) -> None:
    # A message sent before the agent's question does not answer it and must not resume the task.
    handoff.due, handoff.forwards = {}, {}
    handoff.last_review = None
    handoff.coverage.on_question()


def _cancel(handoff: Handoff, _: Entry, body: CancelBody) -> None:
    handoff.cancel = handoff.cancel or body
    if handoff.state is State.RUNNING:
        handoff.coverage.obstacles.add("it was canceled while its agent was working")


def _on_answered(handoff: Handoff, entry: Entry, body: Json) -> None:
    _text(entry, body, "messageId")
    match answered.decode(body):
        case answered.ResponseSent(message_id):
            handoff.answered[message_id] = True
        case answered.InputRefused(message_id):
            named = [each for each in handoff.inputs if each["id"] == message_id]
            handoff.refused += [each for each in named if not handoff.was_refused(each)][-1:]
        case answered.Forwarding(key, stage):
            handoff.forwards[key] = stage
        case answered.HeadersReceived(cookies=str(cookies)):
            handoff.cookies = cookies
        case answered.CredentialsAccepted() | answered.CredentialsInForce() | answered.OpenToAll():
            handoff.grants.append(body)
        case answered.Sending():
            handoff.is_unsent = False
        case answered.Hooked() | answered.Unobserved() | answered.Inherited() as record:
            handoff.is_unsent = False
            handoff.coverage.on_record(record)
        case _:
            pass


def _on_push(handoff: Handoff, entry: Entry, body: PushBody) -> None:
    try:
        handoff.push = (handoff.push or Outbox()).after_push_entry(entry.seq, entry.kind, body)
    except (KeyError, TypeError, ValueError):
        raise BrokenChain(entry.seq, f"the {entry.kind} entry does not describe a push receiver") from None


def _on_review(handoff: Handoff, _: Entry, body: ReviewBody) -> None:
    handoff.review = body
    handoff.reviews += 1


def _on_resolved(handoff: Handoff, _: Entry, body: ResolvedBody) -> None:
    asked = questions(handoff.review) if handoff.review is not None else []
    if handoff.calls is not None:
        reasons = [question.get(name, "") for question in asked for name in ("reason", "cause")]
        handoff.calls.settle(decisions(body), reasons)
    for question in asked:
        handoff.coverage.on_resolved(question)
        handoff.sender.on_resolved(question)
    handoff.last_review, handoff.review = handoff.review, None


def _call(handoff: Handoff, entry: Entry, body: Json) -> None:
    phase = body.get("phase")
    if phase == CallPhase.FORMAT:
        check_format(body["format"])
        handoff.has_format |= body["format"] == FORMAT
        handoff.coverage.asks_review |= body == REVIEW_ENTRY
        return
    if phase == CallPhase.EXEMPT:
        handoff.coverage.exemptions |= dict.fromkeys(map(tuple, body["uses"]))
        return
    handoff.calls = handoff.calls or CallLedger()
    handoff.calls.apply(body)
    handoff.coverage.on_call(body)
    handoff.exempt -= object_at(body, "request").get("apart", 0)  # passages count, even while they are unloaded
    if phase in (CallPhase.CONTENT, CallPhase.FILES):  # snapshots have their own limit, which fails no task
        handoff.exempt += len(entry.body or b"")
    elif phase == CallPhase.FORK:  # the entries that a fork has copied do not count towards the limit
        handoff.exempt = max(handoff.exempt, handoff.size)
    elif phase == CallPhase.INTENT:  # a rate limiter may count in Redis before it turns a request away
        handoff.called |= body.get("kind") != StepKind.REDIS
    else:
        handoff.called |= phase not in _SHOW_NO_WORK


def _on_ended(handoff: Handoff, entry: Entry, _: Json) -> None:
    handoff.terminal, handoff.review = entry.kind, None


_CHANGES: Final[dict[Kind, Callable[[Handoff, Entry, Any], None]]] = {
    Kind.DISPATCHED: _on_dispatched,
    Kind.CLAIMED: _on_claimed,
    Kind.BOUND: _bound,
    Kind.ORPHANED: _on_orphaned,
    Kind.INPUT: _input,
    Kind.STEP: _step,
    Kind.CALL: _call,
    Kind.SUSPENDED: _on_suspended,
    Kind.CANCEL: _cancel,
    Kind.ANSWERED: _on_answered,
    **dict.fromkeys(PUSHES, _on_push),
    Kind.REVIEW: _on_review,
    Kind.RESOLVED: _on_resolved,
    **dict.fromkeys(TERMINAL, _on_ended),
}
