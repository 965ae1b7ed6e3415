"""Bounded queues of updates to spread, each a limited number of times: least sent first, then newest first.

A newer update about the same subject replaces the queued one. Message size and memory stay bounded however busy
the cluster is. Anti-entropy (``anti_entropy``) repairs updates that are dropped before reaching every member.
"""

from __future__ import annotations

from typing import Generic, TypeVar

from bridge.gossip.member import Accusation, MemberStatus, accused_row, status_row
from bridge.gossip.message import Updates
from bridge.gossip.owners import OwnershipRecord, owned_row
from bridge.jsontext import write

QUEUED_MAX = 4_096
UPDATE_BYTES_MAX = 4_096
_OF_MEMBERS = UPDATE_BYTES_MAX * 3 // 4

Record = TypeVar("Record")


class BroadcastQueue(Generic[Record]):
    """The queued updates of one kind. Beyond ``QUEUED_MAX``, the most often sent and oldest are dropped."""

    def __init__(self) -> None:
        self._by_send_count: list[dict[str, tuple[Record, int]]] = [{}]  # indexed by times sent; newest last
        self._times: dict[str, int] = {}

    def add(self, subject: str, record: Record, size: int) -> None:
        """Queues an update, replacing any earlier one about the same subject.

        Args:
            subject: the member name or task id that the update is about.
            record: the update.
            size: its encoded size in bytes.
        """
        self.drop(subject)
        self._by_send_count[0][subject] = (record, size)
        self._times[subject] = 0
        if len(self._times) > QUEUED_MAX:
            self.drop(next(iter(next(level for level in reversed(self._by_send_count) if level))))

    def drop(self, subject: str) -> None:
        """Removes the queued update about a subject, if any."""
        times = self._times.pop(subject, None)
        if times is not None:
            del self._by_send_count[times][subject]

    def take(self, room: int, repeats: int, *, first: bool = False) -> tuple[list[Record], int]:
        """Selects the updates for one message and counts each as sent once more.

        Args:
            room: bytes left in the message.
            repeats: total number of times to send each update.
            first: the message is still empty, so one update may exceed ``room``.

        Returns:
            The records and the remaining room.
        """
        taken: list[tuple[str, int]] = []
        records: list[Record] = []
        for times, level in enumerate(self._by_send_count):
            for subject in reversed(level):
                record, size = level[subject]
                if size > room and not (first and not records):
                    break  # records of one kind have similar sizes, so the rest would not fit either
                room -= size
                records.append(record)
                taken.append((subject, times))
        for subject, times in reversed(taken):
            self._count_send(subject, times, repeats)
        return records, room

    def __len__(self) -> int:
        return len(self._times)

    def _count_send(self, subject: str, times: int, repeats: int) -> None:
        entry = self._by_send_count[times].pop(subject)
        if times + 1 >= repeats:
            del self._times[subject]
            return
        if times + 1 == len(self._by_send_count):
            self._by_send_count.append({})
        self._by_send_count[times + 1][subject] = entry
        self._times[subject] = times + 1


class PendingUpdates:
    """The pending status, accusation and ownership updates of one member.

    Membership updates come before ownership updates, because routing depends on them. They get at most three
    quarters of the space, so ownership still spreads while a cluster heals.
    """

    def __init__(self) -> None:
        self._statuses: BroadcastQueue[MemberStatus] = BroadcastQueue()
        self._accused: BroadcastQueue[tuple[str, Accusation]] = BroadcastQueue()
        self._owned: BroadcastQueue[OwnershipRecord] = BroadcastQueue()

    def add_status(self, status: MemberStatus) -> None:
        """Queues a member's newest status and drops any queued accusation against it."""
        self._statuses.add(status.name, status, len(write(status_row(status))))
        self._accused.drop(status.name)

    def add_accusation(self, name: str, accused: Accusation) -> None:
        """Queues the merged accusation against a member."""
        self._accused.add(name, (name, accused), len(write(accused_row(name, accused))))

    def add_ownership(self, record: OwnershipRecord) -> None:
        """Queues a handoff's ownership record."""
        self._owned.add(record.task, record, len(write(owned_row(record))))

    def forget(self, name: str) -> None:
        """Drops the queued status and accusation of a member."""
        self._statuses.drop(name)
        self._accused.drop(name)

    def take(self, repeats: int) -> Updates:
        """Returns the updates to piggyback on one message, and counts each as sent once more."""
        accused, left = self._accused.take(_OF_MEMBERS, repeats, first=True)
        statuses, left = self._statuses.take(left, repeats, first=not accused)
        room = UPDATE_BYTES_MAX - _OF_MEMBERS + left
        owned, _ = self._owned.take(room, repeats, first=not accused and not statuses)
        return Updates(tuple(statuses), tuple(accused), tuple(owned))

    def __len__(self) -> int:
        return len(self._statuses) + len(self._accused) + len(self._owned)
