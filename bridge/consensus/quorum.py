"""The voter's rules for claims and appends: Raft per handoff, with elections triggered from outside.

For each handoff a voter keeps a journal, the highest fence that it has *promised*, and the position that it knows
to be *committed*. These rules ensure that a committed entry is part of every later owner's journal. Weakening any
of them loses or overwrites acknowledged entries:

- A refusal never raises ``promised``: a candidate that cannot win must not fence a live owner.
- Claims are compared by ``n`` alone, so two sessions never share one ``n``. Only an identical fence is a retry.
- An append raises ``promised`` too: a voter that missed the claim must not accept an older owner afterwards.
- Identical entries are skipped and a longer suffix is kept: a late or duplicated append must not shorten a
  journal. The journal is truncated only from the first *different* entry on.
- ``committed`` advances at most to the position up to which this append proved the journal equal to the sender's.
- A difference at or below ``committed`` is impossible under these rules, so it stops the process.
- An acknowledgement names its fence, position and hash. The tip in a refusal is never an acknowledgement.

The functions are pure: the store applies a decision in one transaction and answers after its disk write. The
candidate's side is in ``proposer``.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from typing import NamedTuple

from bridge.errors import InvariantViolation
from bridge.journal import NO_FENCE, Entry, Fence, Tip, genesis

GRANT_MS = 500


class Refusal(StrEnum):
    """The reason why a voter refused a request."""

    FENCED = "fenced"  # the voter has promised a higher fence
    HELD = "held"  # another session holds a live lease
    GRANTED_ELSEWHERE = "granted_elsewhere"  # a short grant to another candidate has not expired
    GAP = "gap"  # the append does not continue the voter's journal
    PURGED = "purged"  # only a tombstone is left
    UNKNOWN_VOTER = "unknown_voter"  # the request is addressed to another voter id (``voterid``)
    MISPLACED = "misplaced"  # the dispatch was placed by another version of the member list (``placement``)


@dataclass(frozen=True, slots=True)
class Claim:
    """A request to own a handoff under a new fence.

    Attributes:
        task: the journal's id.
        fence: the new fence; its ``n`` exceeds every fence that the candidate has seen on this handoff.
        candidate: the candidate's session, the same as in the fence.
        seen: the newest fence that the candidate has seen on an entry. A majority has promised that fence, so no
            older owner can act any more, even if its lease is still live at some voter.
    """

    task: str
    fence: Fence
    candidate: str
    seen: Fence = NO_FENCE


@dataclass(frozen=True, slots=True)
class Append:
    """A request to a voter to append entries to a journal.

    Attributes:
        task: the journal's id.
        fence: the sending owner's fence; entries adopted from older owners keep their own.
        after_seq: position that ``entries`` follow, 0 for the beginning.
        after_hash: hash at that position (``genesis`` at 0).
        entries: the chained entries; empty if the append only announces ``committed``.
        committed: the position that the owner knows to be committed.
    """

    task: str
    fence: Fence
    after_seq: int
    after_hash: str
    entries: Sequence[Entry]
    committed: int


@dataclass(frozen=True, slots=True)
class Granted:
    """A granted claim: the tip of the voter's journal and the position that it knows to be committed."""

    tip: Tip
    committed: int


@dataclass(frozen=True, slots=True)
class Appended:
    """An accepted append: the acknowledgement, valid only for its fence, position and hash.

    Attributes:
        fence: the fence of the append.
        seq: position up to which the voter's journal equals the sender's.
        hash: hash at that position.
        committed: the voter's committed position after the append; informational, not part of the acknowledgement.
    """

    fence: Fence
    seq: int
    hash: str
    committed: int = field(default=0, compare=False)


@dataclass(frozen=True, slots=True)
class Refused:
    """A voter's refusal. Its tip is only a hint and never counts as an acknowledgement."""

    reason: Refusal
    promised: Fence
    tip: Tip
    committed: int


class VoterView(NamedTuple):
    """A voter's state for one handoff, excluding the entries.

    Attributes:
        promised: the highest fence that the voter has accepted.
        tip: fence, position and hash of its last entry.
        committed: position up to which it knows the journal to be committed.
        granted: the fence of a granted claim whose candidate has not appended yet, if any.
        granted_until_ms: expiry of that grant on the voter's monotonic clock.
        purged: only the tombstone is left.
    """

    promised: Fence
    tip: Tip
    committed: int = 0
    granted: Fence | None = None
    granted_until_ms: int = 0
    purged: bool = False

    @classmethod
    def empty(cls, task_id: str) -> VoterView:
        """Returns the view of a handoff that is unknown to the voter."""
        return cls(NO_FENCE, genesis(task_id))


class AppendPlan(NamedTuple):
    """The changes that an accepted append makes to the stored journal, to be applied atomically.

    Attributes:
        cut_from: position from which stored entries are deleted first; None to delete none.
        add: entries to store afterwards, in order.
    """

    cut_from: int | None
    add: tuple[Entry, ...]


