"""Claims of a handoff: by a worker, or only to add a supervisor's finding, an approval or an operator's order."""

from __future__ import annotations

from collections.abc import Callable, Sequence

from bridge.consensus.quorum import Append, Appended, Claim, Refused
from bridge.journal import Draft, Fence, chain
from bridge.lifecycle.handoff import Handoff
from sidecar.base.records import TaskView
from sidecar.worker.storage.journal import row_after
from sidecar.worker.storage.voter import Voter
from sidecar.worker.validation import now_ms


def claim_request(folded: Handoff, fence: Fence, drafts: Sequence[Draft]) -> tuple[Claim, Append, TaskView | None]:
    """Returns the arguments of ``Voter.claim`` that append drafts at a journal's tip, under a new fence."""
    task, tip = folded.task_id, folded.tip
    entries = chain(tip, fence, now_ms(), drafts)
    append = Append(task, fence, tip.seq, tip.hash, entries, tip.seq)
    return Claim(task, fence, fence.session, folded.fence), append, row_after(folded, entries)


def under_next_fence(voter: Voter, folded: Handoff, claim: Callable[[Fence], Appended | Refused]) -> bool:
    """Makes a claim under the next fence, and returns whether it succeeded.

    A restore promises a fence that no entry has. If only that blocks it, the claim is repeated above it.
    """
    seen = folded.fence
    answer = claim(Fence(seen.n + 1, voter.session))
    if isinstance(answer, Refused) and answer.tip.fence == seen < answer.promised:
        answer = claim(Fence(answer.promised.n + 1, voter.session))
    return not isinstance(answer, Refused)


def claim_and_append(voter: Voter, folded: Handoff, drafts: Sequence[Draft]) -> bool:
    """Appends drafts that begin with ``claimed``. Returns False if another writer came first."""
    return under_next_fence(voter, folded, lambda fence: voter.claim(*claim_request(folded, fence, drafts)))
