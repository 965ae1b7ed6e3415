"""Claiming: how a worker becomes the owner of a handoff, or stands by until it can.

A claim, and the run that begins with it, are one transaction on a journal that was read and verified up to its
end: there is nothing in between at which a death could leave a handoff to nobody. This file must not know how an
owner writes afterwards (``hold``). The failures it prevents: two owners, and a handoff that none may take.
"""

from __future__ import annotations

import time
from contextlib import suppress
from functools import partial
from typing import Final

from bridge.journal import Draft, Entry, Fence, Kind, chain
from bridge.jsontext import write
from bridge.quorum import Append, Claim, Refusal, Refused
from bridge.states import State
from bridge.work import Work, task_of_work
from sidecar.errors import Held, NotNow, SidecarError, WorkError
from sidecar.failpoints import reach
from sidecar.worker import given
from sidecar.worker.apart import pause
from sidecar.worker.approval import awaited, expire
from sidecar.worker.context import TaskContext
from sidecar.worker.hold import Hold
from sidecar.worker.meter import DEADLINE, ended, used_up
from sidecar.worker.moment import passed
from sidecar.worker.row import row_after
from sidecar.worker.standing import unknown
from sidecar.worker.store import Store, check_store

CLAIM_TRIES: Final = 8
LOOK_S: Final = 0.05


class _Asking(NotNow, Held):
    """It waits for an approval. That ends by itself, so a standby waits on as it does for a living owner."""


def claim(store: Store, handoff: str, worker_id: str, *, stall_s: float | None = None) -> TaskContext:
    """Become the owner of a handoff that nobody living owns: new, given up, or left behind by the dead.

    Args:
        store: where it was dispatched.
        handoff: its id.
        worker_id: names the worker to people; several may have the same.
        stall_s: give it up when no checkpoint, effect or ``note_…`` comes for so long. Without it a worker may
            think as long as it likes.

    Returns:
        What to work with; use it in a ``with`` statement.

    Raises:
        Held: somebody living owns it. Ended, NotNow, UnknownHandoff, BudgetExhausted, BadInput, StoreError: see
            their classes.
    """
    return claimed(store, handoff, worker_id, stall_s)


def claimed(
    store: Store, handoff: str, worker_id: str, stall_s: float | None, *, resuming: State | None = None
) -> TaskContext:
    """``claim``; where the handoff is in the state ``resuming``, its last run goes on and no attempt begins."""
    check_store(store)
    task = task_of_work(given.identity(handoff))
    given.claimant(worker_id, stall_s)
    with store.claiming(task):
        hold = Hold(store.voter, _claimed(store, handoff, worker_id, resuming=resuming), stall_s)
        context = TaskContext(store, hold, partial(_again, store, handoff, worker_id, stall_s))
        store.keep(hold)
        hold.worked_on(context)
    return context


def recover(
    store: Store, handoff: str, worker_id: str, *, wait_s: float = 0.0, stall_s: float | None = None
) -> TaskContext:
    """Stand by for a handoff: claim it as soon as its owner is gone.

    Args:
        store: where it was dispatched.
        handoff: its id.
        worker_id: see ``claim``.
        wait_s: for how long to wait for a living owner, or for the answer to what an owner has asked.
        stall_s: see ``claim``.

    Returns:
        As ``claim``.

    Raises:
        Held: ``wait_s`` is over. The others as ``claim``.
    """
    until = time.monotonic() + given.seconds("wait_s", wait_s)
    while True:
        try:
            return claim(store, handoff, worker_id, stall_s=stall_s)
        except Held:
            left_s = until - time.monotonic()
            if left_s <= 0:
                raise
            pause(min(LOOK_S, left_s))


def take_back(context: TaskContext) -> None:
    """Undo a claim that no worker has heard of: it costs no attempt, and what was suspended is so again."""
    hold = context.hold
    with hold.lock, suppress(SidecarError):  # it is lost or over, or the same is offered again in the background
        hold.check()
        said = {"reason": "not_wanted", "by": context.worker_id, "unsent": True}
        hold.end(Kind.ORPHANED if (hold.work.handoff.bound or {}).get("fresh") else Kind.SUSPENDED, said)


def _again(store: Store, handoff: str, worker_id: str, stall_s: float | None) -> TaskContext:
    """Own again what this worker has set aside to wait for an answer: the same run goes on."""
    while True:
        try:
            return claimed(store, handoff, worker_id, stall_s, resuming=State.ORPHANED)
        except Held:
            if not awaited(store, store.take(task_of_work(handoff))):
                raise
            pause(LOOK_S / 10)  # a standby of this process was looking at it


