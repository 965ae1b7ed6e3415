"""The gossiped table of handoff owners; a hint for routing and display, never used for fencing.

An owner announces when it takes a handoff and when it ends or releases it. Records merge by the highest fence;
under one fence the later state wins; and an ended handoff stays ended, because a higher fence only seals it. The
table may lag or forget, so a caller that needs certainty asks the handoff's voters.

Memory is bounded: beyond ``ENDED_MAX``, ended and released records are evicted, oldest first. An evicted record
must not return as new, or it would circulate forever between members that evict at different times. So each owner
numbers its announcements (``Stamp``), the table keeps a *watermark* per owner (its newest evicted stamp), and an
unknown record at or below the watermark is ignored. There are two exceptions, and neither circulates forever. An
active record that comes directly from its owner is always accepted. And an owner that receives a record of a
handoff in its name that it does not have announces a release, which retires a record whose end was missed.

Only active records are in ``buckets``, so members may disagree on ended and released ones.
"""

from __future__ import annotations

from enum import StrEnum
from typing import Any, Final, NamedTuple

from bridge.gossip import validation
from bridge.gossip.buckets import Buckets
from bridge.journal import Fence

RECORDS_MAX = 50_000  # about 25 MB; a cluster with more active handoffs is known only in part
ENDED_MAX = 1_000  # kept only to recognize late updates; the watermark covers older ones
WATERMARKS_MAX = 5_000
OWNER_BUCKETS = 256


class OwnershipState(StrEnum):
    """The status of an ownership."""

    OWNS = "owns"  # the owner runs the task or waits for its client
    LET_GO = "let_go"  # the owner released the handoff or does not have it; the next owner is not known yet
    ENDED = "ended"  # a terminal entry is committed


_STATE_ORDER: Final = {tenure: place for place, tenure in enumerate(OwnershipState)}


class Stamp(NamedTuple):
    """The sequence number of an owner's announcement.

    Attributes:
        boot_count: the owner's boot count, as in its incarnation.
        number: increases with each announcement since that start.
    """

    boot_count: int
    number: int


class OwnershipRecord(NamedTuple):
    """The ownership record of one handoff.

    Attributes:
        task: the journal's id.
        fence: the fence of the ownership.
        owner: name of the owning member.
        stamp: the sequence number of the announcement.
        state: the status of the ownership.
    """

    task: str
    fence: Fence
    owner: str
    stamp: Stamp
    state: OwnershipState = OwnershipState.OWNS


def merge_ownership(one: OwnershipRecord, other: OwnershipRecord) -> OwnershipRecord:
    """Merges two records of one handoff; the merge is commutative, associative, idempotent and monotonic."""
    low, high = sorted((one, other), key=lambda record: (record.fence, record.owner))
    same = (low.fence, low.owner) == (high.fence, high.owner)
    later = high.state
    if low.state is OwnershipState.ENDED or (same and _STATE_ORDER[low.state] > _STATE_ORDER[later]):
        later = low.state
    return high._replace(stamp=max(low.stamp, high.stamp) if same else high.stamp, state=later)