def decide_claim(
    view: VoterView,
    claim: Claim,
    *,
    holder_blocks: bool,
    now_ms: int,
    grant_ms: int = GRANT_MS,
    is_finished: bool = False,
) -> tuple[VoterView, Granted] | Refused:
    """Decides a voter's answer to a claim. For a pre-vote, the caller discards the returned view.

    Args:
        view: the voter's state.
        claim: the request.
        holder_blocks: another session holds a live lease and no evidence overrides it (``lease``).
        now_ms: the voter's monotonic clock.
        grant_ms: how long a grant excludes other candidates.
        is_finished: the voter knows that the handoff has ended and that no push notification is pending.

    Returns:
        The view to store and the grant to send after storing it; or a refusal, which changes nothing.
    """
    if view.purged:
        return _refusal(Refusal.PURGED, view)
    if claim.fence.n <= view.promised.n and claim.fence != view.promised:
        return _refusal(Refusal.FENCED, view)
    # The lease of a superseded holder is ignored. Otherwise several live sessions, each the last writer at some
    # voters but none the owner, would deny each other a majority for as long as they live. A finished handoff
    # needs no owner, so a candidate that has not seen its last fence may also claim: that candidate missed the
    # end and may have no other way to learn it.
    learns = is_finished and NO_FENCE < claim.seen < view.tip.fence
    if holder_blocks and claim.seen <= view.tip.fence and not learns:
        return _refusal(Refusal.HELD, view)
    granted = view.granted
    if granted is not None and granted.session != claim.candidate and now_ms < view.granted_until_ms:
        return _refusal(Refusal.GRANTED_ELSEWHERE, view)
    after = view._replace(promised=claim.fence, granted=claim.fence, granted_until_ms=now_ms + grant_ms)
    return after, Granted(view.tip, view.committed)


def decide_append(
    view: VoterView, append: Append, stored_hash: Callable[[int], str | None], *, voters: int
) -> tuple[VoterView, AppendPlan, Appended] | Refused:
    """Decides a voter's answer to an append.

    Args:
        view: the voter's state.
        append: the request.
        stored_hash: returns the hash of the stored entry at a position, or None. It is called only below the tip,
            so an append that continues the journal reads nothing.
        voters: the handoff's number of voters. A sole voter commits every entry that it writes.

    Returns:
        The view and the changes to store in one transaction, and the acknowledgement to send after it; or a
        refusal, which changes nothing.

    Raises:
        InvariantViolation: the append conflicts with a committed entry. The voter must stop.
    """
    if view.purged:
        return _refusal(Refusal.PURGED, view)
    if append.fence < view.promised:
        return _refusal(Refusal.FENCED, view)
    tip, after_seq = view.tip, append.after_seq
    if after_seq > tip.seq or _hash_at(view, append.task, after_seq, stored_hash) != append.after_hash:
        return _refusal(Refusal.GAP, view)
    if not _is_chained(append):
        return _refusal(Refusal.GAP, view)
    known = 0
    for entry in append.entries:
        if entry.seq > tip.seq or _hash_at(view, append.task, entry.seq, stored_hash) != entry.hash:
            break
        known += 1
    add = tuple(append.entries[known:])
    cut_from = add[0].seq if add and add[0].seq <= tip.seq else None
    if cut_from is not None and cut_from <= view.committed:
        raise InvariantViolation(
            f"{append.task}: fence {append.fence.n} differs at entry {cut_from}, committed to {view.committed}"
        )
    end = after_seq + len(append.entries)
    if add:
        tip = Tip(add[-1].fence, add[-1].seq, add[-1].hash)
    committed = tip.seq if voters == 1 else max(view.committed, min(append.committed, end))
    # The grant ends once an entry of its fence is stored; from then on the lease protects the owner.
    granted = None if view.granted == tip.fence else view.granted
    after = VoterView(
        max(view.promised, append.fence), tip, committed, granted, view.granted_until_ms, view.purged
    )
    end_hash = append.entries[-1].hash if append.entries else append.after_hash
    return after, AppendPlan(cut_from, add), Appended(append.fence, end, end_hash, committed)


def decide_dispatch(
    view: VoterView, append: Append, stored_hash: Callable[[int], str | None], *, voters: int
) -> tuple[VoterView, AppendPlan, Appended] | Refused:
    """Decides a voter's answer to the first append of a journal, which also claims it in the same transaction.

    If two sidecars dispatch the same message, the second is refused whatever its fence, because a journal that is
    already promised or begun is not new. A retry of the same append is acknowledged again.

    Arguments, result and errors are those of ``decide_append``.
    """
    if view.purged:
        return _refusal(Refusal.PURGED, view)
    is_duplicate = view.tip.seq > 0 and (not append.entries or stored_hash(1) != append.entries[0].hash)
    if is_duplicate or view.promised not in (NO_FENCE, append.fence):
        return _refusal(Refusal.FENCED, view)
    return decide_append(view, append, stored_hash, voters=voters)


def _refusal(reason: Refusal, view: VoterView) -> Refused:
    return Refused(reason, view.promised, view.tip, view.committed)


def _hash_at(view: VoterView, task: str, seq: int, stored_hash: Callable[[int], str | None]) -> str | None:
    if seq == view.tip.seq:
        return view.tip.hash
    return genesis(task).hash if seq == 0 else stored_hash(seq)


def _is_chained(append: Append) -> bool:
    # Hashes are not recomputed here (``verify`` does that), but entries that do not link to each other, or that
    # have a newer fence than their sender, are never stored.
    seq, prev = append.after_seq, append.after_hash
    for entry in append.entries:
        seq += 1
        if entry.seq != seq or entry.prev != prev or entry.fence > append.fence:
            return False
        prev = entry.hash
    return True
