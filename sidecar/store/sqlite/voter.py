"""The SQLite voters: one for a store that sidecars share, one for a cluster member's own store."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import replace
from functools import partial
from typing import Any, Protocol, TypeVar

from bridge.consensus.placement import MEMBERS, MemberList, check_placement, lease_blocks_claims, member_list
from bridge.consensus.quorum import (
    Append,
    Appended,
    AppendPlan,
    Claim,
    Granted,
    Refused,
    VoterView,
    decide_append,
    decide_claim,
    decide_dispatch,
)
from bridge.consensus.session import Renewal
from bridge.consensus.voterid import check_recipient
from bridge.consensus.voterset import is_sole_voter
from bridge.errors import BrokenChain
from bridge.journal import NO_FENCE, Entry, Kind, Tip, check_link
from sidecar.base.errors import StoreCorrupt, StoreUnavailable
from sidecar.base.records import NO_METADATA, AppendMetadata, KeyRow, SessionCard, TaskView
from sidecar.base.util.background import awaited, completed_future, failed_future
from sidecar.base.util.caches import BoundedDict
from sidecar.base.util.host import uptime_ms
from sidecar.store.grouping import OPERATION_BYTES, size_of
from sidecar.store.sqlite.batch import HandoffState, RowCache
from sidecar.store.sqlite.reads import Reads
from sidecar.store.sqlite.writer import Writer

# -----------------------------------------------------------------------------------------------------------------
# The store as a voter: claims and appends run as conditional transactions.
#
# ``bridge.consensus.quorum`` decides on rows read in the same transaction that writes the result, and the answer
# is sent after the commit. So no write can come between a fence check and its append. With a single voter every
# stored entry is committed; in a cluster (``LocalVoter``) the owner reports the committed position.


T = TypeVar("T")

Decision = tuple[VoterView, AppendPlan, Appended] | Refused
Decide = Callable[[VoterView, Append, Callable[[int], str | None]], Decision]
"""The rule that decides an append: ``quorum.decide_append`` or a wrapper, with the number of voters bound."""

HolderBlocks = Callable[[str, str], bool]
"""Returns whether the holder's session (first argument) blocks a claim by the candidate (second argument).

