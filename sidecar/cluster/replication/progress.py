"""The state of replication to each voter: its progress, the appends in flight and the metadata sent with them."""

from __future__ import annotations

import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace

from bridge.consensus.quorum import Append, Appended, Granted, Refusal, Refused
from bridge.journal import Fence, genesis
from sidecar.base.records import NO_METADATA, AppendMetadata, KeyRow, TaskView
from sidecar.base.util.background import next_pause
from sidecar.runtime.agent_state.task_ids import rows_of_entries

# -----------------------------------------------------------------------------------------------------------------
# Each voter's replication progress under one fence, and its latest proof of the ownership.
#
# A voter proves the ownership by acknowledging an append at or after this fence's own ``claimed`` entry; earlier
# acknowledgements and earlier fences do not count. ``bridge.consensus.session`` uses the proofs to decide whether
# reads are fresh and effects may start.


_REASONS = {each.value: each for each in Refusal}

FENCED_MS = 700
"""How long an owner that a voter has fenced waits before claiming again. A viable rival has won by then."""


class VoterProgress:
    """The voters' replies under one fence.

    Args:
        task: the handoff's task id.
        now_ms: the current time on the sidecar's monotonic clock.

    Attributes:
        opened: position of this fence's ``claimed`` entry; 0 before it is written.
        fenced: the voters that have promised a higher fence, with that fence. They refuse this one.
        full: the voters that have no room for the claim.
        has_live_owner: a voter reports a live owner. If the others are silent, the caller must leave its input for
            that owner or the next.
        relinquished: the owner has written ``orphaned`` or ``resolved``. Another sidecar may claim the handoff
            before the owner learns that the entry is committed.
        tip: the reply with the most advanced journal tip so far; informational.
    """

    def __init__(self, task: str, now_ms: int) -> None:
        self.opened = 0
        self.fenced: dict[str, Fence] = {}
        self.full: set[str] = set()
        self.has_live_owner = self.relinquished = False
        self.tip: Granted | Refused | None = None
        self._task = task
        self._proven_ms: dict[str, int] = {}
        self._acked: dict[str, int] = {}
        self._acked_seq: dict[str, int] = {}
        self._healthy_ms = now_ms

    @property
    def proven_ms(self) -> Mapping[str, int]:
        """For each voter, the send time of the latest append that proved the ownership."""
        return self._proven_ms

    def record_reply(self, voter: str, sent_ms: int, answer: Appended | Granted | Refused) -> None:
        """Records a voter's reply to a request that was sent at ``sent_ms``."""
        if isinstance(answer, Appended):
            self._acked[voter] = max(self._acked.get(voter, 0), answer.seq)
            self._acked_seq[voter] = max(self._acked_seq.get(voter, 0), answer.committed)
            if 0 < self.opened <= answer.seq:
                self._proven_ms[voter] = max(self._proven_ms.get(voter, 0), sent_ms)
            return
        if self.tip is None or (answer.tip.fence, answer.tip.seq) > (self.tip.tip.fence, self.tip.tip.seq):
            self.tip = answer
        if isinstance(answer, Refused):
            if answer.reason is Refusal.FENCED:
                self.fenced[voter] = answer.promised
            self.has_live_owner |= answer.reason is Refusal.HELD

    def acked_seq(self, voter: str) -> int:
        """Returns the highest position that a voter has acknowledged under this fence."""
        return self._acked.get(voter, 0)

    def is_any_behind(self, voters: Sequence[str], end: int) -> bool:
        """Returns whether any voter has not acknowledged position ``end``."""
        return any(self._acked.get(voter, 0) < end for voter in voters)

    def complete(self, voters: Sequence[str], end: int) -> bool:
        """Returns whether every voter has all entries and knows that they are committed.

        After the handoff was given up, a voter that has promised a higher fence need not know: it refuses this
        owner's commit notices and will learn from the next owner.
        """
        uninformed = [voter for voter in voters if self._acked_seq.get(voter, 0) < end]
        return not self.is_any_behind(voters, end) and all(
            self.relinquished and voter in self.fenced for voter in uninformed
        )

    def refusal(self, reason: str, promised: Fence) -> Refused:
        """Builds the ``Refused`` that ends this fence, with the most advanced known tip."""
        known_tip = self.tip
        tip, committed = (
            (known_tip.tip, known_tip.committed) if known_tip is not None else (genesis(self._task), 0)
        )
        # Other reasons count as fenced: a vanished prefix was truncated for a rival, so try a new fence.
        return Refused(_REASONS.get(reason, Refusal.FENCED), promised, tip, committed)

    def needs_new_fence(self, now_ms: int, *, is_healthy: bool) -> bool:
        """Returns whether the owner should claim again, above the fence that some voter has promised.

        That voter never accepts this fence again, so its host serves stale data while this owner lives. If the
        other voters are silent too, nothing commits and no read is fresh, so the owner can neither act nor give up
        a hung run. A new claim needs only the voters that reply.

        Args:
            now_ms: the sidecar's clock.
            is_healthy: all entries are committed and at every voter, and reads are fresh if the lease is valid.
        """
        if not self.fenced or is_healthy:
            self._healthy_ms = now_ms
        return now_ms - self._healthy_ms > FENCED_MS


