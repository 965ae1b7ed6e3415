"""Claims: how a worker becomes a handoff's owner, or waits as a standby until it can.

The claim and the start of its run are one transaction, on a journal that was verified up to its tip. A crash
therefore cannot leave a handoff half claimed.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from typing import Final, TypeVar

from bridge.consensus.quorum import Refusal, Refused
from bridge.entries import claimed_draft
from bridge.journal import Draft, Fence, Kind
from bridge.jsontext import write
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.errors import BudgetExhausted, Ended, Held, NotNow
from sidecar.base.failpoints import reach
from sidecar.worker import validation
from sidecar.worker.handoffs.approval import expire, is_reserved_for_requester
from sidecar.worker.handoffs.context import TaskContext
from sidecar.worker.handoffs.queries import unknown
from sidecar.worker.handoffs.remote import RemoteContext
from sidecar.worker.ledger import AwaitingApproval
from sidecar.worker.storage.fences import claim_request
from sidecar.worker.storage.journal import DEADLINE, Json, OwnedHandoff, ended_error, used_up
from sidecar.worker.storage.store import Store, check_store
from sidecar.worker.threads import pause
from sidecar.worker.validation import has_passed

T = TypeVar("T")

CLAIM_TRIES: Final = 8
POLL_S: Final = 0.05


def claim(store: Store, handoff: str, worker_id: str, *, stall_s: float | None = None) -> TaskContext:
    """Claims a handoff that has no live owner: a new one, a released one, or one whose owner died.

    Args:
        store: the store that holds the handoff.
        handoff: the handoff's id.
        worker_id: a display name for the worker; it need not be unique.
        stall_s: release the handoff after this long without a checkpoint, effect or ``note_…`` call. By default
            there is no limit.

    Returns:
        The context for working on the handoff; use it in a ``with`` statement.

    Raises:
        Held: the handoff has a live owner.
        Ended, NotNow, UnknownHandoff, BudgetExhausted, BadInput, StoreError: see their classes.
    """
    return claim_handoff(store, handoff, worker_id, stall_s)


def claim_handoff(
    store: Store, handoff: str, worker_id: str, stall_s: float | None, *, resuming: State | None = None,
    extra_fields: Json | None = None,
) -> TaskContext:  # fmt: skip
    """Implements ``claim``. A handoff in the state ``resuming`` continues its last run and uses no attempt.

    ``extra_fields`` holds further fields for the ``bound`` entry.
    """
    check_store(store)
    task = task_of_work(validation.identity(handoff))
    validation.claimant(worker_id, stall_s)
    if store.remote:
        return RemoteContext(store, "resume" if resuming else "claim", handoff, worker_id, stall_s)
    with store.claiming(task):
        work = store.take_fold(task, fresh=False)
        try:
            _append_claim(store, handoff, work, worker_id, extra_fields, resuming=resuming)
        except (Held, NotNow, Ended, BudgetExhausted):
            store.cache_fold(work)
            raise
        hold = OwnedHandoff(store.voter, work, stall_s)
        context = TaskContext(store, hold, partial(_reclaim, store, handoff, worker_id, stall_s))
        store.keep(hold)
        hold.worked_on(context)
    if mirror := store.mirrors.get(task):
        hold.ship_through(mirror)
    return context


def recover(
    store: Store, handoff: str, worker_id: str, *, wait_s: float = 0.0, stall_s: float | None = None
) -> TaskContext:
    """Waits as a standby, and claims a handoff as soon as its owner is gone.

    Args:
        store: the store that holds the handoff.
        handoff: the handoff's id.
        worker_id: see ``claim``.
        wait_s: how long to wait while the owner is alive or an approval is pending.
        stall_s: see ``claim``.

    Returns:
        See ``claim``.

    Raises:
        Held: ``wait_s`` has passed. Other errors are those of ``claim``.
    """
    attempt = partial(claim, store, handoff, worker_id, stall_s=stall_s)
    return retry_while_held(attempt, validation.seconds("wait_s", wait_s))


def retry_while_held(attempt: Callable[[], T], wait_s: float) -> T:
    """Repeats a claim that raises ``Held`` for up to ``wait_s`` seconds."""
    until = time.monotonic() + wait_s
    while True:
        try:
            return attempt()
        except Held:
            left_s = until - time.monotonic()
            if left_s <= 0:
                raise
            pause(min(POLL_S, left_s))


def take_back(context: TaskContext) -> None:
    """Undoes a claim whose caller was cancelled. It uses no attempt, and a resumed handoff is suspended again."""
    context._take_back()  # noqa: SLF001 - not for workers to call


def _reclaim(store: Store, handoff: str, worker_id: str, stall_s: float | None) -> TaskContext:
    """Reclaims a handoff after this worker's approval request was answered, continuing the same run."""
    while True:
        try:
            return claim_handoff(store, handoff, worker_id, stall_s, resuming=State.ORPHANED)
        except Held:
            if not is_reserved_for_requester(store, store.take_fold(task_of_work(handoff))):
                raise
            pause(POLL_S / 10)  # a standby thread of this process was trying to claim it