The writer calls it inside the transaction.
"""


class SqlVoter:
    """A ``ports.Voter`` backed by this process's writer.

    Args:
        writer: commits the operations.
        reads: reads committed entries.
        holder_blocks: decides whether the owner's session blocks a claim.
        alone: this is the only voter, so stored entries are committed. Otherwise the owner reports the commits.
    """

    def __init__(
        self,
        writer: Writer,
        reads: Reads,
        holder_blocks: HolderBlocks,
        *,
        alone: bool = True,
    ) -> None:
        self._writer = writer
        self.read = reads.entries
        self._holder_blocks = holder_blocks
        voters = 1 if alone else 2
        self._decide = partial(decide_append, voters=voters)
        self._decide_dispatch = partial(decide_dispatch, voters=voters)

    def claim(
        self,
        claim: Claim,
        known: Sequence[Entry] = (),  # noqa: ARG002 - with one voter, the candidate reads missing entries itself
    ) -> Coroutine[Any, Any, Granted | Refused]:
        """Queues a claim at once and returns a coroutine for the answer.

        Raises:
            StoreError: the write failed or its outcome is unknown. It is safe to retry.
        """
        return awaited(self._writer.submit(partial(_apply_claim, claim, self._holder_blocks)))

    def dispatch(
        self, append: Append, view: TaskView, keys: Sequence[KeyRow] = ()
    ) -> Coroutine[Any, Any, Appended | Refused]:
        """Claims a new journal and writes its first entries, in one transaction."""
        operation = partial(apply_append, append, self._decide_dispatch, view, keys, ())
        return awaited(self._writer.submit(operation, size_of(append)))

    def append_soon(
        self,
        append: Append,
        view: TaskView | None = None,
        keys: Sequence[KeyRow] = (),
        inbox: Sequence[int] = (),
        *,
        may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:
        """Queues an append and returns a future. For pipelining: a future costs a tenth of an asyncio task."""
        operation = partial(apply_append, append, self._decide, view, keys, inbox)
        return self._writer.submit(operation, size_of(append), may_wait=may_wait)


def apply_append(
    append: Append,
    decide: Decide,
    view: TaskView | None,
    keys: Sequence[KeyRow],
    inbox: Sequence[int],
    rows: RowCache,
) -> Appended | Refused:
    """Decides an append against the voter's row and applies it in the same transaction.

    Args:
        append: the request.
        decide: the rule to apply.
        view: the task view to store with the entries; None leaves the stored view unchanged.
        keys: the message keys to store.
        inbox: the inbox rows to delete.
        rows: the transaction's working set.

    Raises:
        StoreFull: the append would start a journal, and the store has no room for a new task.
    """
    state = rows.state_of(append.task)
    decision = decide(state.view, append, lambda seq: rows.stored_hash(state, seq))
    if isinstance(decision, Refused):
        return decision
    after, plan, appended = decision
    if not state.id:
        rows.space.admit(rows.connection)
    rows.put(state, after, plan.add, plan.cut_from)
    if view is not None:
        rows.show(state, view)
    rows.key(keys)
    rows.inbox_done(inbox)
    return appended


def _apply_claim(
    claim: Claim, holder_blocks: HolderBlocks, rows: RowCache, *, precheck: bool = False
) -> Granted | Refused:
    """Decides a claim against the voter's row. With ``precheck`` it is a pre-vote, so nothing is written."""
    state = rows.state_of(claim.task)
    holder = state.view.tip.fence.session
    blocks = (
        holder not in ("", claim.candidate)
        and not state.summary.released
        and holder_blocks(holder, claim.candidate)
    )
    decision = decide_claim(
        state.view, claim, holder_blocks=blocks, now_ms=uptime_ms(), is_finished=state.is_finished
    )
    if isinstance(decision, Refused):
        return decision
    view, granted = decision
    if not state.id and claim.seen == NO_FENCE and claim.task != MEMBERS:  # a cluster's new task
        rows.space.admit(rows.connection)
    if not precheck:
        rows.put(state, view)
    return granted


# -----------------------------------------------------------------------------------------------------------------
# The local store as one voter in a cluster; the counterpart of ``RemoteVoter``.
#
# A handoff's owner, local or on a peer, sends the requests (``bridge.consensus.proposer``) and reports the
# committed position. Requests run in arrival order, are decided by ``bridge.consensus.quorum`` inside the write
# transaction, and are answered after the commit. Task views and inbox deletions wait until their entries are
# committed (``batch``).
#
# A peer's request names the voter id that it is meant for, and a store with a different id refuses it. Entries
# from peers are verified against their hashes, because the next owner could adopt a damaged entry.


SOLE_VOTER_CACHE_MAX = 20_000


class LeaseView(Protocol):
    """This host's session renewals, timed by its own clock (``bridge.consensus.session.SessionTable``)."""

    def record_renewal(self, renewal: Renewal, card: SessionCard) -> bool:
        """Records a renewal and returns whether this voter accepts the session."""
        ...

    def record_release(self, renewal: Renewal) -> None:
        """Records that a session has released all its handoffs."""
        ...

    def blocks(self, holder: str, candidate: str) -> bool:
        """Returns whether the lease of a handoff's holder blocks a claim. Called in the writer thread."""
        ...


