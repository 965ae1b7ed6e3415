"""Settlement of one handoff without a live owner: it is recorded as an orphan, or ended if it may not continue.

The claim and the final entry are written in one transaction, on condition that the journal has not changed since
it was read. So a faster claimant wins, and a supervisor that dies leaves nothing half done.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from bridge.consensus.lease import Evidence
from bridge.journal import Draft, Kind
from bridge.jsontext import parse_stored, write
from bridge.lifecycle.states import State
from bridge.lifecycle.work import Work
from sidecar.records import Json
from sidecar.worker import Store
from sidecar.worker.handoffs.approval import expire, is_reserved_for_requester
from sidecar.worker.storage.fences import claim_and_append, claimed_draft
from sidecar.worker.storage.journal import DEADLINE, used_up
from sidecar.worker.validation import has_passed

ORPHANED, DEAD_LETTER = "orphaned", "dead_letter"
OWNED: Final = (State.CLAIMED, State.RUNNING)
_WAITING: Final = (State.DISPATCHED, State.ORPHANED, *OWNED)


class Finding(NamedTuple):
    """The supervisor's report about one handoff.

    Attributes:
        event: ``ORPHANED``, or ``DEAD_LETTER`` if the handoff was ended.
        handoff, kind: the handoff's id and its kind of work.
        worker: the last owner, or "" if it never had one.
        reason, detail: the cause, as a code and as text.
        seq: the journal's last position after settlement.
        deadline: the deadline from the handoff's contract.
    """

    event: str
    handoff: str
    kind: str
    worker: str
    reason: str
    detail: str
    seq: int
    deadline: str | None


def settle_orphan(store: Store, task: str, by: str) -> Finding | None:
    """Records a handoff without a live owner as an orphan, or ends it if its deadline or budget is exhausted.

    Args:
        store: the workers' store.
        task: the task id that the journal is stored under.
        by: the supervisor's name.

    Returns:
        The finding, or None if the handoff has ended, is suspended or in review, has a live owner, is reserved for
        the worker that asked for an approval, or was claimed by another process first.

    Raises:
        StoreError: a read or write failed.
    """
    work = store.take_fold(task)
    expire(store, work)
    store.cache_fold(work)
    folded = work.handoff
    gone = store.voter.gone(folded.fence.session) if folded.state in OWNED else ""
    if (
        folded.state not in _WAITING
        or (folded.state in OWNED and not gone)
        or is_reserved_for_requester(store, work)
    ):
        return None
    cap = DEADLINE if has_passed(work.intent["contract"]["deadline"]) else work.exhausted_cap
    if cap:
        details = used_up(cap)
        draft = Draft(Kind.FAILED if folded.attempts else Kind.EXPIRED, write(details))
    elif gone:
        details = _death(folded.owner, gone)
        draft = Draft(Kind.ORPHANED, write({**details, "by": by}))
    else:
        return _finding(work, ORPHANED, _orphan_reason(store, work))
    # Keep the worker as the recorded owner, not the supervisor that found it dead.
    claimed = claimed_draft(folded, folded.owner or by, gone or "released")
    if not claim_and_append(store.voter, folded, [claimed, draft]):
        return None
    finding = _finding(work, DEAD_LETTER if cap else ORPHANED, details)
    return finding._replace(seq=finding.seq + 2)


def _death(worker: str, evidence: str) -> Json:
    if evidence == Evidence.EXPIRED:
        return {"reason": "hangs", "detail": f"The process of worker {worker!r} does nothing any more."}
    return {"reason": "died", "detail": f"The process of worker {worker!r} has ended."}


def _orphan_reason(store: Store, work: Work) -> Json:
    """Returns why a handoff has no owner: the body of a last ``orphaned`` entry, else the last entry's kind."""
    (last,) = store.voter.read(work.handoff.task_id, work.handoff.tip.seq - 1)[:1]
    details = parse_stored(last.body or b"{}")
    return details if last.kind is Kind.ORPHANED else {"reason": str(last.kind)}


def _finding(work: Work, event: str, details: Json) -> Finding:
    folded, reason, detail = work.handoff, str(details.get("reason", "")), str(details.get("detail", ""))
    deadline = work.intent["contract"]["deadline"]
    seq = folded.tip.seq
    return Finding(event, folded.handoff_id, work.intent["kind"], folded.owner, reason, detail, seq, deadline)
