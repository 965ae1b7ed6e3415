"""One handoff that nobody owns: written down as an orphan, or ended where nobody may go on with it.

Each is a claim and a last word in one transaction on the journal as it was read. Whoever was faster has won, and
there is no moment at which the death of a supervisor leaves anything half done. This file must not look for
handoffs. The failures it prevents: a handoff that is called running for years after its worker died, and one past
its deadline that nobody ever hears of, because nobody claims it.
"""

from __future__ import annotations

import time
from typing import Any, Final, NamedTuple

from bridge.journal import Draft, Fence, Kind, chain
from bridge.jsontext import parse_stored, write
from bridge.lease import Evidence
from bridge.quorum import Append, Claim, Refused
from bridge.states import State
from bridge.work import Work
from sidecar.worker import Store
from sidecar.worker.approval import awaited, expire
from sidecar.worker.meter import DEADLINE, used_up
from sidecar.worker.moment import passed
from sidecar.worker.row import row_after

Json = dict[str, Any]

ORPHANED, DEAD_LETTER = "orphaned", "dead_letter"
OWNED: Final = (State.CLAIMED, State.RUNNING)
_WAITING: Final = (State.DISPATCHED, State.ORPHANED, *OWNED)


class Finding(NamedTuple):
    """What there is to say of a handoff.

    Attributes:
        event: ``ORPHANED``, or ``DEAD_LETTER`` where it has ended.
        handoff, kind: which.
        worker: that had it last, "" before the first.
        reason, detail: why.
        seq: the end of its journal now.
        deadline: as its contract has it.
    """

    event: str
    handoff: str
    kind: str
    worker: str
    reason: str
    detail: str
    seq: int
    deadline: str | None


def settle(store: Store, task: str, by: str) -> Finding | None:
    """Have the journal say how a handoff stands that nobody owns.

    Args:
        store: where it is.
        task: under which its journal is kept.
        by: name of the supervisor.

    Returns:
        None where there is nothing to say: it has ended, it waits for a person or for its return, somebody living
        owns it, or somebody was faster.

    Raises:
        StoreError: it could not be read or written.
    """
    work = store.take(task)
    expire(store, work)
    store.remember(work)
    folded = work.handoff
    gone = store.voter.gone(folded.fence.session) if folded.state in OWNED else ""
    if folded.state not in _WAITING or (folded.state in OWNED and not gone) or awaited(store, work):
        return None
    cap = DEADLINE if passed(work.intent["contract"]["deadline"]) else work.over
    if cap:
        said = used_up(cap)
        draft = Draft(Kind.FAILED if folded.attempts else Kind.EXPIRED, write(said))
    elif gone:
        said = _death(folded.owner, gone)
        draft = Draft(Kind.ORPHANED, write({**said, "by": by}))
    else:
        return _finding(work, ORPHANED, _last_word(store, work))
    if not _written(store, work, draft, gone or "released", by):
        return None
    finding = _finding(work, DEAD_LETTER if cap else ORPHANED, said)
    return finding._replace(seq=finding.seq + 2)


def _death(worker: str, evidence: str) -> Json:
    if evidence == Evidence.EXPIRED:
        return {"reason": "hangs", "detail": f"The process of worker {worker!r} does nothing any more."}
    return {"reason": "died", "detail": f"The process of worker {worker!r} has ended."}


def _last_word(store: Store, work: Work) -> Json:
    """Why its last owner gave it up, or who has sent it on."""
    (last,) = store.voter.read(work.handoff.task_id, work.handoff.tip.seq - 1)[:1]
    said = parse_stored(last.body or b"{}")
    return said if last.kind is Kind.ORPHANED else {"reason": str(last.kind)}


def _finding(work: Work, event: str, said: Json) -> Finding:
    folded, reason, detail = work.handoff, str(said.get("reason", "")), str(said.get("detail", ""))
    deadline = work.intent["contract"]["deadline"]
    seq = folded.tip.seq
    return Finding(event, folded.handoff_id, work.intent["kind"], folded.owner, reason, detail, seq, deadline)


def _written(store: Store, work: Work, draft: Draft, reason: str, by: str) -> bool:
    folded = work.handoff
    fence = Fence(folded.fence.n + 1, store.voter.session)
    # The owner that people ask for is the worker, not who found it dead.
    claimed = {"owner": folded.owner or by, "attempt": folded.attempts, "reason": reason}
    now_ms = time.time_ns() // 1_000_000
    entries = chain(folded.tip, fence, now_ms, [Draft(Kind.CLAIMED, write(claimed)), draft])
    append = Append(folded.task_id, fence, folded.tip.seq, folded.tip.hash, entries, folded.tip.seq)
    claim = Claim(folded.task_id, fence, fence.session, folded.fence)
    return not isinstance(store.voter.claim(claim, append, row_after(folded, entries)), Refused)