class LocalVoter:
    """One voter of a cluster, backed by the local store. Use it only from the store's event loop.

    Args:
        voter: the voter id (``bridge.consensus.voterid``).
        writer: the store's writer.
        reads: the store's readers.
        leases: this host's record of sessions.
        listed: the member list, a journal in this store, determines each handoff's voters. False in a pair.

    Attributes:
        suspended: why claims and appends fail for the time being, or "".
    """

    def __init__(
        self, voter: str, writer: Writer, reads: Reads, leases: LeaseView, *, listed: bool = True
    ) -> None:
        self.voter, self.suspended = voter, ""
        self._writer, self._reads, self._leases = writer, reads, leases
        self._members = _MemberListCache() if listed else None
        self._sole_voter = None if listed else _SoleVoterCache(voter)

    def pre_vote(self, claim: Claim, *, recipient: str | None = None) -> Coroutine[Any, Any, Granted | Refused]:
        """Returns the answer that a claim would get, without changing anything.

        The request is queued before this method returns.

        Args:
            claim: the claim to test.
            recipient: the voter id that a peer addressed; None for a local request.

        Raises:
            StoreError: the store could not answer.
        """
        return self._submit_claim(claim, recipient, precheck=True)

    def claim(self, claim: Claim, *, recipient: str | None = None) -> Coroutine[Any, Any, Granted | Refused]:
        """Grants or refuses a candidate's claim. Ordering, arguments and errors are those of ``pre_vote``."""
        return self._submit_claim(claim, recipient, precheck=False)

    async def read_prefix(
        self, task: str, tip: Tip, after: int, *, recipient: str | None = None
    ) -> tuple[Entry, ...] | None:
        """Returns the next chunk of the journal that ends at ``tip``, or None if this voter does not have it.

        Raises:
            StoreError: the read failed.
        """
        return None if self._check_recipient(task, recipient) else await self._reads.prefix(task, tip, after)

    def append_soon(
        self,
        append: Append,
        append_metadata: AppendMetadata = NO_METADATA,
        *,
        recipient: str | None = None,
        may_wait: bool = False,
    ) -> asyncio.Future[Appended | Refused]:
        """Queues an append behind all earlier requests.

        Args:
            append: the entries and their position.
            append_metadata: the task view, message keys and inbox ids sent with the entries. A peer's inbox ids
                refer to its own store and are ignored.
            recipient: the voter id that a peer addressed; None for a local request.
            may_wait: see ``ports.Voter.append_soon``.

        Returns:
            A future for the answer. It raises StoreError if the write failed or its outcome is unknown, and
            BrokenChain, with nothing written, if a peer's entries do not match their hashes.
        """
        if recipient is not None:
            if (refused := self._check_recipient(append.task, recipient)) is not None:
                return completed_future(refused)
            if (broken := _broken(append)) is not None:
                return failed_future(broken)
            append_metadata = replace(append_metadata, inbox=()) if append_metadata.inbox else append_metadata
        operation = partial(_apply_replicated, append, append_metadata, self._members, self._sole_voter)
        return self._submit(operation, _replicated_size(append, append_metadata), may_wait=may_wait)

    async def copy(self, append: Append, append_metadata: AppendMetadata) -> Appended | Refused:
        """Stores entries that were read from another voter, even while this one is suspended."""
        if (broken := _broken(append)) is not None:
            raise StoreCorrupt(f"task {append.task}: a peer's copy is damaged: {broken}")
        operation = partial(_apply_replicated, append, append_metadata, None, None)
        return await self._writer.submit(operation, _replicated_size(append, append_metadata))

    async def renew(self, renewal: Renewal, card: SessionCard, *, recipient: str | None = None) -> bool:
        """Records a session's renewal and returns whether this voter accepts the session."""
        accepted = self._leases.record_renewal(renewal, card)
        return accepted and recipient in (None, self.voter)

    async def release(self, renewal: Renewal) -> None:
        """Records that a session has released all its handoffs."""
        self._leases.record_release(renewal)

    def _submit(
        self, operation: Callable[[RowCache], T], size: int, *, may_wait: bool = False
    ) -> asyncio.Future[T]:
        if self.suspended:
            return failed_future(StoreUnavailable("the voter is catching up after a restore"))
        return self._writer.submit(operation, size, may_wait=may_wait)

    def _check_recipient(self, task: str, recipient: str | None) -> Refused | None:
        if recipient is None or recipient == self.voter:
            return None
        return check_recipient(VoterView.empty(task), recipient, self.voter)

    def _submit_claim(
        self, claim: Claim, recipient: str | None, *, precheck: bool
    ) -> Coroutine[Any, Any, Granted | Refused]:
        if (refused := self._check_recipient(claim.task, recipient)) is not None:
            return awaited(completed_future(refused))
        blocks = self._leases.blocks if lease_blocks_claims(claim.task) else lambda _holder, _candidate: False
        return awaited(self._submit(partial(_apply_claim, claim, blocks, precheck=precheck), OPERATION_BYTES))


