"""Operator orders for workers' handoffs, applied directly to the journal in the store.

No sidecar owns such a handoff, so the order itself claims it and journals the operator's name. The claim fences
the current worker, however busy it is; the worker finds out on its next call.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from copy import copy
from typing import Final

from bridge.consensus.quorum import Append, Appended, Claim, Refused
from bridge.consensus.tombstone import Tombstone
from bridge.entries import claimed_draft
from bridge.errors import Unsettled
from bridge.journal import Draft, Entry, Fence, Kind
from bridge.jsontext import write
from bridge.lifecycle.approval import question_of
from bridge.lifecycle.deadletter import dead_letter_info, settled_by
from bridge.lifecycle.envelope import Intent
from bridge.lifecycle.erasure import erasure_body
from bridge.lifecycle.states import FINAL, State
from bridge.lifecycle.work import GROUP, Work, task_of_work
from bridge.review import resolution
from sidecar.base.errors import BadInput, OrderRefused
from sidecar.base.records import Json, TaskOrder, TaskView
from sidecar.worker.handoffs.intents import dispatch_intent
from sidecar.worker.storage.fences import claim_request, under_next_fence
from sidecar.worker.storage.store import Store
from sidecar.worker.validation import moment, now_ms

OPERATOR: Final = "operator"
_AT_WORK: Final = (State.CLAIMED, State.RUNNING)


def carry_out(store: Store, order: TaskOrder) -> Json:
    """Executes an order and returns ``{task, state}``, plus ``retried`` for a retry.

    Args:
        store: the store that holds the handoff.
        order: the operator's order.

    Raises:
        OrderRefused: the order cannot be executed; nothing was changed.
        StoreError: the outcome is unknown.
    """
    work = store.take_fold(order.task)
    if not work.handoff.tip.seq:
        raise OrderRefused(
            "no_such_task", f"task {order.task} is not in this store", "list the tasks with dhp-sidecar tasks"
        )
    if order.action in _UNSUPPORTED:
        code, reason, hint = _UNSUPPORTED[order.action]
        raise _refusal(code, work, reason, hint)
    done = _ORDERS[order.action](store, work, order)
    return {"task": order.task, "state": str(work.handoff.state), **done}


def carry_out_at(url: str, order: TaskOrder) -> Json:
    """Like ``carry_out``, on a store that is opened for this one order."""
    with Store(url) as store:
        return carry_out(store, order)


def _resolve(store: Store, work: Work, order: TaskOrder) -> Json:
    if (review := work.handoff.review) is None:
        raise _refusal(
            "no_review", work, "it is not in review", "dhp-sidecar review list shows the tasks in review"
        )
    order.require_review(work.handoff.reviews)
    try:
        found = resolution(review, order.by, order.done, {*order.not_done})
    except Unsettled as error:
        hint = "give the outcome of each open effect: --done STEP=RESULT or --not-done STEP"
        raise _refusal("unsettled", work, str(error), hint) from error
    question = question_of(work.handoff)  # the order names the request: its id is part of the step's name
    if question and (
        objection := question.objection(question.request, order.by, now_ms(), approved=bool(order.done))
    ):
        raise _refusal(
            objection.name.lower(),
            work,
            objection,
            "an approval must come from someone other than the requester, before the request expires",
        )
    return _write(store, work, Kind.RESOLVED, found)


def _cancel(store: Store, work: Work, order: TaskOrder) -> Json:
    _require_open(work)
    return _write(store, work, Kind.CANCELED, {"reason": OPERATOR, "by": order.by})


def _fail(store: Store, work: Work, order: TaskOrder) -> Json:
    _require_open(work)
    return _write(store, work, Kind.FAILED, {"reason": OPERATOR, "detail": order.why, "by": order.by})


def _release(store: Store, work: Work, order: TaskOrder) -> Json:
    _require_open(work)
    if work.handoff.state not in _AT_WORK:
        raise _refusal("not_owned", work, "cannot release it because it has no owner", "any worker may claim it")
    return _write(store, work, Kind.ORPHANED, {"reason": OPERATOR, "by": order.by})


def _retry(store: Store, work: Work, order: TaskOrder) -> Json:
    _dead_letter(store, work)
    contract = work.intent["contract"]
    try:
        deadline = moment(order.deadline) if order.deadline else contract["deadline"]
        # Derived from the old id, so that an order repeated after a failure finds the same new handoff.
        key = f"retry of {work.handoff.handoff_id}"
        intent: Intent = {**work.intent, "contract": {**contract, "deadline": deadline}, "key": key}
        retry_id = dispatch_intent(store, intent, work.handed_on(order.by))
    except BadInput as error:
        hint = "give the new handoff its own deadline: --deadline 2030-01-31T12:00:00Z"
        raise _refusal("no_retry", work, error.message, hint) from error
    retried = task_of_work(retry_id)
    _write(store, work, Kind.RESOLVED, {"by": order.by, "retried": retried})
    return {"retried": retried}


def _discard(store: Store, work: Work, order: TaskOrder) -> Json:
    _dead_letter(store, work)
    return _write(store, work, Kind.RESOLVED, {"by": order.by})


def _erase(store: Store, work: Work, order: TaskOrder) -> Json:
    if work.handoff.state not in FINAL:
        raise _refusal("not_ended", work, f"it is {work.handoff.state}", "end it first: dhp-sidecar cancel")
    erase = getattr(store.voter, "erase", None)
    if erase is None:
        raise _refusal(
            "no_erasure", work, "its store does not support erasure", "a custom store needs an erase method"
        )
    _write(
        store, work, Kind.RESOLVED, {**erasure_body(order.by), "group": GROUP}
    )  # the group must survive erasure
    erase(Tombstone(order.task, work.handoff.tip))
    return {"state": "erased"}


_ORDERS: Final[Mapping[str, Callable[[Store, Work, TaskOrder], Json]]] = {
    "resolve": _resolve, "cancel": _cancel, "fail": _fail, "release": _release, "retry": _retry,
    "discard": _discard, "erase": _erase,
}  # fmt: skip
_UNSUPPORTED: Final = {
    "fork": ("not_a_task", "a worker's handoff cannot be forked", "dhp-sidecar dlq retry sends it again"),
    "accept": ("no_review", "only a worker can complete it", "dhp-sidecar review resolve"),
    "move": (
        "no_such_host",
        "cannot move a worker's handoff, because workers claim handoffs themselves",
        "release it, then let another worker claim it",
    ),
}


def _require_open(work: Work) -> None:
    if work.handoff.state in FINAL:
        raise _refusal(
            "ended", work, f"it has already ended: {work.handoff.state}", "see dhp-sidecar show for details"
        )


def _dead_letter(store: Store, work: Work) -> None:
    entries = store.voter.read(work.handoff.task_id)
    if dead_letter_info(entries) is None:
        raise _refusal(
            "no_dead_letter", work, "it is not a dead letter", "dhp-sidecar dlq list shows the dead letters"
        )
    if (settlement := settled_by(entries)) is not None:
        outcome = f"retried as {settlement['retried']}" if "retried" in settlement else "discarded"
        raise _refusal(
            "settled",
            work,
            f"it was already {outcome} by {settlement['by']}",
            "dhp-sidecar dlq list shows the unresolved dead letters",
        )


def _refusal(code: str, work: Work, reason: str, hint: str) -> OrderRefused:
    return OrderRefused(code, f"task {work.handoff.task_id}: {reason}", hint)


def _write(store: Store, work: Work, kind: Kind, body: Json) -> Json:
    """Claims the handoff from its current owner and appends one entry, atomically."""
    folded = work.handoff
    drafts = [claimed_draft(folded.owner or OPERATOR, folded.attempts, OPERATOR), Draft(kind, write(body))]
    judged, entries = copy(folded), list[Entry]()

    def build(fence: Fence) -> tuple[Claim, Append, TaskView | None]:
        """Builds the request that claims the handoff and appends the entry at the journal's current tip.

        If the owner or state has changed meanwhile, uses the old tip, so that the store refuses the write.
        """
        store.catch_up(work)
        is_unchanged = (folded.fence, folded.state) == (judged.fence, judged.state)
        request = claim_request(folded if is_unchanged else judged, fence, drafts)
        entries[:] = request[1].entries
        return request

    def claim(fence: Fence) -> Appended | Refused:
        ready = build(fence)  # do most of the reading before other writers are blocked
        seize = getattr(store.voter, "seize", None)
        return seize(lambda: build(fence)) if seize else store.voter.claim(*ready)

    if not under_next_fence(store.voter, folded, claim):
        raise _refusal("busy", work, "its owner or state changed while the command ran", "run the command again")
    for entry in entries:
        work.apply(entry, trusted=True)
    return {}