# -----------------------------------------------------------------------------------------------------------------
# Flow control and retry state from one owner to one voter.
#
# Appends are pipelined up to a window. An append that exceeds the window or fails is dropped instead of queued, so
# a slow voter costs no memory; once nothing is in flight, the proposer resends from the voter's position. A gap
# refusal is deferred until then too, because every append behind a gap is refused and each would start its own
# catch-up. Retries back off exponentially.


WINDOW_BYTES = 1 << 20
WINDOW_APPENDS = 512
DEFERRED_BYTES_MAX, ENTRY_BYTES = 64 << 10, 256
PAUSE_FIRST_S, PAUSE_NEEDED_S, PAUSE_MAX_S = 0.04, 0.4, 2.0


def size_of(append: Append) -> int:
    """Returns the approximate size of an append on the wire, in bytes."""
    return ENTRY_BYTES + sum([ENTRY_BYTES + len(entry.body or b"") for entry in append.entries])


@dataclass(slots=True)
class InflightWindow:
    """One owner's sending state for one voter.

    Attributes:
        appends, size: number and bytes of the appends in flight.
        other_requests: number of other requests in flight.
        stale: an append that the proposer believes to be sent was dropped or lost.
        failing: the last request got no reply.
        retry_at: earliest time for a retry, on the event loop's clock.
        gap: the last gap refusal, not yet passed to the proposer.
        commit_notice: a pending commit notice, sent soon unless an entry carries it first.
        proving: the voter needs an append as proof of ownership, even if it lacks no entries.
        spare: the voter's last append was committed without its acknowledgement.
        deferred: appends held back for the next commit notice, merged into one. They count as in flight.
    """

    appends: int = 0
    size: int = 0
    other_requests: int = 0
    stale: bool = False
    failing: bool = False
    retry_at: float = 0.0
    gap: Refused | None = None
    commit_notice: Append | None = None
    proving: bool = False
    spare: bool = False
    deferred: Append | None = None
    _deferred_bytes: int = 0
    _pause: float = 0.0

    @property
    def idle(self) -> bool:
        """Whether no request to this voter is in flight."""
        return not self.appends and not self.other_requests and self.deferred is None

    @property
    def full(self) -> bool:
        """Whether pipelining must pause, because the window is full or an append was lost."""
        return self.stale or self.appends >= WINDOW_APPENDS or self.size >= WINDOW_BYTES

    @property
    def needs_send(self) -> bool:
        """Whether the voter needs a retry or a proof of ownership, and no request is in flight."""
        return (self.stale or self.failing or self.proving) and self.idle

    def has_room_for(self, append: Append) -> bool:
        """Returns whether an append can be merged into the append that is being held back."""
        deferred = self.deferred
        follows = deferred is not None and deferred.after_seq + len(deferred.entries) == append.after_seq
        return follows and self._deferred_bytes + size_of(append) <= DEFERRED_BYTES_MAX

    def defer(self, append: Append) -> None:
        """Holds an append back, merging it into ``deferred``. If that is set, ``has_room_for`` must be true."""
        if self.deferred is None:
            self.deferred, self._deferred_bytes = append, 0
        else:
            self.deferred = replace(self.deferred, entries=[*self.deferred.entries, *append.entries])
        self._deferred_bytes += size_of(append)
        self.commit_notice = None

    def record_failure(self, now: float, *, needed: bool) -> None:
        """Records a request that got no reply, and doubles the backoff.

        Args:
            now: the event loop's time.
            needed: entries are uncommitted and may need this voter, so the backoff has a lower cap.
        """
        self.stale = self.failing = True
        self._pause = next_pause(self._pause, PAUSE_FIRST_S, PAUSE_NEEDED_S if needed else PAUSE_MAX_S)
        self.retry_at = now + self._pause * random.uniform(0.75, 1.25)  # noqa: S311 - jitter, not cryptography

    def record_success(self) -> None:
        """Clears the failure state after a reply."""
        if self._pause:
            self.failing, self._pause, self.retry_at = False, 0.0, 0.0

    def reset_backoff(self) -> None:
        """Resets the backoff, because the voter is reported to be back."""
        self._pause = self.retry_at = 0.0


