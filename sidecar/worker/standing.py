"""How a handoff stands, for whoever asks.

Everything is read from its journal, each entry verified; what was read once is remembered, so that asking again
and again costs what is new. This file must not write. The failure it prevents: a resume point, or a result, that
is not the one its worker recorded.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import deepcopy
from typing import Any, TypedDict, TypeVar

from bridge.approval import question_of
from bridge.states import State
from bridge.work import Work, task_of_work
from sidecar.errors import UnknownHandoff
from sidecar.worker import given
from sidecar.worker.store import Store, check_store

T = TypeVar("T")


class Status(TypedDict):
    """How a handoff stands.

    Keys:
        handoff: its id. task: the id under which ``dhp-sidecar show`` knows its journal.
        status: ``dispatched``, ``claimed``, ``running``, ``orphaned``, ``suspended``, ``review``, ``completed``,
            ``failed``, ``canceled`` or ``expired``. One whose owner is gone is orphaned.
        owner: worker that has it or had it last, "" before the first.
        attempts, checkpoints, steps, spend_usd, worked_s: so far.
        result: once it is completed.
        reason, detail: why it is as it is, where there is a reason.
        request, asked: name and details of the approval that it waits for; else "" and None.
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


def last_checkpoint(store: Store, handoff: str) -> Any:
    """The state that a handoff's workers recorded last, None before the first. Errors as ``status``."""
    return _seen(store, handoff, lambda work: work.checkpoint)


def status(store: Store, handoff: str) -> Status:
    """How a handoff stands; whoever asks changes nothing.

    Raises:
        BadInput: no id of a handoff. UnknownHandoff: it is not here, or not any more. StoreError: see it.
    """
    return _seen(store, handoff, lambda work: _status(store, work))


def _seen(store: Store, handoff: str, look: Callable[[Work], T]) -> T:
    check_store(store)
    task = task_of_work(given.identity(handoff))
    hold = store.held(task)
    if hold is not None and not hold.over:
        with hold.lock:
            if hold.work.handoff.terminal is None or _is_there(store, hold.work):
                return look(hold.work)
    work = store.take(task)
    if not _is_there(store, work):
        raise unknown(handoff)
    try:
        return look(work)
    finally:
        store.remember(work)


def _is_there(store: Store, work: Work) -> bool:
    """Whether the store has what is remembered of a journal: once it has ended, somebody may delete it."""
    tip = work.handoff.tip.seq
    return tip > 0 and (work.handoff.terminal is None or bool(store.voter.read(work.handoff.task_id, tip - 1)))


def _status(store: Store, work: Work) -> Status:
    folded, end, used = work.handoff, work.end, work.used
    state, said = folded.state, end or folded.review or {}
    if state in (State.CLAIMED, State.RUNNING) and store.voter.gone(folded.fence.session):
        state = State.ORPHANED
    question = question_of(folded)
    return Status(
        handoff=folded.handoff_id, task=folded.task_id, status=state.value, owner=folded.owner,
        attempts=folded.attempts, checkpoints=work.checkpoints, steps=used.steps, spend_usd=used.usd,
        worked_s=used.ms / 1000, result=end.get("result"), reason=str(said.get("reason", "")),
        detail=str(said.get("detail", "")), request=question.request if question else "",
        asked=deepcopy(said.get("asked")),
    )  # fmt: skip


def unknown(handoff: str) -> UnknownHandoff:
    """What is told to who asks for a handoff that is not here."""
    told = (
        f"handoff {handoff[:12]}… is not at this store: nobody has dispatched it here, or it was purged or erased"
    )
    return UnknownHandoff(told, "is it another store?")
