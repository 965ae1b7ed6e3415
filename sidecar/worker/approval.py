"""A person's word before something that cannot be undone.

A request for it is a review: the handoff waits, visibly, and nothing runs until somebody has answered. An answer
stands in the journal, so a worker that dies while it waits, or afterwards, does not have to be answered twice.
Silence is a no. This file must not know what is asked for. The failure it prevents: a worker that approves what
it wants to do itself.
"""

from __future__ import annotations

import time
from typing import Any, Final

from bridge.approval import NOBODY, REASON, REQUEST_DIGITS, Objection, key_of, needs_a_word, question_of
from bridge.errors import NotCanonical
from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import write
from bridge.quorum import Append, Claim, Refused
from bridge.work import Work, task_of_work
from sidecar.errors import ApprovalDenied, BadInput, Held, NotNow
from sidecar.worker import given
from sidecar.worker.apart import pause
from sidecar.worker.hold import Hold
from sidecar.worker.ledger import DONE, REVOKED
from sidecar.worker.moment import now_ms
from sidecar.worker.row import row_after
from sidecar.worker.standing import unknown
from sidecar.worker.store import Store, check_store

LOOK_S: Final = 0.05


def needed(work: Work, action_class: str | None) -> bool:
    """Whether a person has to allow actions of a class: those that the dispatcher has listed.

    Where nobody has said anything, of the classes or of the action's, the answer is yes.
    """
    listed = work.intent["contract"].get("approvals")
    if action_class is not None:
        given.name("action_class", action_class)
    return needs_a_word(listed, action_class)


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
            self._key = key_of(action, details)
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

    def put(self, hold: Hold, wait_s: float) -> None:
        """Set the handoff aside until somebody has answered, or for so long."""
        asked = [{"step": f"{REASON} {self._key[:REQUEST_DIGITS]}: {self.action}", "key": self._key}]
        detail = f"{hold.work.handoff.owner} asks: {self.action}"
        body = {"reason": REASON, "detail": detail, "attempt": hold.work.handoff.attempts, "effects": asked}
        with hold.lock:
            hold.write(Kind.REVIEW, {**body, "asked": self._details, "expires_ms": now_ms() + int(wait_s * 1000)})
            hold.over = "it waits for an approval"


def wait(store: Store, handoff: str, until: float) -> None:
    """Wait for an answer; when there is none in time the answer is no."""
    task = task_of_work(handoff)
    while True:
        work = store.take(task)
        asks = work.asker == store.voter.session and work.handoff.review is not None
        if asks and time.monotonic() >= until:
            asks = not _written(store, work, NOBODY, approved=False)
        store.remember(work)
        if not asks:
            return
        pause(LOOK_S)


def expire(store: Store, work: Work) -> None:
    """Say no to a request whose time is over; the fold, which is the caller's alone, has the answer then."""
    question = question_of(work.handoff)
    if question is not None and question.expired(now_ms()):
        _written(store, work, NOBODY, approved=False)


def awaited(store: Store, work: Work) -> bool:
    """Whether an answer is left to the worker that asked: it lives, and has the time of a lease to come for it."""
    if not work.asker or work.handoff.review is not None:
        return False
    return abs(now_ms() - work.resolved_ms) < store.voter.ttl_ms and not store.voter.gone(work.asker)


def approve(store: Store, handoff: str, approver: str, request: str) -> None:
    """Allow what a handoff's worker has asked for.

    Args:
        store: where the handoff is.
        handoff: its id; ``status`` says what it asks.
        approver: who allows it; not the worker that asks. Names are believed: keep workers away from this call.
        request: which one is meant, as ``status`` named it when it was read.

    Raises:
        BadInput: the worker itself would approve. NotNow: it asks for nothing or for something else, or the
        request has expired. Held: somebody else is answering. UnknownHandoff, StoreError: see them.
    """
    answer(store, handoff, given.name("approver", approver), request, approved=True)


def deny(store: Store, handoff: str, approver: str, request: str) -> None:
    """Refuse what a handoff's worker has asked for; arguments and errors as ``approve``."""
    answer(store, handoff, given.name("approver", approver), request, approved=False)


def answer(store: Store, handoff: str, by: str, request: str, *, approved: bool) -> None:
    """Write an answer; see ``approve``."""
    check_store(store)
    task = task_of_work(given.identity(handoff))
    given.name("request", request)
    work, name = store.take(task), f"handoff {handoff[:12]}"
    try:
        if not work.handoff.tip.seq:
            raise unknown(handoff)
        if (question := question_of(work.handoff)) is None:
            raise NotNow(f"{name} asks for no approval", "`status` says how it stands")
        objection = question.objection(request, by, now_ms(), approved=approved)
        if objection is Objection.OWN_REQUEST:
            raise BadInput(f"approver: {by!r} is who asks", "somebody else has to answer")
        if objection is not None:
            raise NotNow(f"{name}: {objection}", "`status` says how it stands")
        if not _written(store, work, by, approved=approved):
            raise Held(f"{name}: somebody else is answering", "see what the answer was")
    finally:
        store.remember(work)


def _written(store: Store, work: Work, by: str, *, approved: bool) -> bool:
    """Answer the request at the end of this fold, and read on; False where somebody was faster."""
    folded = work.handoff
    task, review = folded.task_id, folded.review or {}
    found = [{**each, "phase": DONE if approved else REVOKED, "result": by} for each in review["effects"]]
    body = {"by": by, "attempt": review["attempt"], "effects": found}
    fence = Fence(folded.fence.n + 1, store.voter.session)
    said = {"owner": folded.owner, "attempt": folded.attempts, "reason": "resolved"}
    drafts = [Draft(Kind.CLAIMED, write(said)), Draft(Kind.RESOLVED, write(body))]
    entries = chain(folded.tip, fence, now_ms(), drafts)
    append = Append(task, fence, folded.tip.seq, folded.tip.hash, entries, folded.tip.seq)
    claim = Claim(task, fence, fence.session, folded.fence)
    refused = isinstance(store.voter.claim(claim, append, row_after(folded, entries)), Refused)
    store.catch_up(work)
    return not refused