def _claimed(store: Store, handoff: str, worker_id: str, *, resuming: State | None) -> Work:
    """The fold of a journal with a claim of this process's at its end."""
    task = task_of_work(handoff)
    work, fresh, n = store.take(task, fresh=False), False, 0
    for _ in range(CLAIM_TRIES):
        folded = work.handoff
        if not fresh and folded.state is not State.DISPATCHED:
            store.catch_up(work)  # a new one is claimed unread: the store refuses if there is more
            fresh = True
        expire(store, work)
        goes_on = folded.state is resuming
        reason = _may_claim(store, handoff, work, resuming=goes_on)
        fence = Fence(max(folded.fence.n + 1, n), store.voter.session)
        entries = chain(
            folded.tip, fence, time.time_ns() // 1_000_000, _beginning(work, worker_id, reason, resuming=goes_on)
        )
        append = Append(task, fence, folded.tip.seq, folded.tip.hash, entries, folded.tip.seq)
        reach("claim.before_commit")
        claimed = Claim(task, fence, fence.session, folded.fence)
        answer = store.voter.claim(claimed, append, row_after(folded, entries))
        if not isinstance(answer, Refused):
            reach("claim.after_commit")
            return _owned(store, work, entries)
        if fresh and answer.reason is Refusal.HELD:
            break
        fresh, n = True, answer.promised.n + 1
        store.catch_up(work)
    store.remember(work)
    raise Held(f"handoff {handoff[:12]}: another worker was faster", "wait for it with recover(…, wait_s=…)")


def _owned(store: Store, work: Work, entries: list[Entry]) -> Work:
    for entry in entries:
        work.apply(entry, trusted=True)
    if work.handoff.terminal is not None:
        store.remember(work)
        raise ended(work)
    return work


def _may_claim(store: Store, handoff: str, work: Work, *, resuming: bool) -> str:
    """Why a handoff may be claimed; errors as ``claim``."""
    suspended = resuming and work.handoff.state is State.SUSPENDED
    reason, refused = ("resumed", None) if suspended else _judged(store, handoff, work)
    if refused is None and not resuming and awaited(store, work):
        told = f"handoff {handoff[:12]}: worker {work.handoff.owner!r} has its answer and lives"
        refused = Held(told, "wait for it with recover(…, wait_s=…)")
    if refused is not None:
        store.remember(work)
        raise refused
    return reason


def _judged(store: Store, handoff: str, work: Work) -> tuple[str, WorkError | None]:
    folded, name = work.handoff, f"handoff {handoff[:12]}"
    holder = folded.fence.session
    if folded.terminal is not None:
        return "", ended(work)
    match folded.state:
        case State.ABSENT:
            return "", unknown(handoff)
        case State.DISPATCHED:
            return "accepted", None
        case State.ORPHANED:
            return "released", None
        case State.REVIEW:
            said = (folded.review or {}).get("reason")
            refusal = _Asking if work.asker else NotNow
            return "", refusal(f"{name} waits for an operator: {said}", "`dhp-sidecar show` tells more")
        case State.SUSPENDED:
            return "", NotNow(f"{name} is suspended", "go on with resume(…)")
        case _:
            pass
    # What this process's session has is nobody's by now: ``Store.claiming`` has seen to that.
    reason = "released" if holder == store.voter.session else store.voter.gone(holder)
    if reason:
        return reason, None
    return "", Held(f"{name}: worker {folded.owner!r} has it and lives", "wait for it with recover(…, wait_s=…)")


def _beginning(work: Work, worker_id: str, reason: str, *, resuming: bool) -> list[Draft]:
    """A claim, and the run that begins with it, or the end of what may not begin any more."""
    claimed = {"owner": worker_id, "attempt": work.handoff.attempts, "reason": reason}
    spent = work.after({}) if resuming else work.over
    cap = DEADLINE if passed(work.intent["contract"]["deadline"]) else spent
    if cap:
        kind, body = (Kind.FAILED if work.handoff.attempts else Kind.EXPIRED), used_up(cap)
    else:
        # A run that was suspended goes on: nothing of it was lost.
        kind, body = Kind.BOUND, {"endpoint": worker_id, "task": "", "context": "", "fresh": not resuming}
    return [Draft(Kind.CLAIMED, write(claimed)), Draft(kind, write(body))]