def _broken(append: Append) -> BrokenChain | None:
    # ``decide_append`` checks the position; this checks only the hash chain from that position on.
    tip = Tip(append.entries[0].fence if append.entries else append.fence, append.after_seq, append.after_hash)
    try:
        for entry in append.entries:
            tip = check_link(tip, entry)
    except BrokenChain as error:
        return error
    return None


class _MemberListCache:
    """A cache of this store's member list, reloaded when its journal changes. Writer thread only."""

    def __init__(self) -> None:
        self._cached_tip: tuple[str, int] | None = None
        self._list = MemberList(0, ())

    def current(self, rows: RowCache) -> MemberList:
        state = rows.state_of(MEMBERS)
        at = state.view.tip.hash, state.view.committed
        if at != self._cached_tip:
            self._list = member_list(rows.journal(state), state.view.committed)
            self._cached_tip = at
        return self._list


class _SoleVoterCache:
    """A cache of the handoffs whose journals name this voter as their only one. Writer thread only.

    For such a handoff an entry is committed as soon as this voter stores it (``decide_append``).
    """

    def __init__(self, me: str) -> None:
        self._me = me
        self._known = BoundedDict[str, bool](SOLE_VOTER_CACHE_MAX)

    def is_sole_voter(self, rows: RowCache, state: HandoffState, append: Append) -> bool:
        """Returns whether this voter is the handoff's only voter once the append is applied."""
        names = append.entries and (
            not append.after_seq or any(each.kind is Kind.VOTERS for each in append.entries)
        )
        known = self._known.get(append.task)
        if known is None or names:
            before = rows.journal(state) if state.id else []
            after = [*before[: append.after_seq], *append.entries]
            if after and len(before) > len(after) and before[len(after) - 1].hash == after[-1].hash:
                after = before  # the stored journal already contains the append and is kept whole
            known = is_sole_voter(after, state.view.committed, self._me)
            self._known[append.task] = known
            if not after or any(each.kind is Kind.VOTERS for each in after):  # depends on the commit position
                del self._known[append.task]
        return known


def _replicated_size(append: Append, append_metadata: AppendMetadata) -> int:
    return size_of(append) + len(append_metadata.view.finished or b"" if append_metadata.view else b"")


def _apply_replicated(
    append: Append,
    append_metadata: AppendMetadata,
    members: _MemberListCache | None,
    sole_voter: _SoleVoterCache | None,
    rows: RowCache,
) -> Appended | Refused:
    state = rows.state_of(append.task)
    before = state.view
    if members is not None and not append.after_seq and append.task != MEMBERS:  # a new task
        refused = check_placement(before, append, members.current(rows))
        if refused is not None:
            return refused

    def decide(voters: int) -> Decision:
        return decide_append(before, append, lambda seq: rows.stored_hash(state, seq), voters=voters)

    decision = decide(2)
    if (
        not isinstance(decision, Refused)
        and sole_voter is not None
        and sole_voter.is_sole_voter(rows, state, append)
    ):
        decision = decide(1)
    if isinstance(decision, Refused):
        return decision
    view, plan, appended = decision
    if plan.add or view != before:  # skip the disk write if the append changes nothing
        rows.put(state, view, plan.add, plan.cut_from)
    rows.apply_metadata(state, append.fence, append.after_seq + len(append.entries), append_metadata)
    if view.committed > before.committed:
        rows.changes.advanced.add(state.task)
    return appended