# -----------------------------------------------------------------------------------------------------------------
# Metadata that an owner sends to voters with its entries: task views, message keys and inbox deletions.
#
# Only the newest committed view is sent, with the first append whose commit position covers it, and it is resent
# if that append is lost or refused. A sole voter commits whatever it stores and may never get a commit notice, so
# it gets each view with its entries. Message keys accompany their entries until every voter has those. Inbox rows
# are deleted only after the entries that consumed them are committed, because until then the entries could be lost
# with the owner.


class PendingMetadata:
    """The metadata that one owner still has to send to its voters.

    Args:
        own: id of this host's voter, whose store holds the inbox.

    Attributes:
        view: the newest task view that reflects only committed entries.
    """

    def __init__(self, own: str) -> None:
        self.view: TaskView | None = None
        self._own_voter = own
        self._view_seq = 0
        self._uncommitted_views: list[tuple[int, TaskView]] = []
        self._sent: dict[str, int] = {}
        self._keys: list[tuple[int, tuple[KeyRow, ...]]] = []
        self._inbox: list[tuple[int, tuple[int, ...]]] = []
        self._committed = 0

    def add(self, seq: int, view: TaskView | None, keys: Sequence[KeyRow] = (), inbox: Sequence[int] = ()) -> None:
        """Records the metadata for the entries that end at position ``seq``."""
        if view is not None:
            self._uncommitted_views.append((seq, view))
        if keys:
            self._keys.append((seq, tuple(keys)))
        if inbox:
            self._inbox.append((seq, tuple(inbox)))

    def advance_commit(self, seq: int) -> None:
        """Advances the commit position, and ``view`` with it."""
        self._committed = seq
        covered = 0
        for at, view in self._uncommitted_views:
            if at > seq:
                break
            covered += 1
            self.view, self._view_seq = view, at
        del self._uncommitted_views[:covered]

    def for_voter(self, voter: str, append: Append, *, is_sole: bool = False) -> AppendMetadata:
        """Returns the metadata to send to a voter with an append. ``is_sole``: the handoff has no other voter."""
        view_seq, view, end = self._view_seq, self.view, append.after_seq + len(append.entries)
        if is_sole:
            view_seq, view = next(
                (each for each in reversed(self._uncommitted_views) if each[0] <= end), (view_seq, view)
            )
        if self._sent.get(voter, 0) < view_seq <= (end if is_sole else append.committed):
            self._sent[voter] = view_seq
        else:
            view = None
        keys = rows_of_entries(append.task, append.entries)  # an earlier owner may have written them
        if view is None and not keys and not self._keys and not self._inbox:
            return NO_METADATA
        keys += tuple(row for seq, rows in self._keys if append.after_seq < seq <= end for row in rows)
        inbox: tuple[int, ...] = ()
        if voter == self._own_voter:
            inbox = tuple(each for seq, ids in self._inbox if seq <= append.committed for each in ids)
        return AppendMetadata(view, view_seq if view is not None else 0, keys, inbox)

    def schedule_resend(self, voter: str) -> None:
        """Arranges to resend the newest view to a voter whose last append may not have been stored."""
        self._sent.pop(voter, None)

    def record_ack(self, append_metadata: AppendMetadata) -> None:
        """Forgets the inbox deletions that a voter has acknowledged."""
        if append_metadata.inbox:
            gone = frozenset(append_metadata.inbox)
            self._inbox = [(seq, ids) for seq, ids in self._inbox if not gone.issuperset(ids)]

    @property
    def keys_left(self) -> bool:
        """Whether some voter may still lack message keys."""
        return bool(self._keys)

    def forget_keys_through(self, seq: int) -> None:
        """Forgets the message keys up to a position that all voters have acknowledged."""
        if self._keys and self._keys[0][0] <= seq:
            self._keys = [each for each in self._keys if each[0] > seq]

    def pop_committed_inbox_ids(self) -> tuple[int, ...]:
        """Returns and forgets the committed inbox ids; used when this host is not a voter of the handoff."""
        ready = tuple(each for seq, ids in self._inbox if seq <= self._committed for each in ids)
        self._inbox = [each for each in self._inbox if each[0] > self._committed]
        return ready