class OwnerView:
    """One member's table of ownership records.

    Args:
        me: the member's name.

    Attributes:
        buckets: digests of the active records.
    """

    def __init__(self, me: str) -> None:
        self.buckets = Buckets(OWNER_BUCKETS)
        self._me = me
        self._active: dict[str, OwnershipRecord] = {}  # oldest change first, as is ``_ended``
        self._ended: dict[str, OwnershipRecord] = {}
        self._watermark: dict[str, Stamp] = {}
        self._number = 0

    def get(self, task: str) -> OwnershipRecord | None:
        """Returns a handoff's record, or None if it is unknown or was evicted."""
        return self._active.get(task) or self._ended.get(task)

    def active(self) -> list[OwnershipRecord]:
        """Returns the records of all currently owned handoffs, oldest change first."""
        return list(self._active.values())

    def announce(self, task: str, fence: Fence, state: OwnershipState, boot_count: int) -> OwnershipRecord:
        """Records that this member owns a handoff or no longer does.

        Args:
            task: the journal's id.
            fence: this member's fence, whose ``claimed`` entry is committed.
            state: ``ENDED`` only if a terminal entry is known to be committed, including by a seal.
            boot_count: this member's boot count.

        Returns:
            The record to spread.
        """
        self._number += 1
        record = OwnershipRecord(task, fence, self._me, Stamp(boot_count, self._number), state)
        known = self.get(task)
        return self._put(record if known is None else merge_ownership(known, record))

    def merge(
        self, record: OwnershipRecord, boot_count: int, *, first_hand: bool = False
    ) -> OwnershipRecord | None:
        """Merges a record received from another member.

        Args:
            record: the received record.
            boot_count: this member's boot count.
            first_hand: the record's owner itself sent it.

        Returns:
            The record to forward, or None if nothing was new.
        """
        known = self.get(record.task)
        if known is not None:
            both = merge_ownership(known, record)
            return None if both == known else self._put(both)
        if record.owner == self._me:
            # This member never evicts its own active records, so the sender must have missed the end of this one.
            if record.state is not OwnershipState.OWNS:
                return None
            return self.announce(record.task, record.fence, OwnershipState.LET_GO, boot_count)
        forgotten = self._watermark.get(record.owner)
        if (
            forgotten is not None
            and record.stamp <= forgotten
            and not (first_hand and record.state is OwnershipState.OWNS)
        ):
            return None
        return self._put(record)

    def forget(self, owner: str) -> None:
        """Drops a forgotten member's records and watermark; callers must not add them back before the member."""
        self._watermark.pop(owner, None)
        for task in [
            task for task, record in (*self._active.items(), *self._ended.items()) if record.owner == owner
        ]:
            self._remove(task)

    def __len__(self) -> int:
        return len(self._active) + len(self._ended)

    def _put(self, record: OwnershipRecord) -> OwnershipRecord:
        self._remove(record.task)
        if record.state is OwnershipState.OWNS:
            self._active[record.task] = record
            self.buckets.put(record.task, *record.fence, record.owner, *record.stamp)
        else:
            self._ended[record.task] = record
        if len(self) > RECORDS_MAX or len(self._ended) > ENDED_MAX:
            self._evict()
        return record

    def _evict(self) -> None:
        # Evict inactive records first, then other members' active ones. This member's own are bounded by its
        # capacity.
        others = (task for task, record in self._active.items() if record.owner != self._me)
        oldest = next(iter(self._ended), None) or next(others, None)
        if oldest is not None:
            gone = self._remove(oldest)
            assert gone is not None
            self._watermark[gone.owner] = max(gone.stamp, self._watermark.pop(gone.owner, gone.stamp))
            if len(self._watermark) > WATERMARKS_MAX:
                del self._watermark[next(iter(self._watermark))]  # the least recently updated watermark

    def _remove(self, task: str) -> OwnershipRecord | None:
        self.buckets.drop(task)
        active = self._active.pop(task, None)
        return active or self._ended.pop(task, None)


def owned_row(record: OwnershipRecord) -> list[Any]:
    """Encodes an ownership record for the wire."""
    return [record.task, *record.fence, record.owner, *record.stamp, record.state.value]


def read_owned(value: object) -> OwnershipRecord:
    """Decodes and validates a received ownership record.

    Raises:
        MalformedGossip: the value is not a valid list, or a field is out of range.
    """
    task, number, session, owner, boot_count, stamped, state, *_ = validation.row(value, "owned", least=7)
    return OwnershipRecord(
        validation.name(task, "task"),
        Fence(validation.integer(number, "fence"), validation.name(session, "session")),
        validation.name(owner, "owner"),
        Stamp(validation.integer(boot_count, "life"), validation.integer(stamped, "stamp")),
        validation.one_of(OwnershipState, state, "tenure"),
    )
