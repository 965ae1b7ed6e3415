"""Human approval of a worker's irreversible actions.

A request puts the handoff in review, and nothing runs until it is answered. The answer is journaled, so it
survives the worker's death. A request that times out is denied. A worker cannot approve its own request.
"""

from __future__ import annotations

import time
from typing import Any, Final

from bridge.entries import claimed_draft
from bridge.errors import NotCanonical
from bridge.journal import Draft, Kind
from bridge.jsontext import write
from bridge.lifecycle.approval import (
    NO_APPROVER,
    REASON,
    REQUEST_DIGITS,
    Objection,
    key_of,
    needs_approval,
    question_of,
)
from bridge.lifecycle.work import Work, task_of_work
from sidecar.base.errors import ApprovalDenied, BadInput, Held, NotNow
from sidecar.worker import validation
from sidecar.worker.handoffs.queries import unknown
from sidecar.worker.ledger import DONE, REVOKED
from sidecar.worker.storage.fences import claim_and_append
from sidecar.worker.storage.journal import OwnedHandoff
from sidecar.worker.storage.store import Store, check_store
from sidecar.worker.threads import pause
from sidecar.worker.validation import now_ms

POLL_S: Final = 0.05


class Request:
    """A worker's approval request.

    Args:
        action: a short description of the action.
        details: a JSON value. Different details make a different request.
    """

    def __init__(self, action: str, details: Any) -> None:
        self.action = validation.name("action", action)
        validation.json("details", details)
        try:
            self._key = key_of(action, details)
        except NotCanonical as error:
            raise BadInput(f"details: {error}") from None
        self._details, self.id = details, self._key[:REQUEST_DIGITS]

    def is_approved(self, work: Work) -> bool:
        """Returns True if the request was approved, and False if it has no answer yet.

        Raises:
            ApprovalDenied: the request was denied or timed out.
        """
        answer = answer_to(work, self._key)
        if answer is None:
            return False
        if answer["phase"] != DONE:
            raise ApprovalDenied(
                f"{self.action}: denied by {answer['by']}",
                "continue without this action, or request approval for another one",
            )
        return True

    def submit(self, hold: OwnedHandoff, action_class: str | None, wait_s: float) -> bool:
        """Puts the handoff in review for up to ``wait_s``. Returns False if no approval is needed or it has one.

        Raises:
            ApprovalDenied: the request was denied or timed out.
            NotNow: an effect is in progress.
        """
        with hold.lock:
            hold.confirm()
            if action_class is not None:
                validation.name("action_class", action_class)
            if not needs_approval(hold.work.intent["contract"].get("approvals"), action_class) or self.is_approved(
                hold.work
            ):
                return False
            if hold.effects:
                name = f"handoff {hold.work.handoff.handoff_id[:12]}"
                hint = "request approval before the effect starts: a waiting handoff cannot store a receipt"
                raise NotNow(f"{name}: effect {min(hold.effects)!r} is still running", hint)
            effects = [{"step": f"{REASON} {self.id}: {self.action}", "key": self._key}]
            detail = f"{hold.work.handoff.owner} asks: {self.action}"
            body = {"reason": REASON, "detail": detail, "attempt": hold.work.handoff.attempts, "effects": effects}
            hold.write(Kind.REVIEW, {**body, "asked": self._details, "expires_ms": now_ms() + int(wait_s * 1000)})
            hold.end_reason = "it waits for an approval"
            return True


def action_of(mark: dict[str, Any]) -> str:
    """Returns the action in the mark of a request or of its answer."""
    return str(mark["step"]).partition(": ")[2]


def answer_to(work: Work, request: str) -> dict[str, Any] | None:
    """Returns the mark that answers a request, given by its key or its id; None if there is none."""
    answers = (mark for mark in reversed(work.marks) if "by" in mark and "key" in mark)
    return next((mark for mark in answers if request in (mark["key"], mark["key"][:REQUEST_DIGITS])), None)


def wait(store: Store, handoff: str, until: float) -> None:
    """Waits for the answer to this process's request, and records a denial if none arrives by ``until``."""
    task = task_of_work(handoff)
    while True:
        work = store.take_fold(task)
        is_requester = work.requester == store.voter.session and work.handoff.review is not None
        if is_requester and time.monotonic() >= until:
            is_requester = not _write_answer(store, work, NO_APPROVER, approved=False)
        store.cache_fold(work)
        if not is_requester:
            return
        pause(POLL_S)


