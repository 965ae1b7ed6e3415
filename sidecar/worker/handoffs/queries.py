"""Read-only queries of a handoff's status, last checkpoint and journal.

A status or checkpoint comes from the verified journal. The fold is cached, so polling reads only new entries.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any, TypedDict, TypeVar, cast

from bridge.journal import to_line
from bridge.lifecycle.approval import question_of
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.errors import UnknownHandoff
from sidecar.worker import validation
from sidecar.worker.ledger import INTENDED, Receipts
from sidecar.worker.storage.store import Store, check_store

T = TypeVar("T")


class Status(TypedDict):
    """A handoff's status.

    Keys:
        handoff: the handoff's id.
        task: the id of its journal, for ``dhp-sidecar show``.
        status: ``dispatched``, ``claimed``, ``running``, ``orphaned``, ``suspended``, ``review``, ``completed``,
            ``failed``, ``canceled`` or ``expired``. A handoff whose owner is gone is reported as orphaned.
        owner: the current or last owner's worker id; "" before the first claim.
        attempts, checkpoints, steps, spend_usd, worked_s: totals so far.
        result: the result, once the handoff is completed.
        reason, detail: why the handoff has ended or is in review, if recorded.
        request, asked: the id and details of the pending approval request; otherwise "" and None.
        effects: the number of effects that have a receipt.
        handoff_id, attempt, error, approvals: as in dhp-protocol: ``handoff``, ``attempts`` counted from 0, why
            the handoff failed, and the pending request with its ``approval_id``.
    """

    handoff: str
    task: str
    status: str
    owner: str
    attempts: int
    checkpoints: int
    steps: int
    spend_usd: float
    worked_s: float
    result: Any
    reason: str
    detail: str
    request: str
    asked: Any
    effects: int
    handoff_id: str
    attempt: int
    error: str
    approvals: list[dict[str, str]]


def last_checkpoint(store: Store, handoff: str) -> Any:
    """Returns a handoff's latest checkpoint, or None if there is none. Raises as ``status``."""
    if remote := check_store(store).remote:
        return remote.call("last_checkpoint", handoff=handoff)["checkpoint"]
    return inspect_fold(store, handoff, lambda work: work.checkpoint)


def status(store: Store, handoff: str) -> Status:
    """Returns a handoff's status without changing anything.

    Raises:
        BadInput: ``handoff`` is not a handoff id.
        UnknownHandoff: the handoff is not in this store, or no longer is.
        StoreError: see its class.
    """
    if remote := check_store(store).remote:
        return cast("Status", remote.call("status", handoff=handoff))
    return inspect_fold(store, handoff, lambda work: status_of(store, work))


def export(store: Store, handoff: str) -> bytes:
    """Returns a handoff's journal, to keep as evidence or to import into another store.

    Raises:
        BadInput, UnknownHandoff, StoreError: see their classes.
    """
    check_store(store)
    task = task_of_work(validation.identity(handoff))
    if store.remote:
        return str(store.remote.call("export", handoff=handoff)["journal"]).encode()
    entries = store.voter.read(task)
    if not entries:
        raise unknown(handoff)
    return b"".join(to_line(task, entry) + b"\n" for entry in entries)


def inspect_fold(store: Store, handoff: str, inspect: Callable[[Work], T]) -> T:
    """Returns what ``inspect`` finds in a handoff's current fold, which it must not keep. Raises as ``status``."""
    task = task_of_work(validation.identity(handoff))
    hold = store.owned_handoff(task)
    if hold is not None and not hold.end_reason:
        with hold.lock:
            if hold.work.handoff.terminal is None or _still_exists(store, hold.work):
                return inspect(hold.work)
    work = store.take_fold(task)
    if not _still_exists(store, work):
        raise unknown(handoff)
    try:
        return inspect(work)
    finally:
        store.cache_fold(work)


def _still_exists(store: Store, work: Work) -> bool:
    """Returns whether a cached journal still exists in the store; an ended one may have been purged."""
    tip = work.handoff.tip.seq
    return tip > 0 and (work.handoff.terminal is None or bool(store.voter.read(work.handoff.task_id, tip - 1)))


def status_of(store: Store, work: Work) -> Status:
    """Returns the status of a folded journal."""
    folded, end, used = work.handoff, work.end, work.used
    state, details = folded.state, end or folded.review or {}
    owner = folded.owner if folded.bound else ""
    if not owner and folded.terminal is None:  # in a cluster, the dispatch itself claims and releases the journal
        state = State.DISPATCHED
    elif state is State.CLAIMED or (state is State.RUNNING and store.voter.gone(folded.fence.session)):
        state = State.ORPHANED
    question = question_of(folded)
    pending = [{"approval_id": f"{folded.handoff_id}-{question.request}", "status": "pending"}] if question else []
    open_steps = {mark["step"] for mark in work.marks if mark["phase"] == INTENDED}
    return Status(
        handoff=folded.handoff_id, task=folded.task_id, status=state.value, owner=owner,
        attempts=folded.attempts, checkpoints=work.checkpoints, steps=used.steps, spend_usd=used.usd,
        worked_s=used.ms / 1000, result=end.get("result"), reason=str(details.get("reason", "")),
        detail=str(details.get("detail", "")), request=question.request if question else "",
        asked=deepcopy(details.get("asked")), effects=len(open_steps & Receipts(work.marks).results().keys()),
        handoff_id=folded.handoff_id, attempt=max(0, folded.attempts - 1),
        error=str(end.get("detail") or end.get("reason", "")), approvals=pending,
    )  # fmt: skip


def unknown(handoff: str) -> UnknownHandoff:
    """Returns the error for a handoff that is not in the store."""
    message = (
        f"handoff {handoff[:12]}… is not in this store: it was never dispatched here, or it was purged or erased"
    )
    return UnknownHandoff(message, "check that you opened the right store")