def _append_claim(
    store: Store, handoff: str, work: Work, worker_id: str, extra_fields: Json | None, *, resuming: State | None
) -> None:
    """Appends this process's claim to the journal and to its fold, which may be stale. Retries on conflicts."""
    fresh, n = False, 0
    for _ in range(CLAIM_TRIES):
        folded = work.handoff
        if not fresh and folded.state is not State.DISPATCHED:
            store.catch_up(work)  # a new handoff skips the read: the store refuses a stale claim
            fresh = True
        expire(store, work)
        continues = folded.state is resuming
        reason = "resumed" if continues and resuming is State.SUSPENDED else _check_claimable(store, handoff, work)
        if not continues and is_reserved_for_requester(store, work):
            raise _held(handoff, f"worker {folded.owner!r} has received its answer and is alive")
        fence = Fence(max(folded.fence.n + 1, n), store.voter.session)
        drafts = claim_drafts(work, worker_id, reason, extra_fields, resuming=continues)
        claimed, append, view = claim_request(folded, fence, drafts)
        reach("claim.before_commit")
        answer = store.voter.claim(claimed, append, view)
        if not isinstance(answer, Refused):
            reach("claim.after_commit")
            for entry in append.entries:
                work.apply(entry, trusted=True)
            if folded.terminal is not None:
                raise ended_error(work)
            return
        if answer.reason is Refusal.PURGED:  # only a cached fold gets this far
            raise unknown(handoff)
        if fresh and answer.reason is Refusal.HELD:
            break
        fresh, n = True, answer.promised.n + 1
        store.catch_up(work)
    raise _held(handoff, "another worker claimed it first")


def _held(handoff: str, reason: str) -> Held:
    return Held(f"handoff {handoff[:12]}: {reason}", "wait for it with recover(…, wait_s=…)")


def _check_claimable(store: Store, handoff: str, work: Work) -> str:
    """Checks that the handoff can be claimed and returns the reason to record. Raises the errors of ``claim``."""
    folded, name = work.handoff, f"handoff {handoff[:12]}"
    holder = folded.fence.session
    if folded.terminal is not None:
        raise ended_error(work)
    match folded.state:
        case State.ABSENT:
            raise unknown(handoff)
        case State.DISPATCHED:
            return "accepted"
        case State.ORPHANED | State.CLAIMED:  # only a sidecar that settles a journal claims it without a run
            return "released"
        case State.REVIEW:
            details = (folded.review or {}).get("reason")
            refusal = AwaitingApproval if work.requester else NotNow
            raise refusal(f"{name} waits for an operator: {details}", "see `dhp-sidecar show` for details")
        case State.SUSPENDED:
            raise NotNow(f"{name} is suspended", "continue it with resume(…)")
        case _:
            pass
    # If this session is the holder, no thread here still owns the handoff: ``Store.claiming`` checked that.
    reason = "released" if holder == store.voter.session else store.voter.gone(holder)
    if reason:
        return reason
    raise _held(handoff, f"worker {folded.owner!r} owns it and is alive")


def claim_drafts(
    work: Work, worker_id: str, reason: str, extra_fields: Json | None, *, resuming: bool
) -> list[Draft]:
    """Returns the claim entry, followed by the start of a run, or by the final entry if a cap is exceeded."""
    spent = work.after({}) if resuming else work.exhausted_cap
    cap = DEADLINE if has_passed(work.intent["contract"]["deadline"]) else spent
    if cap:
        kind, body = (Kind.FAILED if work.handoff.attempts else Kind.EXPIRED), used_up(cap)
    else:
        # A resumed run is not a new attempt: none of its work was lost.
        kind, body = Kind.BOUND, {"endpoint": worker_id, "task": "", "context": "", "fresh": not resuming}
        body |= extra_fields or {}
    return [claimed_draft(worker_id, work.handoff.attempts, reason), Draft(kind, write(body))]