def expire(store: Store, work: Work) -> None:
    """Denies the pending approval request if it has expired. Updates ``work``, which must not be shared."""
    question = question_of(work.handoff)
    if question is not None and question.expired(now_ms()):
        _write_answer(store, work, NO_APPROVER, approved=False)


def is_reserved_for_requester(store: Store, work: Work) -> bool:
    """Returns whether the handoff is reserved for the worker whose approval request was just answered.

    The reservation lasts for one lease TTL after the answer, provided that the worker is alive.
    """
    if not work.requester or work.handoff.review is not None:
        return False
    return abs(now_ms() - work.resolved_ms) < store.voter.ttl_ms and not store.voter.gone(work.requester)


def approve(store: Store, handoff: str, approver: str | None = None, request: str | None = None) -> bool:
    """Approves a handoff's pending request, and returns True.

    dhp-protocol's form, ``approve(store, approval_id)``, returns False if the request is no longer pending. It
    names no approver, so the ``Store`` that requested the approval may not use it.

    Args:
        store: the store that holds the handoff.
        handoff: the handoff's id; ``status`` shows its pending request.
        approver: the approver's name, which must differ from the requesting worker's. Names are not authenticated,
            so do not expose this call to workers.
        request: the request's id, as returned by ``status``.

    Raises:
        BadInput: the approver is the requesting worker.
        NotNow: no request is pending, a different one is pending, or it has expired.
        Held: another answer is being written.
        UnknownHandoff, StoreError: see their classes.
    """
    return _decide(store, handoff, approver, request, approved=True)


def deny(store: Store, handoff: str, approver: str | None = None, request: str | None = None) -> bool:
    """Denies a handoff's pending request. Arguments and errors are those of ``approve``."""
    return _decide(store, handoff, approver, request, approved=False)


def _decide(store: Store, handoff: str, approver: str | None, request: str | None, *, approved: bool) -> bool:
    if approver is not None or request is not None:
        by, request = validation.name("approver", approver), validation.name("request", request)
        answer(store, handoff, by, request, approved=approved)
        return True
    if validation.name("approval_id", handoff) in check_store(store).requested:
        raise BadInput("the requester of an approval cannot answer it", "answer it from another process")
    handoff, _, request = handoff.partition("-")
    try:
        answer(store, handoff, "an unnamed approver", request, approved=approved)
    except NotNow:
        return False
    return True


def answer(store: Store, handoff: str, by: str, request: str, *, approved: bool, once: str = "") -> None:
    """Validates and journals an approval or a denial; see ``approve``. A repeat with the id ``once`` succeeds."""
    check_store(store)
    task = task_of_work(validation.identity(handoff))
    validation.name("request", request)
    if store.remote:
        store.remote.call("approve" if approved else "deny", handoff=handoff, request=request, approver=by)
        return
    work, name = store.take_fold(task), f"handoff {handoff[:12]}"
    try:
        if not work.handoff.tip.seq:
            raise unknown(handoff)
        if once in work.requests:
            return
        if (question := question_of(work.handoff)) is None:
            raise NotNow(f"{name} has no pending approval request", "call `status` to see the handoff's state")
        objection = question.objection(request, by, now_ms(), approved=approved)
        if objection is Objection.OWN_REQUEST:
            raise BadInput(
                f"approver: {by!r} is the requester of this approval", "a different person must answer the request"
            )
        if objection is not None:
            raise NotNow(f"{name}: {objection}", "call `status` to see the handoff's state")
        if not _write_answer(store, work, by, approved=approved, once=once):
            raise Held(f"{name}: another approver is answering", "check the recorded answer")
    finally:
        store.cache_fold(work)


def _write_answer(store: Store, work: Work, by: str, *, approved: bool, once: str = "") -> bool:
    """Journals the answer to the pending request and updates ``work``. Returns False if another writer won."""
    folded = work.handoff
    review = folded.review or {}
    found = [{**each, "phase": DONE if approved else REVOKED, "result": by} for each in review["effects"]]
    body = {"by": by, "attempt": review["attempt"], "effects": found, **({"request": once} if once else {})}
    drafts = [claimed_draft(folded.owner, folded.attempts, "resolved"), Draft(Kind.RESOLVED, write(body))]
    written = claim_and_append(store.voter, folded, drafts)
    store.catch_up(work)
    return written
