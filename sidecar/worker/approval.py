"""A person's word before something that cannot be undone.

A request for it is a review: the handoff waits, visibly, and nothing runs until somebody has answered. An answer
stands in the journal, so a worker that dies while it waits, or afterwards, does not have to be answered twice.
Silence is a no. This file must not know what is asked for. The failure it prevents: a worker that approves what
it wants to do itself.
"""

from __future__ import annotations

import time
from hashlib import sha256
from typing import Any, Final

from bridge.canonical import canonical
from bridge.errors import NotCanonical
from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import write
from bridge.quorum import Append, Claim, Refused
from bridge.states import State
from bridge.work import Work, task_of_work
from sidecar.errors import ApprovalDenied, BadInput, Held, NotNow
from sidecar.worker import given
from sidecar.worker.apart import pause
from sidecar.worker.hold import Hold
from sidecar.worker.ledger import DONE, REVOKED
from sidecar.worker.row import row_after
from sidecar.worker.standing import unknown
from sidecar.worker.store import Store, check_store

REASON: Final = "approval"
NOBODY: Final = "nobody (no answer in time)"
LOOK_S: Final = 0.05


def needed(work: Work, action_class: str | None) -> bool:
    """Whether a person has to allow actions of a class: those that the dispatcher has listed.

    Where nobody has said anything, of the classes or of the action's, the answer is yes.
    """
    listed = work.intent["contract"].get("approvals")
    if action_class is not None:
        given.name("action_class", action_class)
    return listed is None or action_class is None or action_class in listed


class Request:
    """What a worker asks for.

    Args:
        action: what it wants to do, in a few words.
        details: JSON value: with other details it is another request.
    """

    def __init__(self, action: str, details: Any) -> None:
        self.action = given.name("action", action)
        given.json("details", details)
        try:
            self._key = sha256(canonical([action, details])).hexdigest()
        except NotCanonical as error:
            raise BadInput(f"details: {error}") from None
        self._details = details

    def answered(self, work: Work) -> bool:
        """Whether somebody has approved it.

        Returns:
            False where nobody has answered yet.

        Raises:
            ApprovalDenied: somebody has said no, or nobody has said anything in time.
        """
        word = next((mark for mark in reversed(work.marks) if mark.get("key") == self._key and "by" in mark), None)
        if word is None:
            return False
        if word["phase"] != DONE:
            raise ApprovalDenied(
                f"{self.action}: denied by {word['by']}", "do without it, or ask for something else"
            )
        return True

    def put(self, hold: Hold) -> None:
        """Set the handoff aside until somebody has answered."""
        asked = [{"step": f"{REASON}: {self.action}", "key": self._key}]
        detail = f"{hold.work.handoff.owner} asks: {self.action}"
        body = {"reason": REASON, "detail": detail, "attempt": hold.work.handoff.attempts, "effects": asked}
        with hold.lock:
            hold.write(Kind.REVIEW, {**body, "asked": self._details})
            hold.over = "it waits for an approval"


def wait(store: Store, handoff: str, until: float) -> None:
    """Wait for an answer; when there is none in time the answer is no."""
    task = task_of_work(handoff)
    while True:
        work = store.take(task)
        store.remember(work)
        if work.handoff.state is not State.REVIEW:
            return
        if time.monotonic() >= until:
            try:
                answer(store, handoff, NOBODY, approved=False)
            except (Held, NotNow):
                continue  # somebody was faster
        pause(LOOK_S)


def approve(store: Store, handoff: str, approver: str) -> None:
    """Allow what a handoff's worker has asked for.

    Args:
        store: where the handoff is.
        handoff: its id; ``status`` says what it asks.
        approver: who allows it; not the worker that asks. Names are believed: keep workers away from this call.

    Raises:
        BadInput: the worker itself would approve. NotNow: it asks for nothing. Held: somebody else is answering.
        UnknownHandoff, StoreError: see them.
    """
    answer(store, handoff, given.name("approver", approver), approved=True)


def deny(store: Store, handoff: str, approver: str) -> None:
    """Refuse what a handoff's worker has asked for; arguments and errors as ``approve``."""
    answer(store, handoff, given.name("approver", approver), approved=False)


def answer(store: Store, handoff: str, by: str, *, approved: bool) -> None:
    """Write an answer; see ``approve``."""
    check_store(store)
    task = task_of_work(given.identity(handoff))
    work = store.take(task)
    store.remember(work)
    folded = work.handoff
    if not folded.tip.seq:
        raise unknown(handoff)
    if folded.review is None or folded.review.get("reason") != REASON:
        raise NotNow(f"handoff {handoff[:12]} asks for no approval", "`status` says how it stands")
    if by == folded.owner:
        raise BadInput(f"approver: {by!r} is who asks", "somebody else has to answer")
    found = [{**each, "phase": DONE if approved else REVOKED, "result": by} for each in folded.review["effects"]]
    body = {"by": by, "attempt": folded.review["attempt"], "effects": found}
    fence = Fence(folded.fence.n + 1, store.voter.session)
    said = {"owner": folded.owner, "attempt": folded.attempts, "reason": "resolved"}
    drafts = [Draft(Kind.CLAIMED, write(said)), Draft(Kind.RESOLVED, write(body))]
    entries = chain(folded.tip, fence, time.time_ns() // 1_000_000, drafts)
    append = Append(task, fence, folded.tip.seq, folded.tip.hash, entries, folded.tip.seq)
    claim = Claim(task, fence, fence.session, folded.fence)
    if isinstance(store.voter.claim(claim, append, row_after(folded, entries)), Refused):
        raise Held(f"handoff {handoff[:12]}: somebody else is answering", "see what the answer was")
